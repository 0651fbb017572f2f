//! Plugins are external programs that serve `duramen.plugin.v1`. Each has an actor that runs its [`PluginProgram`].
//! Each partition of a topic with plugins also has an actor, which takes produce requests from a [`PluginQueue`] and
//! passes them through the topic's [`Chain`] of plugins.

mod chain;
mod program;
mod queue;

pub use chain::Chain;
pub use program::PluginProgram;
pub use queue::PluginQueue;

use duramen_api::plugins::{PluginError, PluginRequest, PluginStatus, PluginsApi};
use duramen_client::wire::plugin::PluginConnection;
use duramen_observe::metrics::{Counter, Snapshot, catalogue};
use futures_util::future::BoxFuture;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

/// The maximum time that an operator's call waits for a plugin that is starting.
const START_WAIT: Duration = Duration::from_secs(3);

/// A handle for calling one plugin. It stays valid when the plugin's process restarts.
#[derive(Debug)]
pub struct Plugin {
    name: String,
    response_bytes_max: usize,
    server: watch::Sender<Option<PluginEndpoint>>,
    accepted: Counter,
    rejected: Counter,
    unavailable: Counter,
}

#[derive(Debug)]
struct PluginEndpoint {
    connection: PluginConnection,
    address: String,
    pid: Option<u32>,
}

/// A guard that routes calls to the plugin's process until it is dropped.
#[derive(Debug)]
pub struct Attachment<'p>(&'p Plugin);

impl Drop for Attachment<'_> {
    fn drop(&mut self) {
        self.0.server.send_replace(None);
    }
}

impl Plugin {
    /// Routes the plugin's calls to `address` until the returned guard is dropped. The connection runs on the current
    /// async runtime.
    ///
    /// # Errors
    /// The address is not valid.
    pub fn attach(&self, address: String, pid: Option<u32>) -> Result<Attachment<'_>, String> {
        let connection = PluginConnection::to(&address, self.response_bytes_max)?;
        self.server.send_replace(Some(PluginEndpoint { connection, address, pid }));
        Ok(Attachment(self))
    }

    /// Calls the plugin. If it is not running, first waits up to `start_wait` for it to start. The timeout `deadline`
    /// includes that wait.
    async fn call<T, F: Future<Output = Result<T, String>>>(
        &self,
        start_wait: Duration,
        deadline: Duration,
        call: impl FnOnce(PluginConnection) -> F,
    ) -> Result<T, PluginError> {
        let failed = |reason| PluginError::Failed { name: self.name.clone(), reason };
        let until = Instant::now() + deadline;
        let _ = timeout(start_wait, self.server.subscribe().wait_for(Option::is_some)).await;
        let connection = self.server.borrow().as_ref().map(|server| server.connection.clone());
        let connection = connection.ok_or_else(|| {
            failed(format!(
                "it is not running; `duramen explain actor plugins/{}` says why",
                self.name
            ))
        })?;
        let response = timeout_at(until, call(connection)).await;
        response
            .unwrap_or_else(|_| Err(format!("it did not respond within {deadline:?}")))
            .map_err(failed)
    }
}

/// All plugins of a node.
#[derive(Debug)]
pub struct Plugins {
    by_name: BTreeMap<String, Arc<Plugin>>,
    call_deadline: Duration,
}

impl Plugins {
    /// Creates an empty set of plugins. `call_deadline` is the timeout for operators' calls.
    pub fn new(call_deadline: Duration) -> Self {
        Self { by_name: BTreeMap::new(), call_deadline }
    }

    /// Registers a plugin without starting its process.
    pub fn add(&mut self, name: &str, response_bytes_max: usize) -> Arc<Plugin> {
        let plugin = Arc::new(Plugin {
            name: name.into(),
            response_bytes_max,
            server: watch::Sender::new(None),
            accepted: Counter::default(),
            rejected: Counter::default(),
            unavailable: Counter::default(),
        });
        self.by_name.insert(name.into(), Arc::clone(&plugin));
        plugin
    }

    fn get(&self, name: &str) -> Result<&Plugin, PluginError> {
        self.by_name.get(name).map(Arc::as_ref).ok_or_else(|| PluginError::Unknown(name.into()))
    }

    /// Adds the plugins' metrics to a snapshot.
    pub fn read(&self, snapshot: &mut Snapshot) {
        for (name, plugin) in &self.by_name {
            for (outcome, counter) in [
                ("accepted", &plugin.accepted),
                ("rejected", &plugin.rejected),
                ("unavailable", &plugin.unavailable),
            ] {
                snapshot.counter(&catalogue::PLUGIN_REQUESTS, &[name, outcome], counter);
            }
        }
    }
}

impl PluginsApi for Plugins {
    fn list(&self) -> Vec<PluginStatus> {
        let status = |plugin: &Arc<Plugin>| {
            let server = plugin.server.borrow();
            PluginStatus {
                name: plugin.name.clone(),
                address: server.as_ref().map(|server| server.address.clone()),
                pid: server.as_ref().and_then(|server| server.pid),
                accepted: plugin.accepted.get(),
                rejected: plugin.rejected.get(),
                unavailable: plugin.unavailable.get(),
            }
        };
        self.by_name.values().map(status).collect()
    }

    fn ask(
        &self,
        name: String,
        request: PluginRequest,
    ) -> BoxFuture<'_, Result<String, PluginError>> {
        let call = |connection: PluginConnection| async move {
            match request {
                PluginRequest::Do(arguments) => connection.call(arguments).await,
                PluginRequest::Docs => connection.docs().await,
            }
        };
        Box::pin(async move { self.get(&name)?.call(START_WAIT, self.call_deadline, call).await })
    }
}
