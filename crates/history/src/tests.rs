//! Tests the state machine that manages a replica's old records, under seeded random schedules. Its tasks complete in
//! any order and with any outcome, interleaved with snapshots, backups, restarts and object store failures.

use super::tiering::{ObjectStoreRequest, ObjectStoreResponse};
use super::*;
use crate::objects::{PartitionObjectListing, TieredObject, TieredRetentionLimits};
use duramen_log::LogError;
use duramen_log::compact::{CompactionBacklogSizes, Verdict, Wait};
use duramen_model::{Chance, GroupId, NodeId, Offset, Term, Timestamp};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

/// The number of records in each simulated log segment and in each tiered object.
const SEGMENT: u64 = 10;

struct FakeLocalLogOffsets {
    start: Offset,
    closed_end: Offset,
}

impl LocalLogOffsetsAndSize for FakeLocalLogOffsets {
    fn start(&self) -> Offset {
        self.start
    }

    fn closed_end(&self) -> Offset {
        self.closed_end
    }

    fn bytes_from(&self, from: Offset) -> u64 {
        self.closed_end.0.saturating_sub(from.0)
    }
}

/// The simulated tasks that the state machine's commands have started, and that have not completed yet.
#[derive(Default)]
struct PendingHistoryTasks {
    housekeeping: Option<LogHousekeepingPlan>,
    pass: bool,
    copy: Option<Arc<ColdFileCopySource>>,
    turns: Vec<bool>,
    request: Option<ObjectStoreRequest>,
}

struct RetentionAndTieringSimulation {
    history: HistoryStateMachine,
    running: PendingHistoryTasks,
    disk: FakeLocalLogOffsets,
    store: PartitionObjectListing,
    is_held: bool,
    has_cluster_time: bool,
    leads: bool,
    requests: u64,
    has_faults: bool,
    now: Duration,
    began: Instant,
    chance: Chance,
    counts: BTreeMap<&'static str, u32>,
}

impl RetentionAndTieringSimulation {
    fn new(seed: u64, is_tiered: bool) -> Self {
        let retention = TieredRetentionLimits { age_max: None, bytes_max: Some(5 * SEGMENT) };
        let policy = TopicCompactionPolicy {
            is_compaction_enabled: !is_tiered,
            ..TopicCompactionPolicy::default()
        };
        let mut world = Self {
            history: HistoryStateMachine::new(
                policy,
                is_tiered.then(|| ReplicaTieringState::new(retention, true)),
            ),
            running: PendingHistoryTasks::default(),
            disk: FakeLocalLogOffsets { start: Offset(0), closed_end: Offset(0) },
            store: PartitionObjectListing::default(),
            is_held: false,
            has_cluster_time: true,
            leads: true,
            requests: 0,
            has_faults: true,
            now: Duration::ZERO,
            began: some_instant(),
            chance: Chance::new(seed),
            counts: BTreeMap::new(),
        };
        world.tell(Event::Opened { floor: Some(Offset(0)) });
        world
    }

