//! Keeps transactions from committing without the records or offsets that a frozen partition has lost, and reports those
//! for which it is too late.

use super::groups_topic;
use crate::recovery::rebuild::open_source;
use crate::recovery::{FrozenPartition, RecoveryDeps};
use duramen_api::groups::TopicPartition;
use duramen_api::transactions::{
    CoordinatorQueryScope, LISTED_MAX, TransactionDescription, TransactionFilter,
    TransactionParticipant, TransactionPhase, TransactionsApi,
};
use duramen_hooks::coverage_point;
use duramen_log::LogError;
use duramen_metadata::cluster::recovery::BrokenTransaction;
use duramen_metadata::cluster::{Catalogue, TRANSACTIONS_SERVICE};
use duramen_model::{GroupId, Offset, with_causes};
use duramen_runtime::tree::task::blocking;
use duramen_services::groups::partition_of_group;
use futures_util::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The maximum number of transactions that are aborted concurrently.
const ABORTS_MAX: usize = 1_000;
/// The maximum time that [`finish`] waits. It is ample for aborting orphans, whereas other transactions may last a day.
const ORPHANS_WAIT_MAX: Duration = Duration::from_secs(10);
const ORPHANS_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A transaction that has records in the survivor, but no marker.
#[derive(Debug, Clone, Copy)]
struct SurvivingTransaction {
    epoch: i16,
    /// The transaction number in its producer's previous marker there.
    last_marker: u32,
}

impl SurvivingTransaction {
    /// Returns whether this is provably the producer's `latest` transaction. The survivor may have missed markers, so
    /// no other number may lie in between. Ending an empty transaction keeps the number, but bumps the epoch again.
    fn matches(self, latest: &TransactionDescription) -> bool {
        // A recovered coordinator's producers have the highest epoch, and their numbers may be outdated.
        let epochs = self.epoch..self.epoch.saturating_add(2);
        self.last_marker + 1 == latest.transaction_number && epochs.contains(&latest.producer.epoch)
    }
}

type SurvivingByProducer = BTreeMap<i64, SurvivingTransaction>;

/// The outcome of a frozen partition's transactions, by producer id.
#[derive(Debug, Default)]
struct Settlement {
    /// The survivor's open transactions whose records are kept.
    kept: BTreeSet<i64>,
    /// The transactions that may have committed without some of their records.
    broken: BTreeSet<i64>,
}

impl Settlement {
    /// `decided` are the committing and aborting transactions that include the partition, and the finished commits of
    /// the producers in `open`.
    fn new(open: &SurvivingByProducer, decided: &[TransactionDescription]) -> Self {
        let mut kept = BTreeSet::new();
        let mut broken: BTreeSet<i64> = open.keys().copied().collect();
        for transaction in decided {
            let producer = transaction.producer.id;
            let is_open_in_survivor =
                open.get(&producer).is_some_and(|open| open.matches(transaction));
            if matches!(
                transaction.phase,
                TransactionPhase::Committing | TransactionPhase::Committed
            ) {
                broken.insert(producer);
                kept.extend(is_open_in_survivor.then_some(producer));
            } else if is_open_in_survivor {
                broken.remove(&producer);
            }
        }
        Self { kept, broken }
    }
}

/// Aborts the open transactions that include the partition, or a group that it coordinates, and reports the broken
/// ones. Returns the producers whose open transactions in the survivor have committed.
///
/// A transaction that adds the partition after this call has nothing in it to lose.
pub(super) async fn settle(
    deps: &RecoveryDeps,
    frozen: &FrozenPartition,
) -> Result<BTreeSet<i64>, String> {
    abort_open(deps).await?;
    let phases = vec![TransactionPhase::Committing, TransactionPhase::Aborting];
    let mut decided = list(deps, TransactionFilter { phases, ..Default::default() }).await?;
    decided.retain(|it| includes(it, &frozen.catalogue, |group| group == frozen.group));

    let source = frozen.clone();
    let examined = blocking(move || examine_survivor(&source, decided)).await;
    let (open, mut decided) = examined.map_err(|error| with_causes(&error))?;
    if !open.is_empty() {
        let producers = open.keys().copied().collect();
        let phases = vec![TransactionPhase::Committed];
        decided.extend(
            list(deps, TransactionFilter { phases, producers, ..Default::default() }).await?,
        );
    }
    let Settlement { kept, broken } = Settlement::new(&open, &decided);
    if !broken.is_empty() {
        report(deps, frozen, broken.into_iter().collect()).await?;
        coverage_point!("recovery.transactions-reported");
    }
    Ok(kept)
}

