//! Pauses transaction commits while a backup collects the partitions' end offsets, so that the backup never contains
//! half a commit. During the pause, each transaction has its commit marker either in all participants or in none.

use super::coordinator::{CoordinatorPartitionKey, LocalTransactionCoordinators};
use super::metrics::StuckTransactionMarker;
use duramen_api::confirm::confirm_leadership;
use duramen_api::partition::PartitionApi;
use duramen_api::transactions::{TransactionDescription, TransactionFilter, TransactionPhase};
use duramen_hooks::coverage_point;
use duramen_model::escape::one_line;
use duramen_model::{Term, TopicId, TopicName};
use duramen_services::transactions::PARTITIONS;
use futures_util::future::join_all;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// The maximum time for which a backup may pause transaction commits.
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// The interval between checks of whether the transaction commits in progress have finished.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The maximum number of stuck commits that a node reports.
const REPORTED_COMMITS_MAX: usize = 3;

/// A guard that stops this node's coordinators from committing transactions. Commits resume when the guard is dropped,
/// or after `PAUSE_MAX`.
pub struct CommitPauseGuard {
    transactions: LocalTransactionCoordinators,
    /// The channel that releases the pause. Its receiver is dropped when the pause expires.
    release: oneshot::Sender<()>,
    /// The partitions of the internal transaction topic that this node led when the pause began, each as topic name,
    /// topic id, partition index and Raft term.
    pub coordinators: Vec<(TopicName, TopicId, u32, Term)>,
}

impl LocalTransactionCoordinators {
    /// Stops the coordinators on this node from deciding commits, and waits for the markers of the commits that are
    /// already decided.
    ///
    /// # Errors
    /// Fails if the decided commits do not finish in time, or if a coordinator's leadership is changing.
    #[allow(clippy::disallowed_methods, reason = "only ends one pause, in two seconds at most")]
    pub async fn pause(&self) -> Result<CommitPauseGuard, &'static str> {
        let until = Instant::now() + PAUSE_MAX;
        let late = "commits of transactions did not finish within two seconds";
        let closed = timeout_at(until, Arc::clone(&self.0.commit_lock).write_owned()).await;
        let closed = closed.map_err(|_| late)?;
        let (release, mut released) = oneshot::channel();
        tokio::spawn(async move {
            let _ = timeout_at(until, &mut released).await;
            // Close the channel before releasing the lock. If `end` finds the channel open, it then knows that the lock
            // was held throughout, and that no commit was decided during the pause.
            drop(released);
            drop(closed);
        });
        let mut coordinators = Vec::new();
        if let Some((name, topic)) = self.topic() {
            for partition in 0..PARTITIONS {
                let replica = self.0.topics.partitions.get(name.as_str(), partition);
                let term = replica.and_then(|replica| replica.leads());
                coordinators.extend(term.map(|term| (name.clone(), topic, partition, term)));
            }
        }
        let finishing =
            coordinators.iter().map(|(_, topic, n, _)| self.wait_for_markers(*topic, *n));
        let finished = timeout_at(until, join_all(finishing)).await.map_err(|_| late)?;
        if finished.contains(&false) {
            return Err("a transaction coordinator is changing");
        }
        coverage_point!("backup.commits-paused", !coordinators.is_empty());
        Ok(CommitPauseGuard { transactions: self.clone(), release, coordinators })
    }

    /// Describes the commits on this node's coordinators that are stuck, and would therefore make `pause` time out.
    /// This call itself does not pause commits.
    pub async fn stuck_commits(&self) -> Vec<String> {
        let Some((_, topic)) = self.topic() else { return Vec::new() };
        let led =
            (0..PARTITIONS).map(|partition| (topic, partition)).filter(|shard| self.leads(*shard));
        let stuck = join_all(led.map(|shard| self.stuck_at(shard))).await;
        stuck.into_iter().flatten().take(REPORTED_COMMITS_MAX).collect()
    }

    /// Returns a description of each stuck commit of one coordinator. To find them, it watches the commits in progress
    /// until all have finished, one is known to be failing, or `PAUSE_MAX` has passed.
    async fn stuck_at(&self, shard: CoordinatorPartitionKey) -> Vec<String> {
        let until = Instant::now() + PAUSE_MAX;
        let filter = TransactionFilter {
            phases: vec![TransactionPhase::Committing],
            ..TransactionFilter::default()
        };
        let key = |one: &TransactionDescription| {
            (one.id.clone(), one.producer.id, one.transaction_number)
        };
        let mut watched: Option<BTreeSet<_>> = None;
        loop {
            let Ok(Ok(mut left)) = timeout(PAUSE_MAX, self.list_locally(shard, &filter)).await
            else {
                return vec![format!("transaction coordinator {} does not respond", shard.1)];
            };
            let watched = watched.get_or_insert_with(|| left.iter().map(key).collect());
            left.retain(|one| watched.contains(&key(one)));
            let failing: Vec<_> =
                left.iter().filter_map(|one| self.marker_failure_reason(one)).collect();
            if left.is_empty() || !failing.is_empty() {
                return failing;
            }
            if Instant::now() >= until {
                let late = |one: &TransactionDescription| {
                    format!(
                        "the commit of transaction {} takes more than two seconds",
                        one_line(&one.id)
                    )
                };
                return left.iter().map(late).collect();
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the reason why a commit cannot finish, if the delivery of its markers keeps failing.
    fn marker_failure_reason(&self, commit: &TransactionDescription) -> Option<String> {
        let failures = self.0.metrics.failures.lock();
        let StuckTransactionMarker { id, participant, error, .. } =
            failures.get(commit.id.as_str())?;
        Some(format!(
            "the commit of transaction {id} is stuck: its marker is not stored in {participant} ({error})"
        ))
    }

    /// Waits until a coordinator has delivered the markers of all its decided commits. Returns `false` if the
    /// coordinator does not respond.
    async fn wait_for_markers(&self, topic: TopicId, partition: u32) -> bool {
        let filter = TransactionFilter {
            phases: vec![TransactionPhase::Committing],
            limit: Some(1),
            ..TransactionFilter::default()
        };
        loop {
            match self.list_locally((topic, partition), &filter).await {
                Ok(listed) if listed.is_empty() => return true,
                Ok(_) => sleep(POLL_INTERVAL).await,
                Err(_) => return false,
            }
        }
    }
}

impl CommitPauseGuard {
    /// Resumes commits.
    ///
    /// # Errors
    /// Fails if the pause expired or a coordinator changed, because a commit may then have been decided during it.
    pub async fn end(self) -> Result<(), &'static str> {
        let Self { transactions, release, coordinators } = self;
        release.send(()).map_err(|()| "the cut took longer than commits wait: two seconds")?;
        let partitions = &transactions.0.topics.partitions;
        let confirming = coordinators.iter().map(|(name, _, partition, term)| async move {
            let replica = partitions.get(name.as_str(), *partition)?;
            confirm_leadership(&replica, *term).await.ok()
        });
        match timeout(PAUSE_MAX, join_all(confirming)).await {
            Ok(ends) if !ends.contains(&None) => Ok(()),
            _ => Err("a transaction coordinator has changed"),
        }
    }
}
