//! Adds plugins to the supervision tree. Each configured plugin gets an actor, as does each partition that uses
//! plugins.

use super::partition::{ReplicaStartSpec, SharedReplicaDeps, admission, batch_limits};
use crate::tree::task::until_stopped;
use crate::tree::{CLOSE_GRACE, supervisor};
use duramen_actors::handle::PartitionHandle;
use duramen_actors::plugins::{Chain, PluginProgram, PluginQueue, Plugins};
use duramen_actors::task::{self as task_actor, TaskActor, TaskFutureFactory};
use duramen_api::partition::PartitionState;
use duramen_model::AUDIT_TOPIC;
use duramen_ops::settings::{LogSettings, Settings, WhenUnavailable};
use duramen_supervision::{ActorThread, Exhausted, Order, Strategy, Supervisor, TreeError};
use futures_util::FutureExt;
use parking_lot::Mutex;
use slog::{Logger, o};
use std::sync::Arc;

/// Adds the plugin actors below `root`. They are added before the partitions and the front ends, and therefore stop
/// after them.
pub fn spawn(root: &Supervisor, settings: &Settings, logger: &Logger) -> Arc<Plugins> {
    let wanted = &settings.plugins;
    let bytes_max = settings.rpc.message_bytes_max.len();
    let mut plugins = Plugins::new(settings.rpc.request_deadline);
    if wanted.programs.0.is_empty() && wanted.servers.0.is_empty() {
        return Arc::new(plugins);
    }
    let mut spec = supervisor("plugins", Strategy::OneForOne, Exhausted::Quarantine, settings);
    spec.order = Order::Together;
    spec.intensity.restarts_max = wanted.restarts_max;
    let parent = root.supervisor(spec);
    let add = |name: &str, serve: TaskFutureFactory| {
        let _ = parent.child(PluginProgram::spec(name), ActorThread::Control, move |_, env| {
            TaskActor::new(env, serve.clone())
        });
    };
    for (name, command) in &wanted.programs.0 {
        let program = PluginProgram {
            plugin: plugins.add(name, bytes_max),
            command: command.words(),
            start_timeout: wanted.start_timeout,
            logger: logger.new(o!("actor" => parent.path().child(name))),
        };
        add(name, TaskFutureFactory::new(move |draining| Box::pin(program.clone().run(draining))));
    }
    for (name, address) in &wanted.servers.0 {
        let plugin = plugins.add(name, bytes_max);
        let address = address.to_string();
        let attach = || async move {
            let _attachment = plugin.attach(address, None)?;
            std::future::pending().await
        };
        add(
            name,
            TaskFutureFactory::new(move |draining| until_stopped(draining, attach.clone()())),
        );
    }
    Arc::new(plugins)
}

/// Routes a partition's appends through the plugins of its topic. When the topic first gets plugins, adds their actor
/// under the partition's supervisor.
pub(crate) fn attach_plugins(
    partition: &PartitionHandle,
    parent: &Supervisor,
    thread: ActorThread,
    context: &SharedReplicaDeps,
    plan: &ReplicaStartSpec,
    log: &LogSettings,
) -> Result<(), TreeError> {
    let place = plan.topic_partition.as_ref().filter(|(topic, _)| topic.as_str() != AUDIT_TOPIC);
    let Some(place) = place else { return Ok(()) };
    let chain = Chain {
        plugins: Arc::clone(&context.plugins),
        names: log.plugins.clone(),
        place: place.clone(),
        deadline: log.plugin_deadline,
        skips: log.plugin_unavailable == WhenUnavailable::Skip,
        limits: batch_limits(log),
        failures: Mutex::default(),
    };
    if let Some(queue) = partition.plugin_queue() {
        queue.replace_chain(chain);
        return Ok(());
    }
    if chain.names.is_empty() {
        return Ok(());
    }
    let queue = Arc::new(PluginQueue::new(chain, admission(&context.settings)));
    if partition.state().0 == PartitionState::Serving {
        queue.open_early();
    }
    partition.pass_through(Arc::clone(&queue));
    let partition = partition.clone();
    let serve = TaskFutureFactory::new(move |draining| {
        until_stopped(draining, Arc::clone(&queue).serve(partition.clone()).map(Ok))
    });
    let spec = task_actor::spec("transform", CLOSE_GRACE);
    parent.try_child(spec, thread, move |_, env| TaskActor::new(env, serve.clone())).map(drop)
}
