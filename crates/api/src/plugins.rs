//! The plugins of a node, as operators list and call them.

use duramen_model::released_texts::THE_PLUGIN;
use futures_util::future::BoxFuture;
use std::fmt;

/// Callable from any thread.
pub trait PluginsApi: fmt::Debug + Send + Sync + 'static {
    /// All plugins of the node's settings, by name.
    fn list(&self) -> Vec<PluginStatus>;

    /// The answer of a plugin.
    fn ask(
        &self,
        name: String,
        request: PluginRequest,
    ) -> BoxFuture<'_, Result<String, PluginError>>;
}

/// What an operator can ask of a plugin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PluginRequest {
    /// To do its work with these arguments.
    Do(Vec<String>),
    /// For its documentation.
    Docs,
}

/// A plugin at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PluginStatus {
    pub name: String,
    /// Where it listens; `None` while it does not run.
    pub address: Option<String>,
    /// Its process, if the node has started it.
    pub pid: Option<u32>,
    /// Produce requests that it has accepted.
    pub accepted: u64,
    /// Those that it has rejected.
    pub rejected: u64,
    /// Those for which it was unavailable.
    pub unavailable: u64,
}

/// Why a plugin gave no answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PluginError {
    /// The node's settings do not declare it.
    #[error("this node has no plugin {0:?}: declare it in plugins.programs or plugins.servers")]
    Unknown(String),
    /// It does not run, is too slow, or answered with an error.
    #[error("{THE_PLUGIN}{name} failed: {reason}")]
    Failed {
        /// The plugin.
        name: String,
        /// What happened.
        reason: String,
    },
}
