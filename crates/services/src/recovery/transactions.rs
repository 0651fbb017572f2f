//! Keeps running transactions from committing without the records or offsets that a frozen partition has lost.

use crate::groups::partition_of_group;
use duramen_api::transactions::{
    CoordinatorQueryScope, LISTED_MAX, TransactionDescription, TransactionError, TransactionFilter,
    TransactionParticipant, TransactionPhase, TransactionsApi,
};
use duramen_metadata::cluster::{Catalogue, GROUPS_SERVICE, TRANSACTIONS_SERVICE, Topic};
use duramen_metadata::coverage_point;
use duramen_model::GroupId;
use std::collections::BTreeSet;
use tokio::task::JoinSet;

/// The maximum number of transactions that are aborted concurrently.
const ABORTS_MAX: usize = 1_000;

/// A transaction that a recovery may leave committed in some participants and missing in others.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AffectedTransaction {
    pub producer_id: i64,
    /// The transactional id, unless its coordinator is frozen.
    pub id: Option<String>,
    /// The transaction's number, if its coordinator has decided to commit it.
    pub committed_number: Option<u32>,
}

/// Aborts the open transactions that include a `frozen` partition, or a group that one coordinates. Returns the
/// transactions for which that is too late, and those of `open_producers` whose coordinator is frozen.
///
/// Call this after all replicas of the frozen partitions have stopped, and before any reopens. A transaction that adds
/// such a partition later has nothing in it to lose. A frozen coordinator forgets its open transactions when it is
/// rebuilt.
///
/// # Errors
/// A coordinator that is not frozen is unavailable. The call can be repeated.
pub async fn settle_transactions(
    api: &dyn TransactionsApi,
    catalogue: &Catalogue,
    frozen: &BTreeSet<GroupId>,
    open_producers: &BTreeSet<i64>,
) -> Result<Vec<AffectedTransaction>, TransactionError> {
    let Some(topic) = topics_of(catalogue, TRANSACTIONS_SERVICE).min_by_key(|it| it.id) else {
        return Ok(Vec::new());
    };
    let mut partitions: Vec<u32> = (0..topic.partitions.len() as u32).collect();
    partitions.retain(|partition| !frozen.contains(&GroupId::partition_of(topic.id, *partition)));
    let has_frozen_coordinator = partitions.len() < topic.partitions.len();
    let groups_topic = topics_of(catalogue, GROUPS_SERVICE).next();
    let coordinators = HealthyCoordinators { api, partitions, frozen, groups_topic };

    coordinators.abort_open().await?;
    let mut affected = Vec::new();
    for transaction in coordinators.list_affected(TransactionPhase::Committing).await?.0 {
        affected.push(AffectedTransaction {
            producer_id: transaction.producer.id,
            id: Some(transaction.id),
            committed_number: Some(transaction.transaction_number),
        });
    }
    if has_frozen_coordinator {
        for producer_id in coordinators.unknown_among(open_producers).await? {
            affected.push(AffectedTransaction { producer_id, id: None, committed_number: None });
        }
    }
    Ok(affected)
}

fn topics_of<'c>(catalogue: &'c Catalogue, service: &'c str) -> impl Iterator<Item = &'c Topic> {
    catalogue.topics.values().filter(move |topic| topic.internal() == Some(service))
}

/// The transaction coordinators that are not frozen.
struct HealthyCoordinators<'c> {
    api: &'c dyn TransactionsApi,
    partitions: Vec<u32>,
    frozen: &'c BTreeSet<GroupId>,
    groups_topic: Option<&'c Topic>,
}

impl HealthyCoordinators<'_> {
    async fn abort_open(&self) -> Result<(), TransactionError> {
        let (open, was_complete) = self.list_affected(TransactionPhase::Open).await?;
        for chunk in open.chunks(ABORTS_MAX) {
            let mut aborts = JoinSet::new();
            for transaction in chunk {
                let number = Some(transaction.transaction_number);
                aborts.spawn(self.api.abort(
                    &transaction.id,
                    number,
                    CoordinatorQueryScope::Cluster,
                ));
            }
            // Every abort reports a failure, because a frozen participant cannot store its marker. Only the decision
            // matters here, and the second listing confirms it.
            while aborts.join_next().await.is_some() {}
            coverage_point!("recovery.transactions-aborted");
        }
        let (still_open, is_complete) = self.list_affected(TransactionPhase::Open).await?;
        if was_complete && is_complete && identities(&open).is_disjoint(&identities(&still_open)) {
            Ok(())
        } else {
            Err(TransactionError::Loading)
        }
    }

    /// Lists the transactions in `phase` that have a frozen participant. Also returns whether the list is complete.
    async fn list_affected(
        &self,
        phase: TransactionPhase,
    ) -> Result<(Vec<TransactionDescription>, bool), TransactionError> {
        let filter = TransactionFilter { phases: vec![phase], ..TransactionFilter::default() };
        let (mut listed, is_complete) = self.list(&filter).await?;
        listed.retain(|transaction| transaction.participants.iter().any(|it| self.is_frozen(it)));
        Ok((listed, is_complete))
    }

    /// Returns the producers that none of these coordinators knows.
    async fn unknown_among(
        &self,
        producers: &BTreeSet<i64>,
    ) -> Result<BTreeSet<i64>, TransactionError> {
        let mut unknown = producers.clone();
        let producers: Vec<i64> = producers.iter().copied().collect();
        for chunk in producers.chunks(LISTED_MAX) {
            let filter =
                TransactionFilter { producers: chunk.into(), ..TransactionFilter::default() };
            for known in self.list(&filter).await?.0 {
                unknown.remove(&known.producer.id);
            }
        }
        Ok(unknown)
    }

    async fn list(
        &self,
        filter: &TransactionFilter,
    ) -> Result<(Vec<TransactionDescription>, bool), TransactionError> {
        let mut all = Vec::new();
        let mut is_complete = true;
        for partition in &self.partitions {
            let filter = TransactionFilter { coordinator: Some(*partition), ..filter.clone() };
            let listed = self.api.list(filter, CoordinatorQueryScope::Cluster).await?;
            is_complete &= listed.len() <= LISTED_MAX;
            all.extend(listed);
        }
        Ok((all, is_complete))
    }

    fn is_frozen(&self, participant: &TransactionParticipant) -> bool {
        let (topic, partition) = match (participant, self.groups_topic) {
            (TransactionParticipant::Partition(topic, partition), _) => (*topic, *partition),
            (TransactionParticipant::Group(group), Some(topic)) => {
                (topic.id, partition_of_group(group, topic.partitions.len() as u32))
            }
            (TransactionParticipant::Group(_), None) => return false,
        };
        self.frozen.contains(&GroupId::partition_of(topic, partition))
    }
}

/// Returns the producer id and the number of each transaction.
fn identities(transactions: &[TransactionDescription]) -> BTreeSet<(i64, u32)> {
    transactions.iter().map(|it| (it.producer.id, it.transaction_number)).collect()
}
