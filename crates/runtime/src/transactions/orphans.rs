//! Aborts *orphans*: open transactions and pending offsets for which no marker will ever arrive. A recovery leaves them
//! when a coordinator loses a transaction, or a group loses a marker. They would block readers for ever.
//!
//! A coordinator stores a transaction before any participant does, and finishes it only after all have stored its
//! marker. So a transaction that a participant had before the coordinators were queried, and that none of them lists,
//! has either ended there or is an orphan. In the first case, the participant discards the abort marker by its number.

use super::coordinator::LocalTransactionCoordinators;
use crate::tree::task::TracedTaskStep;
use duramen_api::partition::PartitionApi;
use duramen_api::transactions::{
    CoordinatorQueryScope, PendingOffsetsOwner, TransactionDescription, TransactionFilter,
    TransactionParticipant, TransactionPhase, TransactionsApi,
};
use duramen_hooks::coverage_point;
use duramen_log::batch::Marker;
use duramen_metadata::cluster::options::OptionChange;
use duramen_metadata::cluster::recovery::{BrokenTransaction, RecoveryStep};
use duramen_metadata::cluster::{GROUPS_SERVICE, TRANSACTIONS_SERVICE};
use duramen_model::{GroupId, Offset};
use futures_util::future::join_all;
use slog::warn;
use std::collections::BTreeSet;
use std::slice::from_ref;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The interval between searches. Coordinators are queried only about transactions that two searches in a row found.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of transactions that are looked up and aborted at a time.
const LOOKUPS_MAX: usize = 100;

/// An open transaction in a participant that this node leads.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum OrphanCandidate {
    Records { group: GroupId, producer_id: i64, first_offset: Offset },
    Offsets(PendingOffsetsOwner),
}

impl OrphanCandidate {
    fn producer_id(&self) -> i64 {
        match self {
            Self::Records { producer_id, .. } => *producer_id,
            Self::Offsets(owner) => owner.producer_id,
        }
    }

    fn may_belong_to(&self, transaction: &TransactionDescription) -> bool {
        let may_have_number = match self {
            // A partition learns a transaction's number only from its marker.
            Self::Records { .. } => true,
            Self::Offsets(owner) => owner.transaction_number == transaction.transaction_number,
        };
        may_have_number && self.producer_id() == transaction.producer.id
    }
}

impl LocalTransactionCoordinators {
    /// Aborts the orphans in the participants that this node leads, for as long as the node runs.
    pub(super) async fn abort_orphans(&self) {
        let mut before = BTreeSet::new();
        loop {
            sleep(SEARCH_INTERVAL).await;
            if !self.has_recovered_coordinator() {
                continue;
            }
            let now = self.orphan_candidates().await;
            let lasting: Vec<_> = now.intersection(&before).collect();
            for candidates in lasting.chunks(LOOKUPS_MAX) {
                self.abort_unowned(candidates).await;
            }
            before = now;
        }
    }

    /// Returns whether a coordinator of transactions or groups has ever been recovered.
    fn has_recovered_coordinator(&self) -> bool {
        let catalogue = self.0.topics.control().catalogue();
        let recovered = &catalogue.recoveries.partitions;
        if recovered.is_empty() {
            return false;
        }
        catalogue.partitions().any(|(group, _, topic, _)| {
            recovered.contains_key(&group.raw())
                && matches!(topic.internal(), Some(TRANSACTIONS_SERVICE | GROUPS_SERVICE))
        })
    }

    async fn orphan_candidates(&self) -> BTreeSet<OrphanCandidate> {
        let pending = self.0.groups.pending_offsets_hint().await.unwrap_or_default();
        let mut found: BTreeSet<_> = pending.into_iter().map(OrphanCandidate::Offsets).collect();
        for (_, _, local) in self.0.topics.partitions.all() {
            let led = local.started().filter(|replica| replica.handle.leads().is_some());
            let Some(replica) = led else { continue };
            for open in replica.handle.open_transactions() {
                found.insert(OrphanCandidate::Records {
                    group: local.plan.group,
                    producer_id: open.producer_id,
                    first_offset: open.first_offset,
                });
            }
        }
        found
    }

    async fn abort_unowned(&self, candidates: &[&OrphanCandidate]) {
        let filter = TransactionFilter {
            producers: candidates.iter().map(|candidate| candidate.producer_id()).collect(),
            phases: TransactionPhase::UNFINISHED.into(),
            ..TransactionFilter::default()
        };
        // The listing succeeds only if every coordinator has confirmed its leadership.
        let Ok(unfinished) = self.list(filter, CoordinatorQueryScope::Cluster).await else {
            return;
        };
        let mut aborts = Vec::new();
        for candidate in candidates {
            if !unfinished.iter().any(|transaction| candidate.may_belong_to(transaction)) {
                aborts.push(self.abort_orphan(candidate));
            }
        }
        join_all(aborts).await;
    }

    /// Makes one attempt. After a failure, the next search finds the orphan again.
    async fn abort_orphan(&self, orphan: &OrphanCandidate) {
        let Some((participant, marker)) = self.abort_marker(orphan).await else { return };
        // The transaction may have committed elsewhere. Report it first, because the marker destroys the evidence.
        let partition = match orphan {
            OrphanCandidate::Records { group, .. } => {
                self.0.topics.control().catalogue().name_of(*group)
            }
            OrphanCandidate::Offsets(_) => self.participant_name(&participant),
        };
        let broken = BrokenTransaction {
            producer_id: marker.producer_id,
            transactional_id: String::new(),
            partition,
        };
        let report = OptionChange::Recovery(RecoveryStep::ReportTransactions(vec![broken]));
        if self.0.topics.control().change_option(None, report).await.is_err() {
            return;
        }
        let step = TracedTaskStep::named("AbortOrphan");
        let errors = self.write_local_markers(marker, from_ref(&participant)).await;
        let is_stored = errors.iter().all(Option::is_none);
        step.end(is_stored);
        if is_stored {
            coverage_point!("recovery.orphan-aborted");
            warn!(self.0.logger, "a transaction without a coordinator was aborted after a recovery";
                "producer_id" => marker.producer_id,
                "participant" => self.participant_name(&participant));
        }
    }

    /// Returns a marker that can end this transaction, but no later one. Returns `None` if the transaction has ended,
    /// or its participant is unavailable.
    async fn abort_marker(
        &self,
        orphan: &OrphanCandidate,
    ) -> Option<(TransactionParticipant, Marker)> {
        let (participant, epoch, number) = match orphan {
            OrphanCandidate::Records { group, first_offset, .. } => {
                let local = self.0.topics.partitions.of_group(*group)?;
                let producers = timeout(SEARCH_INTERVAL, local.started()?.handle.producers()).await;
                let producers = producers.ok()?.ok()?;
                let state = producers.iter().find(|it| it.open_from == Some(*first_offset))?;
                let (topic, partition) = group.partition()?;
                (
                    TransactionParticipant::Partition(topic, partition),
                    state.epoch,
                    state.last_marker + 1,
                )
            }
            OrphanCandidate::Offsets(owner) => {
                if !self.0.groups.pending_offsets_hint().await.ok()?.contains(owner) {
                    return None;
                }
                // Groups ignore a marker's epoch.
                (TransactionParticipant::Group(owner.group.clone()), 0, owner.transaction_number)
            }
        };
        let producer_id = orphan.producer_id();
        Some((participant, Marker { producer_id, epoch, number, is_commit: false }))
    }
}
