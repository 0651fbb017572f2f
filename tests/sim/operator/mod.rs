//! The actions that an operator takes while the workloads run.
//!
//! Actions that would invalidate a workload's model apply to a [`TrackedTopic`], which has a producer of its own. In a
//! seed without faults, that producer must see no error, and neither its partitions nor the controller an election.

mod actions;
mod certificates;
mod limits;
pub mod maintenance;
pub mod moves;
pub mod nodes;
pub mod tracked_topic;
pub mod wrong_disks;

pub use actions::Action;

use crate::cluster::{Cluster, status};
use crate::excuses::DELAYS;
use crate::faults::Impairment;
use crate::options::Options;
use crate::plan::{Shape, chance_for, up_to};
use crate::story;
use crate::workloads::Kind;
use duramen::testing::Chance;
use duramen_client::{Admin, ClientError};
use std::cell::Cell;
use std::time::Duration;
use tokio::time::sleep;
use tonic::Code;
use tracked_topic::TrackedTopic;

/// What the actions count. A long search fails if one of these stays at zero.
pub const COUNTERS: &[&str] = &[
    ACTIONS,
    UNNOTICED,
    moves::MOVED,
    moves::CANCELLED_MOVES,
    moves::CANCELLED_LEAVES,
    maintenance::STOPPED,
    maintenance::REFUSED,
];
/// The name by which `--without` drops all moves by hand, cancellations and maintenance.
pub const MOVES: &str = "moves";

const ACTIONS: &str = "actions of the operator";
const UNNOTICED: &str = "actions that caused no error and no election";
/// Among the seeds whose workloads allow it.
const FAULT_FREE_ONE_IN: u64 = 10;
const ACTIONS_MAX: u64 = 3;
const PAUSE_MAX: Duration = Duration::from_millis(1500);
/// A new cluster counts as balanced once no replica or leader has moved for this long.
const SETTLING_TIME: Duration = Duration::from_secs(2);
/// A workload that keeps creating topics never lets the cluster settle.
const SETTLING_ROUNDS_MAX: usize = 5;
/// How long a seed without faults watches for the effects of its last action.
const OBSERVATION_TIME: Duration = Duration::from_secs(1);
/// A request that a fault has delayed takes effect within this time after the fault.
const LATE_REQUEST_TIME: Duration = Duration::from_secs(2);
const PRODUCE_INTERVAL: Duration = Duration::from_millis(50);

/// The actions of one seed.
#[derive(Debug, Default)]
pub struct OperatorPlan {
    /// The seed has no faults, so that every error or election must be due to an action.
    pub is_fault_free: bool,
    actions: Vec<Action>,
    seed: u64,
}

