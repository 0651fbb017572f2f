//! Resumes a mirror that has stopped because the source did not list its topic, once the source lists it.
//!
//! The copying task stays quarantined until then, so that health checks and alerts show that nothing is copied.

use super::{POLL_INTERVAL, POLL_TIMEOUT, TopicMirrorTask};
use duramen_supervision::{ActorPath, State, TreeHandle};
use slog::info;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::time::{sleep, timeout};

/// Watches the copying task at `path`. Never returns.
pub(super) async fn run(mirror: Arc<TopicMirrorTask>, tree: TreeHandle, path: ActorPath) {
    let mut client = None;
    loop {
        sleep(POLL_INTERVAL).await;
        let is_waiting = match tree.state(&path) {
            Some(State::Quarantined { .. }) => mirror.misses_topic.load(Ordering::Acquire),
            _ => false,
        };
        if !is_waiting {
            client = None;
            continue;
        }
        // The copying task checks whether this is still the same topic.
        let found = timeout(POLL_TIMEOUT, mirror.describe_source_topic(&mut client, None)).await;
        if matches!(found, Ok(Ok(Some(_)))) && tree.release(&path).await.is_ok() {
            info!(mirror.logger, "the source lists the topic; copying resumes");
        }
    }
}
