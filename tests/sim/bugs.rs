//! Says which test finds each injected bug, and runs these tests with their bugs for `--bugs`.

use crate::faults::FaultKind;
use crate::options::Options;
use crate::{regressions, runner};
use duramen_hooks::injected::InjectedBug::{self, *};
use std::ops::RangeInclusive;
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// The seeds that the swarm tries unless `--seeds` names others.
const SWARM_SEEDS: RangeInclusive<u64> = 1..=200;

/// A test that fails with a bug, and passes without it.
#[derive(Debug, Clone, Copy)]
enum Test {
    /// A script of `regressions/`.
    Script(&'static str),
    /// These workloads alone, under these kinds of fault.
    Swarm(&'static str, &'static [FaultKind]),
    /// The swarm with these command-line options.
    SwarmWith(&'static str),
}

use Test::{Script, Swarm, SwarmWith};

/// For bugs that a workload provokes by itself. These faults hardly interrupt it.
const MILD: &[FaultKind] = &[FaultKind::SlowDisk];
const FAILOVERS: &[FaultKind] = &[FaultKind::Kill, FaultKind::Isolation, FaultKind::Pause];

const TESTS: &[(InjectedBug, Test)] = &[
    (PromoteSilentLearners, Script("new-topic-beside-a-wrong-address")),
    (TargetsNotConfirmed, Script("removed-replica-at-a-leader-that-is-behind")),
    (ClusterBeforeController, Script("power-cut-of-a-joining-node")),
    (ClusterBeforeMembers, Script("power-cut-of-a-joining-node")),
    (DirectoryNotSynced, Script("power-cut-of-a-joining-node")),
    (JournalNotSynced, Script("power-cut-of-busy-partitions")),
    (FollowerNotSynced, Script("power-cut-that-only-followers-survive")),
    (VoteNotSynced, Script("power-cut-that-only-followers-survive")),
    (LeaderNotConfirmed, Script("read-at-a-deposed-leader")),
    (QuietWithoutMajority, Script("idle-leader-loses-its-followers")),
    (SettleUnknownShards, Script("job-settled-at-a-node-that-is-behind")),
    (CatalogueNotConfirmed, Script("deleted-table-at-a-node-that-is-behind")),
    (DropIntactReplicas, Script("shrink-with-a-damaged-replica")),
    (ReportUnsavedMembers, Script("crash-after-a-shrink-to-one-voter")),
    (VotersIgnoreZones, Script("fourth-node-in-three-zones")),
    (LeadWithoutController, Script("broken-link-to-the-controller")),
    (TrustOwnClock, Script("node-with-a-wrong-date")),
    (ShareOneConnection, Script("bulk-load-fills-the-links")),
    (ReuseLostOffsets, Script("recovery-after-a-lost-tail")),
    (ForgetRecentProducers, Swarm("churn", MILD)),
    (AdmitAllProducers, Swarm("churn", MILD)),
    (AdmitAllGroups, Swarm("churn", MILD)),
    (PositionsByName, Swarm("topics", MILD)),
    (ForgetOffsetsOfDeleted, Swarm("undeletes", MILD)),
    (ShareCompactedFiles, Swarm("compaction,backups", MILD)),
    (StoreLateBatches, Swarm("transactions", MILD)),
    (StoreLateMarkers, Swarm("transactions", MILD)),
    (AcceptLateEnds, Swarm("transactions", MILD)),
    (IgnoreEpochs, Swarm("transactions", MILD)),
    (IgnoreRequireStable, Swarm("transactions", MILD)),
    (ForgetTransactions, Swarm("transactions", FAILOVERS)),
    (CutWithoutPause, Swarm("transactions,backups", MILD)),
    (CutTopicsFirst, Swarm("groups,backups", &[FaultKind::SlowLinks])),
    (ReuseSchemaIds, Swarm("schemas,backups", MILD)),
    (IgnoreSchemaConflicts, Swarm("schemas", MILD)),
    (AckBeforeCommit, Swarm("shares", FAILOVERS)),
    (LockBeforeLoad, Swarm("shares", MILD)),
    (IgnoreProposalsInFlight, Swarm("keys", MILD)),
    (ShowRestoringTopics, Swarm("restores", MILD)),
    (CatalogueNotConfirmed, SwarmWith("--workload keys --alone")),
    (IgnoreStalledDisk, SwarmWith("--workload topics --alone")),
    (NoDiskReserve, SwarmWith("--workload topics --alone --lasting FullCluster")),
    (ThreeInternalReplicas, SwarmWith("--workload topics --alone --nodes 5")),
    (RestartOnSettingsChange, SwarmWith("--actions ChangeSettings")),
    (FollowerAppliesLimits, SwarmWith("--workload topics --alone --without lasting,drill")),
    (RememberFourBatches, Swarm("pipelines", MILD)),
    (MoveOutdatedRecords, SwarmWith("--workload queue --alone --without lasting")),
    (TrustOwnClock, Swarm("queue", MILD)),
    (AckForeignLock, Swarm("shares", MILD)),
    (RecoveredTailNotSynced, Swarm("records", &[FaultKind::KillThenPowerCut])),
    (ConfirmByEarlierRound, SwarmWith("--workload keys --alone")),
    (DropIntactReplicas, SwarmWith("--workload topics --alone --drill ShrinkDamagedTopic")),
    (ReportUnsavedMembers, SwarmWith("--workload topics --alone --drill CrashAfterShrink")),
    (ShareOneConnection, SwarmWith("--workload topics --alone --without lasting,drill")),
    (ReuseLostOffsets, SwarmWith("--recovery")),
    (TrustOwnDisk, SwarmWith("--workload members --alone --nodes 3")),
    (VotersIgnoreZones, SwarmWith("--workload topics --alone --nodes 4")),
    (
        LeadWithoutController,
        SwarmWith("--workload topics --alone --nodes 4 --lasting ControllerLink"),
    ),
];

/// Checks that every injected bug has a test.
pub fn assert_all_have_tests() {
    for bug in InjectedBug::ALL {
        let has_test = TESTS.iter().any(|(listed, _)| listed == bug);
        assert!(has_test, "no test finds {}: add a row to tests/sim/bugs.rs", bug.name());
    }
}

/// Searches for the bugs whose names contain one of the comma-separated parts of the filter. Returns whether all of
/// them were found.
pub fn find_named(options: &Options) -> bool {
    let is_named = |bug: InjectedBug| options.filter.split(',').any(|it| bug.name().contains(it));
    let rows = TESTS.iter().filter(|(bug, _)| is_named(*bug));
    let searches: Vec<_> = rows.map(|(bug, test)| Search::new(*bug, *test, options)).collect();
    if searches.is_empty() {
        let names: Vec<_> = InjectedBug::ALL.iter().map(|bug| bug.name()).collect();
        println!("no bug matches \"{}\"; the bugs are {names:?}", options.filter);
        return false;
    }
    run_all(searches, options)
}

/// The progress of the search for one bug.
struct Search {
    bug: InjectedBug,
    /// The options of its test, with the bug.
    options: Options,
    untried_seeds: RangeInclusive<u64>,
    started_runs: u32,
    active_runs: u32,
    /// The sum over the runs that have ended.
    time: Duration,
    is_found: bool,
    /// A seed has also failed without the bug.
    has_other_failure: bool,
}

enum Outcome {
    Passed,
    /// The seed breaks this rule only with the bug.
    Found(String),
    /// The seed breaks this rule without the bug.
    OtherFailure(String),
}

impl Search {
    fn new(bug: InjectedBug, test: Test, common: &Options) -> Self {
        let mut options = Options { bug: Some(bug), ..common.clone() };
        let untried_seeds = match test {
            Script(name) => {
                options.regression = Some(name.into());
                regressions::find(name).expect("bugs.rs names an existing script").seeds.clone()
            }
            Swarm(workloads, faults) => {
                options.workload = Some(workloads.into());
                options.is_alone = true;
                options.faults = faults.to_vec();
                common.seeds.clone().unwrap_or(SWARM_SEEDS)
            }
            SwarmWith(arguments) => {
                let parsed = Options::parse(arguments.split(' ').map(String::from));
                options = Options { bug: Some(bug), ..parsed.expect("bugs.rs has valid options") };
                common.seeds.clone().unwrap_or(SWARM_SEEDS)
            }
        };
        Self {
            bug,
            options,
            untried_seeds,
            started_runs: 0,
            active_runs: 0,
            time: Duration::ZERO,
            is_found: false,
            has_other_failure: false,
        }
    }

    fn record(&mut self, seed: u64, outcome: Outcome, time: Duration) {
        self.active_runs -= 1;
        self.time += time;
        let name = self.bug.name();
        match outcome {
            Outcome::Found(failure) if !self.is_found => {
                self.is_found = true;
                println!("{name} is found by seed {seed}, after {:.1?}: {failure:.200}", self.time);
                println!("  {}", runner::command(seed, &self.options));
            }
            Outcome::OtherFailure(failure) => {
                self.has_other_failure = true;
                println!("seed {seed} also fails without {name}: {failure:.600}");
                let without_bug = Options { bug: None, ..self.options.clone() };
                println!("  {}", runner::command(seed, &without_bug));
            }
            Outcome::Passed | Outcome::Found(_) => {}
        }
    }
}

/// Returns whether each bug was found, and nothing else has failed.
fn run_all(searches: Vec<Search>, options: &Options) -> bool {
    let searches = Mutex::new(searches);
    runner::on_all_jobs(options, |job| {
        while let Some((index, seed)) = next_run(&searches) {
            let options = searches.lock().unwrap()[index].options.clone();
            let start = Instant::now();
            let outcome = try_seed(seed, Options { job: Some(job), ..options });
            searches.lock().unwrap()[index].record(seed, outcome, start.elapsed());
        }
    });
    let searches = searches.into_inner().unwrap();
    for missed in searches.iter().filter(|search| !search.is_found) {
        let Search { bug, started_runs, time, .. } = missed;
        println!("{} is MISSED by {started_runs} seeds, after {time:.1?}", bug.name());
    }
    let found = searches.iter().filter(|search| search.is_found).count();
    println!("{found} of {} injected bugs were found", searches.len());
    searches.iter().all(|search| search.is_found && !search.has_other_failure)
}

/// Returns the index of a search, and the seed to try. The searches take turns, so a rare bug delays no other. Two jobs
/// share a search only if no other is left, because the first finding makes the second run useless.
fn next_run(searches: &Mutex<Vec<Search>>) -> Option<(usize, u64)> {
    let mut searches = searches.lock().unwrap();
    let (index, search) = searches
        .iter_mut()
        .enumerate()
        .filter(|(_, search)| !search.is_found && !search.untried_seeds.is_empty())
        .min_by_key(|(_, search)| (search.active_runs, search.started_runs))?;
    search.started_runs += 1;
    search.active_runs += 1;
    Some((index, search.untried_seeds.next()?))
}

fn try_seed(seed: u64, options: Options) -> Outcome {
    let Some(failure) = runner::failure_of(seed, &options) else { return Outcome::Passed };
    match runner::failure_of(seed, &Options { bug: None, ..options }) {
        None => Outcome::Found(failure),
        Some(other) => Outcome::OtherFailure(other),
    }
}
