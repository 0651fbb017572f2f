//! A node's share of a recovery in place, which brings back partitions that have lost their majority for good.
//!
//! Start with `round.rs`, which derives the node's next steps from the controller's state. `services` settles
//! transactions, `rebuild` writes the new replica, and `staging.rs` holds it until it starts. `eviction.rs` runs on a
//! lost node that returns.

pub mod eviction;
mod rebuild;
mod round;
mod services;
mod stale_disk;

use duramen_api::control::{ControlApi, until_complete};
use duramen_api::end_offsets::EndOffsetsApi;
use duramen_api::groups::GroupsApi;
use duramen_cluster::peers::connection_pool::PeerConnectionPool;
use duramen_guards::Backoff;
use duramen_metadata::cluster::Catalogue;
use duramen_metadata::cluster::options::OptionChange;
use duramen_metadata::cluster::recovery::{BrokenTransaction, Recoveries, RecoveryStep};
use duramen_model::{GroupId, Offset, ReplicaId, Term, TopicName};
use duramen_runtime::replicas::partition::SharedReplicaDeps;
use duramen_runtime::replicas::topics::NodeTopicService;
use duramen_runtime::transactions::coordinator::LocalTransactionCoordinators;
use duramen_runtime::tree::task::{self, TracedTaskStep};
use duramen_store::Store;
use duramen_supervision::Supervisor;
use round::RecoveryRound;
use slog::{Logger, warn};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// The pause between two rounds of a running recovery. It doubles after each round that fails.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// Failures are reported once the pause has grown to this, because steps fail briefly while coordinators start.
const REPORTED_PAUSE_MIN: Duration = Duration::from_secs(1);
/// The maximum number of transactions in one record of the controller.
const TRANSACTIONS_PER_STEP_MAX: usize = 100;

/// The components that a recovery uses.
#[derive(Clone)]
pub struct RecoveryDeps {
    pub context: SharedReplicaDeps,
    pub control: Arc<dyn ControlApi>,
    pub topics: NodeTopicService,
    pub groups: Arc<dyn GroupsApi>,
    pub transactions: LocalTransactionCoordinators,
    pub end_offsets: Arc<dyn EndOffsetsApi>,
    pub links: PeerConnectionPool,
    pub store: Option<Store>,
    pub logger: Logger,
}

/// A partition that this node rebuilds. All of its old replicas have stopped.
#[derive(Debug, Clone)]
pub(crate) struct FrozenPartition {
    pub catalogue: Arc<Catalogue>,
    pub group: GroupId,
    pub topic: TopicName,
    pub partition: u32,
    /// The service that keeps its state in the topic, if any.
    pub service: Option<String>,
    pub deleted_before: Offset,
    /// The chosen survivor and its directory, which must not be changed.
    pub source: Option<(ReplicaId, PathBuf)>,
    /// Whether the source is damaged, and only its readable records are expected.
    pub salvages: bool,
    /// The highest end offset that the controller knows of.
    pub known_end: Offset,
    /// The first term of the new Raft group.
    pub term: Term,
}

impl RecoveryDeps {
    pub fn spawn(self, root: &Supervisor) {
        let starts = AtomicU32::new(0);
        task::spawn(root, "recovery", move || {
            self.clone().run(starts.fetch_add(1, Ordering::Relaxed))
        });
    }

    async fn run(self, attempt: u32) {
        // An old catalogue would show files as unused that a later recovery needs.
        until_complete(&*self.control).await;
        let mut changes = self.control.watch();
        let mut backoff = Backoff::doubling(PAUSE_MIN, PAUSE_MAX);
        let mut completed = Recoveries::default();
        let mut settled_recovery = 0;
        loop {
            changes.mark_unchanged();
            let round = RecoveryRound::new(&self, attempt);
            let Some(round) = round.filter(|round| *round.recoveries() != completed) else {
                if changes.changed().await.is_err() {
                    return;
                }
                continue;
            };
            let step = TracedTaskStep::named("Recover");
            let outcome = round.run(&mut settled_recovery).await;
            step.end(outcome.is_ok());
            if outcome.is_ok() {
                backoff.reset();
                if !round.recoveries().is_running() {
                    completed.clone_from(round.recoveries());
                }
            }
            let pause = backoff.next_pause();
            let failure = outcome.err().filter(|_| pause >= REPORTED_PAUSE_MIN);
            if let Some(error) = &failure {
                warn!(self.logger, "a step of the recovery failed; will retry"; "error" => error);
            }
            round.report_failure(failure.as_deref()).await;
            tokio::time::sleep(pause).await;
        }
    }

    async fn store_step(&self, step: RecoveryStep) -> Result<(), String> {
        let stored = self.control.change_option(None, OptionChange::Recovery(step)).await;
        stored.map(drop).map_err(|error| error.to_string())
    }

    /// Adds transactions to the recovery's report. This is idempotent.
    async fn report_transactions(
        &self,
        transactions: Vec<BrokenTransaction>,
    ) -> Result<(), String> {
        // The report has a limit, so only the log is sure to name them all.
        for transaction in &transactions {
            warn!(self.logger, "a transaction may be incomplete after a recovery";
                "producer_id" => transaction.producer_id,
                "transactional_id" => ?transaction.transactional_id,
                "partition" => &transaction.partition);
        }
        for some in transactions.chunks(TRANSACTIONS_PER_STEP_MAX) {
            self.store_step(RecoveryStep::ReportTransactions(some.to_vec())).await?;
        }
        Ok(())
    }
}
