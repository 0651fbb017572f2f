//! Finds where a partition ends, so that a read can avoid the replicas that lack records.

use super::ClusterClient;
use crate::fetch::{self, ResolvedStartOffset};
use crate::{Consistency, Position, Target};
use duramen_model::Offset;
use futures_util::future::join_all;
use std::time::Duration;

/// The maximum time to wait for a replica. A read must also work while some are down.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The end of a partition's readable records at one replica.
#[derive(Debug)]
pub(super) struct ReplicaEnd {
    pub address: String,
    pub offset: Offset,
    pub topic_id: u32,
}

impl ReplicaEnd {
    /// Takes the end from the response of the replica at `address`.
    pub fn new(address: &str, located: ResolvedStartOffset) -> Self {
        Self { address: address.to_owned(), offset: located.end, topic_id: located.topic_id }
    }
}

impl ClusterClient {
    /// Returns the end of a partition's readable records at its leader or, if that does not respond, the highest end
    /// among the other replicas. Returns `None` if no replica responds in `time_max`.
    pub(super) async fn newest_end(
        &self,
        target: &Target,
        time_max: Duration,
    ) -> Option<ReplicaEnd> {
        let leader = self.routes().leader(target);
        if let Some(leader) = &leader
            && let Some(end) = self.end_at(leader, target, TIMEOUT.min(time_max / 2)).await
        {
            return Some(end);
        }
        self.highest_end(target, time_max).await
    }

    /// Asks all replicas for their end, and returns the highest. This does not trust a leader that may be deposed.
    pub(super) async fn highest_end(
        &self,
        target: &Target,
        time_max: Duration,
    ) -> Option<ReplicaEnd> {
        let timeout = TIMEOUT.min(time_max / 2);
        let replicas = self.routes().replicas(target);
        let ends = join_all(replicas.iter().map(|it| self.end_at(it, target, timeout))).await;
        ends.into_iter().flatten().max_by_key(|end| end.offset)
    }

    async fn end_at(
        &self,
        address: &str,
        target: &Target,
        timeout: Duration,
    ) -> Option<ReplicaEnd> {
        if self.has_timed_out_recently(address) {
            return None;
        }
        let lookup = async {
            let mut client = self.node(address).await?;
            fetch::locate(&mut client, target, Position::End, Consistency::Committed, None).await
        };
        let Ok(end) = tokio::time::timeout(timeout, lookup).await else {
            self.drop_connection(address);
            self.record_timeout(address);
            return None;
        };
        let located = end.inspect_err(|error| self.drop_connection_after(error)).ok()?;
        Some(ReplicaEnd::new(address, located))
    }
}