impl OperatorPlan {
    pub fn draw(seed: u64, shape: &Shape, workloads: &[&'static Kind], options: &Options) -> Self {
        let chance = &mut chance_for(seed, "operator");
        let mut candidates = match &options.actions {
            Some(names) => names.split(',').map(Action::named).collect(),
            None => Action::ALL.to_vec(),
        };
        candidates.retain(|action| action.fits(shape, workloads));
        let is_idle = options.is_alone && options.actions.is_none();
        let needs_faults = !options.faults.is_empty()
            || options.aim.is_some()
            || options.lasting.is_some()
            || is_idle;
        let one_in = if options.actions.is_some() { 2 } else { FAULT_FREE_ONE_IN };
        let is_fault_free = chance.below(one_in) == 0
            && !needs_faults
            && !shape.changes_members
            && candidates.iter().any(|action| action.is_routine());
        let mut count = 1 + chance.below(ACTIONS_MAX) as usize;
        if is_fault_free {
            candidates.retain(|action| action.is_routine());
            count = ACTIONS_MAX as usize;
        } else if is_idle || options.actions.is_none() && chance.coin() {
            count = 0;
        }
        let mut actions = Vec::new();
        while actions.len() < count && !candidates.is_empty() {
            actions.push(candidates.swap_remove(chance.below(candidates.len() as u64) as usize));
        }
        actions.retain(|action| options.keeps(&action.name()));
        actions.retain(|action| options.keeps(MOVES) || !action.controls_placement());
        Self { is_fault_free, actions, seed }
    }

    /// Returns a plan for a script, in which these actions must go unnoticed.
    pub fn without_faults(actions: Vec<Action>, seed: u64) -> Self {
        Self { is_fault_free: true, actions, seed }
    }

    /// Returns the names by which `--without` drops the actions.
    pub fn parts(&self) -> Vec<String> {
        self.actions.iter().map(|action| action.name()).collect()
    }

    /// Takes all actions, and returns when the last is complete.
    pub async fn run(&self, cluster: &Cluster) {
        if self.actions.is_empty() {
            return;
        }
        let chance = &mut chance_for(self.seed, "operator's topic");
        let topic = TrackedTopic::new("operator");
        topic.create(cluster, chance).await;
        if self.is_fault_free {
            story::say("this seed has no faults");
            until_balanced(cluster).await;
        }
        tokio::select! {
            () = Box::pin(self.take_actions(cluster, &topic)) => {}
            () = Box::pin(self.produce(cluster, &topic, chance)) => {}
        }
    }

    async fn take_actions(&self, cluster: &Cluster, topic: &TrackedTopic) {
        let terms_before =
            if self.is_fault_free { Some(terms(cluster, topic).await) } else { None };
        for action in &self.actions {
            let chance = &mut chance_for(self.seed, &action.name());
            sleep(up_to(chance, PAUSE_MAX)).await;
            story::say(format!("the operator begins {action:?}"));
            cluster.beginnings.send_replace(cluster.any_node());
            cluster.wake.send_replace(());
            Box::pin(action.take(cluster, topic, chance)).await;
            story::say(format!("the operator has completed {action:?}"));
            story::count(ACTIONS, 1);
            topic.model().verify(cluster, &|| cluster.any_node()).await;
        }
        if let Some(before) = terms_before {
            sleep(OBSERVATION_TIME).await;
            let after = terms(cluster, topic).await;
            if after != before {
                let detail = format!("the terms were {before:?}, and are {after:?}");
                story::broken("a routine change causes no election", detail);
            }
            story::count(UNNOTICED, self.actions.len() as u64);
        }
    }

    /// Produces through all nodes, and never retries.
    async fn produce(&self, cluster: &Cluster, topic: &TrackedTopic, chance: &mut Chance) {
        loop {
            let result = topic.produce(cluster.any_node(), chance).await;
            if !self.is_fault_free {
                cluster.pause(chance).await;
            } else if let Err(error) = result {
                story::broken("a routine change causes no error", error);
            }
            sleep(PRODUCE_INTERVAL).await;
        }
    }
}

/// Waits for the moves that follow the joining of a new cluster's nodes, since a handover causes retriable errors.
async fn until_balanced(cluster: &Cluster) {
    let placements = async || {
        let topics = cluster.until_whole().await.topics;
        topics.into_iter().map(|topic| topic.partitions).collect::<Vec<_>>()
    };
    for _ in 0..SETTLING_ROUNDS_MAX {
        let before = placements().await;
        sleep(SETTLING_TIME).await;
        if placements().await == before {
            return;
        }
    }
}

/// Returns the term of the controller, followed by those of the topic's partitions.
async fn terms(cluster: &Cluster, topic: &TrackedTopic) -> Vec<u64> {
    let status = cluster.until_whole().await;
    let name = topic.name();
    let topic = status.topics.iter().find(|topic| topic.name == name).unwrap();
    let mut terms = vec![status.controller_term];
    terms.extend(topic.partitions.iter().map(|partition| partition.term));
    terms
}

/// Repeats an administrative call until it succeeds. Returns whether it was sent only once. Otherwise an earlier
/// attempt may still take effect, and undo a later change.
pub async fn apply_change<T>(
    cluster: &Cluster,
    what: &str,
    call: impl AsyncFn(Admin) -> Result<T, ClientError>,
) -> bool {
    let attempts = Cell::new(0);
    let counted = async |admin: Admin| {
        attempts.set(attempts.get() + 1);
        call(admin).await
    };
    cluster.administer(what, counted).await;
    attempts.get() == 1
}

/// Repeats an administrative call until it succeeds, and returns when no earlier attempt can take effect any more.
pub async fn apply_conclusively<T>(
    cluster: &Cluster,
    what: &str,
    call: impl AsyncFn(Admin) -> Result<T, ClientError>,
) -> T {
    let response = Cell::new(None);
    let keep_response = async |admin: Admin| call(admin).await.map(|it| response.set(Some(it)));
    if !apply_change(cluster, what, keep_response).await {
        let attempt = async || {
            let node = cluster.any_node();
            check_nothing_is_delayed(cluster, node).await?;
            sleep(LATE_REQUEST_TIME).await;
            check_nothing_is_delayed(cluster, node).await
        };
        cluster.retry("late requests have arrived", attempt).await;
    }
    response.take().unwrap()
}

async fn check_nothing_is_delayed(cluster: &Cluster, node: usize) -> Result<(), String> {
    let now = duramen_sim::elapsed();
    let is_delayed = DELAYS.into_iter().any(|delay| cluster.history.affected_any(delay, now..=now));
    if is_delayed || cluster.cuts.is_any_cut() {
        return Err("a fault lasts".into());
    }
    match status(node).await?.controller_leader {
        0 => Err("the controller has no leader".into()),
        _ => Ok(()),
    }
}

/// Treats a rejection that is due to the cluster's state as a response.
fn is_accepted<T>(result: Result<T, ClientError>) -> Result<bool, ClientError> {
    match result {
        Err(ClientError::Refused(refusal))
            if matches!(refusal.code, Code::FailedPrecondition | Code::NotFound) =>
        {
            story::say(format!("the request is rejected: {}", refusal.message));
            Ok(false)
        }
        result => result.map(|_| true),
    }
}

/// Treats "not found" as success, because an earlier attempt may have removed the object without a response.
pub fn unless_it_is_gone<T>(removed: Result<T, ClientError>) -> Result<(), ClientError> {
    match removed {
        Err(error) if !crate::cluster::is_not_found(&error) => Err(error),
        _ => Ok(()),
    }
}

/// The difference between a node's response and the expected state, if there is one.
type Mismatch = Option<String>;

/// Waits until a change shows. A node may lag for as long as a fault lasts, but the rule is broken if it keeps
/// responding with another state. Attempts that fail do not count.
async fn eventually(
    cluster: &Cluster,
    rule: &str,
    mut compare: impl AsyncFnMut() -> Result<Mismatch, String>,
) {
    /// With the pauses between retries, this is about a minute.
    const MISMATCHES_MAX: u32 = 35;
    let mut mismatches = 0;
    let attempt = async || {
        let Some(mismatch) = compare().await? else { return Ok(()) };
        mismatches += 1;
        if mismatches == MISMATCHES_MAX {
            story::broken(rule, &mismatch);
        }
        Err(mismatch)
    };
    cluster.retry(rule, attempt).await;
}

/// Returns whether a node's control thread hung or was paused at any time from `since` on. Meanwhile, the node cannot
/// apply changes of certificates or of the access policy.
pub fn control_thread_stood_still(cluster: &Cluster, node: usize, since: Duration) -> bool {
    let now = duramen_sim::elapsed();
    [Impairment::ControlThreadHung, Impairment::Paused]
        .into_iter()
        .any(|impairment| cluster.history.affected(node, impairment, since..=now))
}
