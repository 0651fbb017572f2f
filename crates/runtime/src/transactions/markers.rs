//! Delivers a transaction's markers to all its participants concurrently, and retries those that fail.

use super::coordinator::LocalTransactionCoordinators;
use duramen_api::partition::PartitionApi;
use duramen_api::transactions::{TransactionParticipant, TxnOffsetsRequest};
use duramen_cluster::peers::CALL_MAX;
use duramen_cluster::peers::router::at_leaders;
use duramen_guards::RetryPolicy;
use duramen_hooks::coverage_point;
use duramen_log::batch::Marker;
use duramen_model::GroupId;
use duramen_services::host::ServiceHandle;
use duramen_services::transactions::{
    PendingTransactionMarker, TransactionCoordinatorRequest, TransactionCoordinatorState,
};
use futures_util::FutureExt;
use futures_util::future::join_all;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The backoff between attempts to deliver a transaction's markers.
const RETRIES: RetryPolicy =
    RetryPolicy::doubling(Duration::from_millis(10), Duration::from_millis(500));
/// The timeout for one participant to store its marker. It is shorter than the calling node's timeout, so that the
/// caller learns which participant is slow.
const MARKER_WRITE_TIMEOUT: Duration = CALL_MAX.saturating_sub(Duration::from_secs(1));

/// The participants that have not stored their marker, each with the error.
pub(super) type UndeliveredMarkers = Vec<(TransactionParticipant, String)>;

impl LocalTransactionCoordinators {
    /// Delivers a transaction's markers, and returns once all are committed. Failed deliveries are retried, so the
    /// caller must apply a timeout.
    pub(super) async fn finish(
        &self,
        host: &ServiceHandle<TransactionCoordinatorState>,
        delivery: PendingTransactionMarker,
    ) {
        self.finish_reporting(host, delivery, &mut |_| true).await;
    }

    /// Like [`LocalTransactionCoordinators::finish`], but calls `failed` after each failed attempt. Delivery is retried
    /// only if `failed` returns `true`.
    pub(super) async fn finish_reporting(
        &self,
        host: &ServiceHandle<TransactionCoordinatorState>,
        PendingTransactionMarker { id, marker, mut participants }: PendingTransactionMarker,
        failed: &mut (dyn FnMut(&UndeliveredMarkers) -> bool + Send),
    ) {
        for failures in 0..u32::MAX {
            let attempted = participants.len();
            let undelivered = self.send_markers(marker, participants).await;
            if undelivered.is_empty() {
                break;
            }
            coverage_point!("transactions.markers-partly-stored", undelivered.len() < attempted);
            if !failed(&undelivered) {
                return;
            }
            participants = undelivered.into_iter().map(|(participant, _)| participant).collect();
            sleep(RETRIES.pause(failures, 0.0)).await;
        }
        // Tell the coordinator that all markers are stored, without waiting for its response. Polling the future once
        // enqueues the request ahead of the producer's next one. If the request is lost, the markers are sent again.
        let _ = host
            .request_hint(TransactionCoordinatorRequest::MarkersStored(id, marker))
            .now_or_never();
    }

    /// Makes one attempt to send the transaction marker to each participant's leader. Returns the participants for
    /// which the attempt failed.
    async fn send_markers(
        &self,
        marker: Marker,
        participants: Vec<TransactionParticipant>,
    ) -> UndeliveredMarkers {
        let leader_of = |participant: &TransactionParticipant| match participant {
            TransactionParticipant::Partition(topic, partition) => {
                self.leader((*topic, *partition))
            }
            TransactionParticipant::Group(group) => self.0.groups.coordinator(group),
        };
        let items = participants.into_iter().map(|one| (leader_of(&one), one)).collect();
        let outcomes = at_leaders(items, |leader, led: Vec<_>| async move {
            let errors = match leader {
                None => vec![Some("no leader is known".into()); led.len()],
                Some(node) if self.is_me(node) => self.write_local_markers(marker, &led).await,
                Some(node) => {
                    self.client_for_node(node).send_marker(&*self.0.frames, marker, &led).await
                }
            };
            led.into_iter().zip(errors).collect()
        });
        let outcomes = outcomes.await.into_iter().flatten();
        let failed = outcomes.filter_map(|(participant, error)| Some((participant, error?)));
        failed.filter(|(participant, _)| !self.is_purged(participant)).collect()
    }

    /// Stores the marker in participants that this node leads. Returns, for each participant, the error if it failed.
    pub(super) async fn write_local_markers(
        &self,
        marker: Marker,
        participants: &[TransactionParticipant],
    ) -> Vec<Option<String>> {
        if !self.0.topics.control().catalogue().is_founded() {
            return vec![Some("its node has yet to read the catalogue".into()); participants.len()];
        }
        let deliveries = participants.iter().map(|participant| async move {
            let marked =
                timeout(MARKER_WRITE_TIMEOUT, self.write_marker(marker, participant)).await;
            marked.unwrap_or_else(|_| Err("the marker was not committed in time".into())).err()
        });
        join_all(deliveries).await
    }

    async fn write_marker(
        &self,
        marker: Marker,
        participant: &TransactionParticipant,
    ) -> Result<(), String> {
        match participant {
            TransactionParticipant::Partition(topic, partition) => {
                let group = GroupId::partition_of(*topic, *partition);
                let local = self.0.topics.partitions.of_group(group);
                let replica = local.as_ref().and_then(|local| local.started());
                let replica = replica.ok_or("its replica is not running")?;
                let stored = async { replica.handle.propose_marker(marker)?.await };
                stored.await.map(drop).map_err(|error| error.to_string())
            }
            TransactionParticipant::Group(group) => {
                let request = TxnOffsetsRequest::Mark(marker);
                let stored = self.0.groups.send_txn_offsets_request(group, request, None);
                stored.await.map(drop).map_err(|error| error.to_string())
            }
        }
    }

    /// Returns whether the participant's topic is gone for good. A topic that can be undeleted still needs its markers.
    fn is_purged(&self, participant: &TransactionParticipant) -> bool {
        let catalogue = self.0.topics.control().catalogue_with_hidden();
        matches!(participant, TransactionParticipant::Partition(topic, _)
            if catalogue.is_purged(*topic))
    }
}
