//! Resets new connections to a port whose front end is quarantined, so that clients try another node instead of
//! waiting. The socket stays bound, because another program could otherwise take the port before the release.

use super::RunningFrontendPorts;
use duramen_runtime::tree::task;
use duramen_supervision::{ActorPath, State, Supervisor, TreeHandle};
use std::sync::Weak;
use std::time::Duration;

/// The interval at which a quarantined port's connections are closed.
const CLOSE_INTERVAL: Duration = Duration::from_millis(250);
/// The maximum number of connections closed per socket and interval, so that a flood cannot occupy the control thread.
const CONNECTIONS_MAX: usize = 1024;

/// Starts the task that guards `ports`, as a child of `root`.
pub(crate) fn spawn(root: &Supervisor, ports: &RunningFrontendPorts) {
    let tree = root.handle();
    let frontends = root.path().child("frontends");
    let ports = ports.clone();
    task::spawn(root, "port-guard", move || run(tree.clone(), frontends.clone(), ports.clone()));
}

async fn run(tree: TreeHandle, frontends: ActorPath, ports: RunningFrontendPorts) {
    loop {
        // The pause also gives the tree time to publish the state that its last event has announced.
        let mut events = tree.subscribe();
        tokio::time::sleep(CLOSE_INTERVAL).await;
        let mut has_quarantined_port = false;
        for running in &ports.0 {
            let state = tree.state(&frontends.child(running.port.protocol.name));
            if matches!(state, Some(State::Quarantined { .. })) {
                has_quarantined_port = true;
                for socket in running.bound.iter().filter_map(Weak::upgrade) {
                    // The usual error means that no connection is left. Any other is retried at the next interval.
                    let _ = socket.reset_waiting_connections(CONNECTIONS_MAX);
                }
            }
        }
        if !has_quarantined_port {
            let _ = events.recv().await;
        }
    }
}
