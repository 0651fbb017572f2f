//! The node's background task for transactions. It creates the internal topic, finishes transactions that have timed
//! out or were abandoned, and collects the data for metrics and `explain`. It is idle while the topic does not exist.

use super::coordinator::{CoordinatorPartitionKey, LocalTransactionCoordinators};
use super::markers::UndeliveredMarkers;
use super::metrics::StuckTransactionMarker;
use crate::hosting::hosts::ServiceActorPlacement;
use crate::tree::task::{self, TracedTaskStep};
use duramen_api::partition::PartitionApi;
use duramen_api::transactions::{
    CoordinatorQueryScope, TransactionFilter, TransactionParticipant, TransactionPhase,
    TransactionsApi,
};
use duramen_hooks::coverage_point;
use duramen_metadata::cluster::{Deletion, Topic};
use duramen_model::LogThrottle;
use duramen_model::escape::one_line;
use duramen_services::host::ServiceHandle;
use duramen_services::transactions::{
    PARTITIONS, PendingTransactionMarker, TransactionCoordinatorRequest,
    TransactionCoordinatorResponse, TransactionCoordinatorState, TransactionStats,
};
use duramen_supervision::Supervisor;
use futures_util::future::join_all;
use slog::warn;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::panic::resume_unwind;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// The topic name that Kafka's tools expect. If a user's topic has this name, a numeric suffix is added.
const NAME: &str = "__transaction_state";
/// The interval at which this node's coordinators are polled. Polling also activates a newly elected coordinator, which
/// starts its transaction timers only when it receives its first request.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The maximum number of transactions that the task finishes concurrently.
const FINISHING_MAX: usize = 1_000;
/// How long the delivery of a marker must keep failing before it is reported. Brief failures are normal, for example
/// during a leader change.
const REPORTED_AFTER: Duration = Duration::from_secs(2);
/// The minimum interval between log messages about a transaction marker that cannot be delivered.
const LOG_INTERVAL: Duration = Duration::from_secs(30);
/// The interval between lookups of the transactional ids of long-open transactions, which block readers.
const ID_LOOKUP_INTERVAL: Duration = Duration::from_secs(2);
/// The maximum number of long-open transactions whose transactional ids are looked up at a time.
const ID_LOOKUPS_MAX: usize = 100;

impl LocalTransactionCoordinators {
    /// Spawns the task that runs the transaction coordinators, as a child of `root`.
    pub fn spawn(&self, root: &Supervisor, place: ServiceActorPlacement) {
        let this = self.clone();
        task::spawn_on(root, "transactions", place.thread(), move || {
            let this = this.clone();
            let place = place.clone();
            async move {
                let watching = async {
                    this.until_topic().await;
                    tokio::join!(
                        this.finish_overdue(),
                        this.resolve_open_transaction_ids(),
                        this.abort_orphans()
                    );
                };
                tokio::select! {
                    () = Arc::clone(&this.0.hosts).run(place) => {}
                    () = watching => {}
                }
            }
        });
    }

    /// Waits until the transaction state topic exists. Creates the topic when a client first needs it.
    async fn until_topic(&self) {
        let mut catalogues = self.0.topics.control().watch();
        while self.topic().is_none() {
            tokio::select! {
                changed = catalogues.changed() => if changed.is_err() { std::future::pending().await },
                () = self.0.topic_requested.notified() => self.0.hosts.create_missing(&[NAME], PARTITIONS, "transactions", &self.0.logger).await,
            }
        }
    }

    pub(super) fn leads(&self, shard: CoordinatorPartitionKey) -> bool {
        self.leader(shard).is_some_and(|leader| self.is_me(leader))
    }