/// Aborts the open transactions of all frozen partitions at once, because each round of aborts takes seconds.
async fn abort_open(deps: &RecoveryDeps) -> Result<(), String> {
    let filter = TransactionFilter { phases: vec![TransactionPhase::Open], ..Default::default() };
    let mut open = list(deps, filter.clone()).await?;
    let mut is_done = open.len() <= LISTED_MAX;
    let recoveries = Arc::clone(&deps.control.catalogue().recoveries);
    let catalogue = deps.control.catalogue();
    open.retain(|it| includes(it, &catalogue, |group| recoveries.is_frozen(group)));
    for some in open.chunks(ABORTS_MAX) {
        let aborts = some.iter().map(|it| {
            deps.transactions.abort(
                &it.id,
                Some(it.transaction_number),
                CoordinatorQueryScope::Cluster,
            )
        });
        // Every abort reports a failure, because a frozen participant cannot store its marker. Only the decision
        // matters, which another listing confirms.
        join_all(aborts).await;
        coverage_point!("recovery.transactions-aborted");
        let producers = some.iter().map(|it| it.producer.id).collect();
        is_done &= list(deps, TransactionFilter { producers, ..filter.clone() }).await?.is_empty();
    }
    if is_done {
        return Ok(());
    }
    Err(format!(
        "a transaction is not aborted yet, or more than {LISTED_MAX} are open; see `duramen \
         transaction list`"
    ))
}

async fn list(
    deps: &RecoveryDeps,
    filter: TransactionFilter,
) -> Result<Vec<TransactionDescription>, String> {
    let listed = deps.transactions.list(filter, CoordinatorQueryScope::Cluster).await;
    listed.map_err(|error| error.to_string())
}

/// Returns whether a transaction stores records or offsets in one of the selected partitions.
fn includes(
    transaction: &TransactionDescription,
    catalogue: &Catalogue,
    is_selected: impl Fn(GroupId) -> bool,
) -> bool {
    transaction.participants.iter().any(|participant| match participant {
        TransactionParticipant::Partition(topic, partition) => {
            is_selected(GroupId::partition_of(*topic, *partition))
        }
        TransactionParticipant::Group(group) => groups_topic(catalogue).is_some_and(|topic| {
            let partition = partition_of_group(group, topic.partitions.len() as u32);
            is_selected(GroupId::partition_of(topic.id, partition))
        }),
    })
}

/// Returns the survivor's open transactions, and those of `decided` that it may not have in full. Blocks on disk I/O.
fn examine_survivor(
    frozen: &FrozenPartition,
    mut decided: Vec<TransactionDescription>,
) -> Result<(SurvivingByProducer, Vec<TransactionDescription>), LogError> {
    let Some(log) = open_source(frozen)? else { return Ok((BTreeMap::new(), decided)) };
    decided.retain(|it| frozen.salvages || log.last_marker(it.producer.id) < it.transaction_number);
    let surviving = log.open_transactions().iter().map(|open| {
        let last_marker = log.last_marker(open.producer_id);
        (open.producer_id, SurvivingTransaction { epoch: open.epoch, last_marker })
    });
    Ok((surviving.collect(), decided))
}

