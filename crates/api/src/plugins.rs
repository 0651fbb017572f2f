//! The API through which operators list and call the plugins of a node.

use futures_util::future::BoxFuture;
use std::fmt;

/// Lists and calls the plugins of a node. Callable from any thread.
pub trait PluginsApi: fmt::Debug + Send + Sync + 'static {
    /// Returns all plugins declared in the node's settings, by name.
    fn list(&self) -> Vec<PluginStatus>;

    /// Sends a request to a plugin and returns its response.
    fn ask(
        &self,
        name: String,
        request: PluginRequest,
    ) -> BoxFuture<'_, Result<String, PluginError>>;
}

/// An operator's request to a plugin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PluginRequest {
    /// Invokes the plugin with these arguments.
    Do(Vec<String>),
    /// Requests the plugin's documentation.
    Docs,
}

/// A snapshot of a plugin's status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PluginStatus {
    pub name: String,
    /// The address that the plugin listens on, or `None` while it is not running.
    pub address: Option<String>,
    /// The plugin's process id, if the node started it.
    pub pid: Option<u32>,
    /// The number of produce requests that the plugin accepted.
    pub accepted: u64,
    /// The number of produce requests that the plugin rejected.
    pub rejected: u64,
    /// The number of produce requests for which the plugin was unavailable.
    pub unavailable: u64,
}

/// The reason why a request to a plugin failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PluginError {
    /// The node's settings do not declare the plugin.
    #[error("this node has no plugin {0:?}: declare it in plugins.programs or plugins.servers")]
    Unknown(String),
    /// The plugin is not running, is too slow, or returned an error.
    #[error("the plugin {name} failed: {reason}")]
    Failed {
        /// The name of the plugin that failed.
        name: String,
        /// A description of what happened.
        reason: String,
    },
}