    /// Delivers the markers of transactions that no client request is finishing. These are left over after a
    /// transaction timeout, after a coordinator failover, or when a client has given up.
    async fn finish_overdue(&self) {
        let mut tasks = JoinSet::new();
        let mut running = HashSet::<Arc<str>>::new();
        self.0.metrics.failures.lock().clear();
        loop {
            while let Some(ended) = tasks.try_join_next() {
                match ended {
                    Ok(id) => drop(running.remove::<Arc<str>>(&id)),
                    Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
                    Err(_) => return,
                }
            }
            let topic = self.topic().map(|(_, topic)| topic);
            let shards =
                topic.into_iter().flat_map(|topic| (0..PARTITIONS).map(move |n| (topic, n)));
            let polls = shards.filter(|shard| self.leads(*shard)).map(|shard| async move {
                let host = self.0.hosts.get(shard.0, shard.1)?;
                // One coordinator that hangs must not delay the others.
                let polled =
                    timeout(POLL_INTERVAL, host.request_hint(TransactionCoordinatorRequest::Poll))
                        .await;
                Some((shard, host, polled.ok()?.ok()?))
            });
            let mut all = TransactionStats::default();
            for (shard, host, response) in join_all(polls).await.into_iter().flatten() {
                let TransactionCoordinatorResponse::Polled(overdue, summary) = response else {
                    continue;
                };
                all.ids += summary.ids;
                all.unfinished += summary.unfinished;
                all.oldest = all.oldest.max(summary.oldest);
                for delivery in overdue {
                    if running.len() < FINISHING_MAX && running.insert(Arc::clone(&delivery.id)) {
                        coverage_point!(
                            "transactions.finishing-abandoned-commit",
                            delivery.marker.is_commit
                        );
                        TracedTaskStep::named("FinishOverdue").end(true);
                        tasks.spawn(self.clone().finish_while_leading(
                            shard,
                            host.clone(),
                            delivery,
                        ));
                    }
                }
            }
            *self.0.metrics.summary.lock() = all;
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Retries delivering a transaction's markers for as long as this node is the transaction's coordinator, and
    /// reports persistent failures. Returns the transactional id.
    async fn finish_while_leading(
        self,
        shard: CoordinatorPartitionKey,
        host: ServiceHandle<TransactionCoordinatorState>,
        delivery: PendingTransactionMarker,
    ) -> Arc<str> {
        let id = Arc::clone(&delivery.id);
        let clock = &self.0.clock;
        let since = clock.monotonic();
        let mut logged = LogThrottle::default();
        let mut failed = |undelivered: &UndeliveredMarkers| {
            let lasts = clock.monotonic().saturating_sub(since);
            if lasts >= REPORTED_AFTER
                && let Some((participant, error)) = undelivered.first()
            {
                let is_partition = matches!(participant, TransactionParticipant::Partition(..));
                let participant = self.participant_name(participant);
                let error = error.clone();
                if logged.take(since + lasts, LOG_INTERVAL) {
                    warn!(self.0.logger, "a transaction cannot end: a marker is not stored";
                        "id" => &*id, "participant" => &participant, "error" => &error);
                }
                let facts = StuckTransactionMarker {
                    id: one_line(&id).into(),
                    participant,
                    is_partition,
                    error,
                    failing_for: lasts,
                };
                self.0.metrics.failures.lock().insert(Arc::clone(&id), facts);
            }
            self.leads(shard)
        };
        self.finish_reporting(&host, delivery, &mut failed).await;
        self.0.metrics.failures.lock().remove(&id);
        id
    }

    /// Returns a human-readable name for a participant in a transaction, such as a partition.
    pub(super) fn participant_name(&self, participant: &TransactionParticipant) -> String {
        let catalogue = self.0.topics.control().catalogue_with_hidden();
        match participant {
            TransactionParticipant::Partition(topic, partition) => {
                match catalogue.topics.by_id(*topic) {
                    Some((_, Topic { deletion: Some(Deletion { name, .. }), .. })) => format!(
                        "partition {partition} of the deleted topic {name}, which `duramen topic \
                         delete {name} --purge --id {}` gives up",
                        topic.0
                    ),
                    Some((name, _)) => format!("partition {name}/{partition}"),
                    None => format!("partition {partition} of topic id {}", topic.0),
                }
            }
            TransactionParticipant::Group(group) => format!("group {}", one_line(group)),
        }
    }

    /// Periodically looks up the transactional ids of transactions that stay open in local partitions. Partitions know
    /// only producer ids, so this queries the coordinators.
    async fn resolve_open_transaction_ids(&self) {
        let mut before = BTreeSet::new();
        loop {
            sleep(ID_LOOKUP_INTERVAL).await;
            let oldest = self.0.topics.partitions.all().into_iter().filter_map(|(_, _, local)| {
                let open = local.started()?.handle.open_transactions().into_iter().next()?;
                Some((open.producer_id, open.first_offset))
            });
            let now: BTreeSet<_> = oldest.collect();
            let lasting = now.intersection(&before).map(|(producer, _)| *producer);
            let mut producers: Vec<i64> = lasting.collect();
            producers.dedup();
            producers.truncate(ID_LOOKUPS_MAX);
            before = now;
            let mut names = BTreeMap::clone(&self.0.metrics.names.lock());
            names.retain(|producer, _| producers.contains(producer));
            producers.retain(|producer| !names.contains_key(producer));
            if !producers.is_empty() {
                let filter = TransactionFilter {
                    producers,
                    phases: TransactionPhase::UNFINISHED.into(),
                    ..TransactionFilter::default()
                };
                for one in
                    self.list(filter, CoordinatorQueryScope::Cluster).await.unwrap_or_default()
                {
                    let id = one_line(&one.id).into();
                    let client = one_line(&one.client);
                    names.insert(one.producer.id, (id, format!("{client} at {}", one.host)));
                }
            }
            *self.0.metrics.names.lock() = names;
        }
    }
}