    fn decide<T>(
        &mut self,
        decide: impl FnOnce(&mut HistoryStateMachine, &HistoryInputs<'_>) -> T,
    ) -> T {
        let facts = HistoryInputs {
            now: self.now,
            wall: Timestamp(0),
            instant: self.began + self.now,
            is_held_by_backup: self.is_held,
            image: &duramen_api::image::ImageChannel::default(),
            is_current: true,
            has_cluster_time: self.has_cluster_time,
            compaction_requests: self.requests,
            wants_purge: false,
            cold: &ColdList::default(),
            local: Some(&self.disk),
            stable: self.disk.closed_end,
            compactable: Offset(u64::MAX),
            deleted_before: Offset(0),
            leader_term: self.leads.then_some(Term(1)),
        };
        decide(&mut self.history, &facts)
    }

    fn tell(&mut self, event: Event) {
        *self.counts.entry(event.name()).or_default() += 1;
        for command in self.decide(|history, facts| history.step(event, facts)) {
            let running = &mut self.running;
            match command {
                HistoryCommand::Compact { .. } => {
                    assert!(!running.pass && running.copy.is_none() && !self.is_held);
                    running.pass = true;
                }
                HistoryCommand::Copy(source) => {
                    assert!(running.copy.replace(source).is_none() && !running.pass);
                }
                HistoryCommand::AcquireStorePermit { may_upload } => {
                    assert!(!running.turns.contains(&may_upload));
                    running.turns.push(may_upload);
                }
                HistoryCommand::Store(request) => {
                    let removes = matches!(
                        request,
                        ObjectStoreRequest::StartAt(_) | ObjectStoreRequest::Delete(_)
                    );
                    assert!(!(removes && self.is_held), "{request:?} during a backup");
                    let writes = removes || matches!(request, ObjectStoreRequest::Upload(_));
                    assert!(self.leads || !writes, "{request:?} by a follower");
                    assert!(running.request.replace(request).is_none(), "one request at a time");
                }
                _ => {}
            }
        }
    }

    fn fault(&mut self, one_in: u64) -> bool {
        self.has_faults && self.chance.below(one_in) == 0
    }

    fn trouble() -> CompactionFailure {
        CompactionFailure::from_log_error("the work", &LogError::FileMissing { file: "x".into() })
    }

    fn change_settings(&mut self, has_passes: bool) {
        let policy = TopicCompactionPolicy {
            is_compaction_enabled: has_passes,
            ..TopicCompactionPolicy::default()
        };
        let retention = TieredRetentionLimits { age_max: None, bytes_max: Some(5 * SEGMENT) };
        let tier = self.history.tier().map(|_| TopicTieringSettings { retention, has_store: true });
        self.tell(Event::SettingsChanged { policy, tier, has_new_rules: true });
        assert!(!self.history.may_list(), "a pass goes on with the old rules");
    }

    /// Applies a random external event.
    fn disturb(&mut self) {
        match self.chance.below(40) {
            0 => self.is_held = self.chance.below(3) == 0,
            1 => self.leads = self.chance.below(3) > 0,
            2 => self.requests += u64::from(self.history.policy.is_compaction_enabled),
            3 if self.fault(4) => {
                let mut list = ColdList::default();
                list.end = Offset(1 + self.chance.below(2));
                let source =
                    ColdFileCopySource { node: NodeId(2), group: GroupId::CONTROLLER, list };
                self.tell(Event::Offered(Arc::new(source)));
            }
            4 if self.fault(2) => self.tell(Event::Resetting),
            5 if self.fault(10) => {
                self.history = self.history.restarted();
                self.running = PendingHistoryTasks::default();
                self.tell(Event::Opened { floor: None });
            }
            6..=8 => self.disk.closed_end.0 += SEGMENT,
            9 if self.fault(3) => {
                let has_passes = self.history.tier.is_none() && self.chance.below(4) > 0;
                self.change_settings(has_passes);
            }
            _ => {}
        }
    }

    /// Advances the clock, and starts or completes one randomly chosen piece of work.
    fn step(&mut self) {
        self.now += Duration::from_millis(self.chance.below(1_000));
        let event = match self.chance.below(6) {
            0 => self.housekeep(),
            1 => std::mem::take(&mut self.running.pass)
                .then(|| Event::PassEnded(self.pass_outcome())),
            2 => self.running.copy.take().map(|source| {
                if self.fault(3) {
                    Event::CopyEnded(ColdFileCopyOutcome::Failed(Self::trouble()))
                } else {
                    Event::CopyEnded(ColdFileCopyOutcome::Copied(source))
                }
            }),
            3 => self.running.turns.pop().map(|may_upload| Event::StoreTurn { may_upload }),
            4 => self.running.request.take().map(|request| Event::Store(self.answer(request))),
            _ => Some(Event::Look),
        };
        event.into_iter().for_each(|event| self.tell(event));
    }

    fn pass_outcome(&mut self) -> CompactionRunOutcome {
        if !self.history.may_list() {
            return CompactionRunOutcome::Abandoned { has_changed: false };
        }
        if !self.fault(5) {
            return CompactionRunOutcome::Finished { took: Duration::ZERO, has_changed: true };
        }
        match self.chance.below(3) {
            0 => CompactionRunOutcome::Failed(Self::trouble()),
            1 => CompactionRunOutcome::Rejected(Self::trouble()),
            _ => CompactionRunOutcome::Dropped,
        }
    }

    fn housekeep(&mut self) -> Option<Event> {
        let Some(plan) = self.running.housekeeping.take() else {
            let followers = FollowerProgressTracker::default();
            let (plan, _) =
                self.decide(|history, facts| history.plan_housekeeping(&followers, facts));
            assert_eq!(plan.removal.is_none(), self.is_held);
            assert!(plan.removal.is_none_or(|it| it.is_compacting == self.running.pass));
            let is_copying = self.running.copy.is_some();
            assert!(
                !is_copying || !plan.discards_copies && plan.removal.is_none_or(|it| it.keeps_list)
            );
            self.running.housekeeping = Some(plan);
            return None;
        };
        let end = self.disk.closed_end;
        let granted = plan.removal.and_then(|it| it.uploaded_before);
        if let Some(granted) = granted {
            assert!(granted <= self.store.contiguous_end(self.store.start()), "records are lost");
            self.disk.start = self.disk.start.max(granted);
        }
        let verdict = if self.fault(2) { Verdict::Due } else { Verdict::Wait(Wait::NothingNew) };
        let backlog = CompactionBacklogSizes::default();
        let follower = None;
        let measured = MeasuredCompactionBacklog {
            backlog,
            verdict,
            stable: end,
            committed: end,
            log_end: end,
            follower,
        };
        Some(Event::Housekept(LogHousekeepingOutcome {
            is_held_by_backup: plan.removal.is_none(),
            retention_target: granted.map(|_| end),
            closed_at: plan.closes_segment.then_some(end),
            measurement: plan.measure.map(|_| Box::new(measured)),
            ..LogHousekeepingOutcome::default()
        }))
    }

    fn answer(&mut self, request: ObjectStoreRequest) -> ObjectStoreResponse {
        if self.fault(10) {
            return ObjectStoreResponse::Unanswered;
        }
        let (store, answer) = match request {
            ObjectStoreRequest::Check => (self.store.clone(), ObjectStoreResponse::Checked),
            ObjectStoreRequest::Confirm => {
                (self.store.clone(), ObjectStoreResponse::Confirmed(!self.fault(3)))
            }
            ObjectStoreRequest::List { .. } => {
                (self.store.clone(), ObjectStoreResponse::Listed(Box::new(self.store.clone())))
            }
            ObjectStoreRequest::StartAt(at) => {
                (self.store.starting_at(at), ObjectStoreResponse::Started(at))
            }
            ObjectStoreRequest::Delete(names) => {
                (self.store.without(&names), ObjectStoreResponse::Deleted(names))
            }
            ObjectStoreRequest::Upload(offsets) => {
                let base = offsets.start.0;
                let name = format!("{base:020}-{:020}-7-0123abcd.cold", base + SEGMENT);
                let object = TieredObject::parse(&name, SEGMENT).unwrap();
                (self.store.with(object), ObjectStoreResponse::Uploaded(object))
            }
        };
        // Simulate that a request may take effect even though it reports a failure.
        let has_failed = self.fault(8);
        if !has_failed || self.chance.coin() {
            self.store = store;
        }
        if has_failed { ObjectStoreResponse::Failed("no".into()) } else { answer }
    }

    /// Runs the simulation with faults, and then without faults until `is_done` holds.
    fn run(&mut self, is_done: impl Fn(&Self) -> bool) -> bool {
        for _ in 0..1_500 {
            self.disturb();
            self.step();
        }
        self.has_faults = false;
        self.is_held = false;
        self.leads = true;
        (0..20_000).any(|_| {
            self.step();
            is_done(self)
        })
    }
}

#[allow(clippy::disallowed_methods, reason = "only differences to it are used")]
fn some_instant() -> Instant {
    Instant::now()
}

fn search(
    is_tiered: bool,
    seen: &[&str],
    is_done: impl Fn(&RetentionAndTieringSimulation) -> bool,
) {
    let mut counts = BTreeMap::<_, u32>::new();
    for seed in 0..100 {
        let mut world = RetentionAndTieringSimulation::new(seed, is_tiered);
        assert!(world.run(&is_done), "seed {seed}: {:#?}", world.history);
        world.counts.into_iter().for_each(|(name, n)| *counts.entry(name).or_default() += n);
    }
    assert!(seen.iter().all(|name| counts.get(name) > Some(&100)), "{counts:?}");
}

#[test]
fn passes_and_copies_never_meet_and_every_request_ends() {
    search(false, &["PassEnded", "CopyEnded", "Resetting"], |world| {
        !world.history.is_requested(world.requests) && !world.history.is_busy()
    });
}

#[test]
fn local_records_go_only_when_stored_and_the_store_ends_within_its_limit() {
    search(true, &["Uploaded", "ObjectsDeleted", "StoreFailed"], |world| {
        let RetentionAndTieringSimulation { store, disk, .. } = world;
        let is_tidy = store.bytes() <= 5 * SEGMENT && store.obsolete_names(1).is_empty();
        is_tidy && store.end() == disk.closed_end && disk.start == disk.closed_end
    });
}

#[test]
fn nothing_expires_or_is_compacted_without_the_clusters_time() {
    let mut world = RetentionAndTieringSimulation::new(1, false);
    for is_current in [false, true] {
        world.has_cluster_time = is_current;
        let followers = FollowerProgressTracker::default();
        let (plan, _) = world.decide(|history, facts| history.plan_housekeeping(&followers, facts));
        assert_eq!(plan.removal.unwrap().has_cluster_time, is_current);
        assert_eq!(plan.measure.is_some(), is_current);
        assert_eq!(world.history.awaits_time(), !is_current);
    }
}

#[test]
fn no_object_is_deleted_until_the_controller_confirms_the_settings() {
    let mut world = RetentionAndTieringSimulation::new(1, true);
    world.has_faults = false;
    world.disk.closed_end = Offset(10 * SEGMENT);
    for _ in 0..5_000 {
        if world.running.request.take_if(|it| matches!(it, ObjectStoreRequest::Confirm)).is_some() {
            world.tell(Event::Store(ObjectStoreResponse::Confirmed(false)));
        }
        world.step();
    }
    assert!(world.counts["SettingsConfirmed"] > 0);
    assert_eq!((world.store.start(), world.store.bytes()), (Offset(0), 10 * SEGMENT));
}

#[test]
fn a_confirmation_does_not_count_for_settings_that_came_meanwhile() {
    let mut world = RetentionAndTieringSimulation::new(1, true);
    world.has_faults = false;
    world.disk.closed_end = Offset(10 * SEGMENT);
    for _ in 0..5_000 {
        if world.running.request.take_if(|it| matches!(it, ObjectStoreRequest::Confirm)).is_some() {
            world.change_settings(false);
            world.tell(Event::Store(ObjectStoreResponse::Confirmed(true)));
        }
        world.step();
    }
    assert!(world.counts["SettingsConfirmed"] > 0);
    assert_eq!(world.store.start(), Offset(0));
}

#[test]
fn each_removal_needs_an_approval_of_its_own() {
    let mut state = ApprovalState::default();
    let due = Some(Offset(10));
    assert_eq!((state.begin_run(), state.end_run(due)), (None, due));
    assert_eq!((state.begin_run(), state.end_run(due)), (None, None), "one request at a time");
    for (is_confirmed, next_request) in [(false, due), (true, None)] {
        let approval = RemovalApproval { before: Offset(10), is_confirmed };
        state = ApprovalState::Received(approval);
        assert_eq!((state.begin_run(), state.end_run(due)), (Some(approval), next_request));
        assert_eq!(state.begin_run(), None);
    }
}