async fn report(
    deps: &RecoveryDeps,
    frozen: &FrozenPartition,
    producers: Vec<i64>,
) -> Result<(), String> {
    let filter = TransactionFilter { producers: producers.clone(), ..Default::default() };
    let known = list(deps, filter).await?;
    let mut ids: BTreeMap<_, _> = known.into_iter().map(|it| (it.producer.id, it.id)).collect();
    let broken = producers.into_iter().map(|producer_id| BrokenTransaction {
        producer_id,
        transactional_id: ids.remove(&producer_id).unwrap_or_default(),
        partition: frozen.catalogue.name_of(frozen.group),
    });
    deps.report_transactions(broken.collect()).await
}

/// Waits for the transactions that a recovered coordinator has left open, so that the final report names them. Their
/// partitions' leaders report and abort them (`transactions/orphans.rs`), also after this wait has timed out.
pub(in crate::recovery) async fn finish(deps: &RecoveryDeps) {
    let catalogue = deps.control.catalogue();
    let recovered: BTreeSet<_> =
        deps.control.catalogue().recoveries.unfinished().map(|(group, _)| group).collect();
    let may_have_orphans = catalogue.partitions().any(|(group, _, topic, _)| {
        recovered.contains(&group) && topic.internal() == Some(TRANSACTIONS_SERVICE)
    });
    if may_have_orphans {
        let _timed_out = timeout(ORPHANS_WAIT_MAX, until_stable(deps, &catalogue)).await;
    }
}

/// Waits until each partition's last stable offset has reached the high watermark that the partition first reported.
async fn until_stable(deps: &RecoveryDeps, catalogue: &Catalogue) {
    let mut waiting: Vec<(TopicPartition, Option<Offset>)> = Vec::new();
    for (name, topic) in catalogue.topics.iter().filter(|(_, it)| it.internal().is_none()) {
        for partition in 0..topic.partitions.len() as u32 {
            waiting.push((TopicPartition { topic: name.clone(), partition }, None));
        }
    }
    while !waiting.is_empty() {
        sleep(ORPHANS_POLL_INTERVAL).await;
        let queries = waiting.iter().map(|(at, _)| (at.clone(), None)).collect();
        let mut extents = deps.end_offsets.extents(queries).await.into_iter();
        waiting.retain_mut(|(_, target)| {
            let Some(extent) = extents.next().flatten() else { return true };
            extent.end < *target.get_or_insert(extent.end_for(false))
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use TransactionPhase::{Aborting, Committed, Committing};
    use duramen_api::transactions::ProducerIdAndEpoch;

    fn decided(
        id: i64,
        transaction_number: u32,
        phase: TransactionPhase,
    ) -> TransactionDescription {
        TransactionDescription {
            id: String::new(),
            phase,
            producer: ProducerIdAndEpoch { id, epoch: 0 },
            transaction_number,
            timeout: Duration::ZERO,
            began: None,
            participants: Vec::new(),
            owner: String::new(),
            client: String::new(),
            host: String::new(),
        }
    }

    #[test]
    fn an_open_transaction_is_kept_only_with_proof_of_its_commit() {
        let surviving = SurvivingTransaction { epoch: 0, last_marker: 7 };
        let open = [1, 2, 3, 4, 5, 8, 9].map(|producer| (producer, surviving)).into();
        let mut empty_commit_after_abort = decided(9, 8, Committed);
        empty_commit_after_abort.producer.epoch = 2;
        let decisions = [
            decided(1, 8, Committing),
            decided(2, 9, Committing),
            decided(3, 8, Aborting),
            decided(4, 9, Aborting),
            decided(6, 1, Committing),
            decided(7, 1, Aborting),
            decided(8, 8, Committed),
            empty_commit_after_abort,
        ];
        let Settlement { kept, broken } = Settlement::new(&open, &decisions);
        assert_eq!(kept, BTreeSet::from([1, 8]));
        assert_eq!(broken, BTreeSet::from([1, 2, 4, 5, 6, 8, 9]));
    }
}
