//! Asks a partition's leader where its log ends, so that a read can tell whether a follower has omitted records.

use super::ClusterClient;
use crate::{Consistency, Position, Target, fetch};
use duramen_model::Offset;
use std::time::Duration;

/// The maximum time to wait for the leader. A read must also work without one.
const TIMEOUT: Duration = Duration::from_secs(2);
/// How long a leader is not asked after its connection was lost. Otherwise, a leader that does not respond would delay
/// the read of each of its partitions.
const PAUSE_AFTER_LOSS: Duration = Duration::from_secs(10);

impl ClusterClient {
    /// Returns the end of a partition's readable records at its leader, or `None` if no leader responds in `time_max`.
    pub(super) async fn end_at_leader(
        &self,
        target: &Target,
        time_max: Duration,
    ) -> Option<Offset> {
        let leader = self.routes().leader(target)?;
        if self.was_lost_recently(&leader) {
            return None;
        }
        let lookup = async {
            let mut client = self.node(&leader).await?;
            fetch::locate(&mut client, target, Position::End, Consistency::Committed, None).await
        };
        match tokio::time::timeout(TIMEOUT.min(time_max), lookup).await {
            Ok(Ok(end)) => return Some(end.offset),
            Ok(Err(error)) => self.drop_connection_after(&error),
            Err(_) => self.drop_connection(&leader),
        }
        None
    }

    fn was_lost_recently(&self, address: &str) -> bool {
        let now = self.now();
        let nodes = self.nodes();
        let lost_at =
            nodes.get(address).filter(|node| node.client.is_none()).and_then(|node| node.lost_at);
        lost_at.is_some_and(|lost_at| now.saturating_sub(lost_at) < PAUSE_AFTER_LOSS)
    }
}
