//! Delivers the markers of a transaction: to all its participants at once, and again to those that fail.

use super::coordinator::NodeTransactions;
use crate::log::batch::Marker;
use duramen_api::partition::PartitionApi;
use duramen_api::transactions::{Participant, PositionsRequest};
use duramen_frontends::peers::CALL_MAX;
use duramen_guards::RetryPolicy;
use duramen_model::{GroupId, NodeId, TRANSACTIONS_SINCE};
use duramen_services::host::ServiceHandle;
use duramen_services::transactions::{Delivery, Request, Transactions};
use futures_util::FutureExt;
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The pauses before markers are sent again.
const RETRIES: RetryPolicy =
    RetryPolicy::doubling(Duration::from_millis(10), Duration::from_millis(500));
/// How long a participant may take. Less than the other node waits, so that it learns which one is slow.
const MARK_MAX: Duration = CALL_MAX.saturating_sub(Duration::from_secs(1));

/// Participants without their marker, and why.
pub(super) type Unmarked = Vec<(Participant, String)>;

impl NodeTransactions {
    /// Returns when all markers are committed. The caller limits the time.
    pub(super) async fn finish(&self, host: &ServiceHandle<Transactions>, delivery: Delivery) {
        self.finish_reporting(host, delivery, &mut |_| true).await;
    }

    /// As [`NodeTransactions::finish`]. `failed` learns of each failed attempt, and says whether to go on.
    pub(super) async fn finish_reporting(
        &self,
        host: &ServiceHandle<Transactions>,
        Delivery { id, marker, mut participants }: Delivery,
        failed: &mut (dyn FnMut(&Unmarked) -> bool + Send),
    ) {
        for failures in 0..u32::MAX {
            let unmarked = self.mark_all(marker, participants).await;
            if unmarked.is_empty() {
                break;
            }
            if !failed(&unmarked) {
                return;
            }
            participants = unmarked.into_iter().map(|(participant, _)| participant).collect();
            sleep(RETRIES.pause(failures, 0.0)).await;
        }
        // The first poll queues it before the producer's next request. If it is lost, the markers are sent again.
        let _ = host.ask_hint(Request::Marked(id, marker)).now_or_never();
    }

    /// Tries each participant once, at its leader.
    async fn mark_all(&self, marker: Marker, participants: Vec<Participant>) -> Unmarked {
        let mut by_leader: BTreeMap<Option<NodeId>, Vec<Participant>> = BTreeMap::new();
        for participant in participants {
            let leader = match &participant {
                Participant::Partition(topic, partition) => self.leader((*topic, *partition)),
                Participant::Group(group) => self.0.groups.coordinator(group),
            };
            by_leader.entry(leader).or_default().push(participant);
        }
        let marking = by_leader.into_iter().map(|(leader, some)| async move {
            let errors = match leader {
                None => vec![Some("no leader is known".into()); some.len()],
                Some(node) if self.is_me(node) => self.mark_all_here(marker, &some).await,
                Some(node) => self.other(node).mark(marker, &some).await,
            };
            some.into_iter().zip(errors).filter_map(|(one, error)| Some((one, error?)))
        });
        let failed = join_all(marking).await.into_iter().flatten();
        failed.filter(|(participant, _)| !self.is_deleted(participant)).collect()
    }

    /// For each participant, why it does not have the marker.
    pub(super) async fn mark_all_here(
        &self,
        marker: Marker,
        participants: &[Participant],
    ) -> Vec<Option<String>> {
        if self.0.topics.control().catalogue().protocol < TRANSACTIONS_SINCE {
            return vec![Some("its node has yet to read the catalogue".into()); participants.len()];
        }
        let marking = participants.iter().map(|participant| async move {
            let marked = timeout(MARK_MAX, self.mark(marker, participant)).await;
            marked.unwrap_or_else(|_| Err("the marker was not committed in time".into())).err()
        });
        join_all(marking).await
    }

    async fn mark(&self, marker: Marker, participant: &Participant) -> Result<(), String> {
        match participant {
            Participant::Partition(topic, partition) => {
                let group = GroupId::partition_of(*topic, *partition);
                let local = self.0.topics.partitions.of_group(group);
                let replica = local.as_ref().and_then(|local| local.started());
                let replica = replica.ok_or("its replica is not running")?;
                let stored = async { replica.handle.propose_marker(marker)?.await };
                stored.await.map(drop).map_err(|error| error.to_string())
            }
            Participant::Group(group) => {
                let request = PositionsRequest::Mark(marker);
                let stored = self.0.groups.ask_transactional(group, request, None);
                stored.await.map(drop).map_err(|error| error.to_string())
            }
        }
    }

    /// Numbers of topics are given out in order, and never again.
    fn is_deleted(&self, participant: &Participant) -> bool {
        let catalogue = self.0.topics.control().catalogue();
        matches!(participant, Participant::Partition(topic, _)
            if topic.0 <= catalogue.last_topic && catalogue.topic_name(*topic).is_none())
    }
}
