//! Checks that the policy's invariants hold for random sequences of events, using a model that knows only which
//! children are running.

use super::tests::{BACKOFF, WINDOW, crash, fatal, spec};
use super::*;
use proptest::prelude::{Just, ProptestConfig, prop, prop_assert_eq, prop_oneof, proptest};
use proptest::strategy::Strategy as Gen;
use std::collections::BTreeMap;

/// An event that the test applies to a supervisor with five children.
#[derive(Debug, Clone)]
enum SupervisorTestEvent {
    ChildStarted(usize),
    ChildExited(usize, u8),
    AdvanceTime(u64),
    Restart(usize),
    Quarantine(usize),
    Release(usize),
    Stop,
    Start,
}

fn event_sequences() -> impl Gen<Value = Vec<SupervisorTestEvent>> {
    let child_index = 0..5usize;
    let event = prop_oneof![
        8 => child_index.clone().prop_map(SupervisorTestEvent::ChildStarted),
        6 => (child_index.clone(), 0..4u8).prop_map(|(child, how)| SupervisorTestEvent::ChildExited(child, how)),
        6 => (0..4_000u64).prop_map(SupervisorTestEvent::AdvanceTime),
        1 => child_index.clone().prop_map(SupervisorTestEvent::Restart),
        1 => child_index.clone().prop_map(SupervisorTestEvent::Quarantine),
        2 => child_index.prop_map(SupervisorTestEvent::Release),
        1 => Just(SupervisorTestEvent::Stop),
        1 => Just(SupervisorTestEvent::Start),
    ];
    prop::collection::vec(event, 0..200)
}

/// A model of a supervisor that tracks which children are running, and checks each decision that the policy makes.
struct SupervisorModel {
    policy: RestartPolicyStateMachine,
    now: Duration,
    /// Each child's generation, whether it has started, and whether it was asked to stop.
    instances: BTreeMap<ChildId, (u64, bool, bool)>,
    newest: BTreeMap<ChildId, u64>,
    timers: Vec<Duration>,
    restart_times: Vec<Duration>,
    strategy: Strategy,
    restarts_max: u32,
    /// Each child's visible state at the last call of `take_changed`.
    seen: BTreeMap<ChildId, ReportedChildState>,
}

impl SupervisorModel {
    /// Checks that the policy reports every child whose visible state has changed since the last check.
    fn check(&mut self) {
        let changed = self.policy.take_changed();
        for child in 1..=5 {
            let view = self.policy.view(child);
            let is_reported = match &changed {
                ChildrenWithChangedState::All => true,
                ChildrenWithChangedState::Only(children) => children.contains(&child),
            };
            let before = self.seen.insert(child, view.clone());
            assert!(
                is_reported || before.as_ref() == Some(&view),
                "{child}: {before:?}, now {view:?}"
            );
        }
    }

    fn carry_out(&mut self, decisions: Vec<SupervisorDecision>) {
        for decision in decisions {
            match decision {
                SupervisorDecision::Start { child, generation } => {
                    assert!(!self.instances.contains_key(&child), "two instances of {child}");
                    let newest = self.newest.insert(child, generation);
                    assert!(
                        newest.is_none_or(|newest| generation > newest),
                        "{child} reuses a generation"
                    );
                    assert!(
                        !matches!(self.policy.view(child), ReportedChildState::Quarantined { .. }),
                        "{child} starts in quarantine"
                    );
                    if self.strategy != Strategy::OneForOne {
                        let elders = self.instances.range(..child);
                        assert!(
                            elders.clone().all(|(_, instance)| instance.1),
                            "{child} overtakes"
                        );
                        assert!(
                            self.instances.range(child..).next().is_none(),
                            "{child} is too late"
                        );
                    }
                    self.instances.insert(child, (generation, false, false));
                }
                SupervisorDecision::Stop { child } => {
                    let instance =
                        self.instances.get_mut(&child).expect("only running children are stopped");
                    assert!(!instance.2, "{child} is reported twice");
                    instance.2 = true;
                }
                SupervisorDecision::ArmTimer { until, .. } => {
                    assert!(until >= self.now);
                    self.restart_times.push(self.now);
                    self.timers.push(until);
                }
                SupervisorDecision::Done | SupervisorDecision::Escalate { .. } => {
                    assert!(self.instances.is_empty(), "a child outlives its supervisor");
                    self.restart_times.clear();
                }
                SupervisorDecision::Quarantine { .. }
                | SupervisorDecision::Up
                | SupervisorDecision::Removed { .. } => {}
            }
        }
        let recent = |at: &&Duration| self.now.saturating_sub(**at) <= WINDOW;
        let recent = self.restart_times.iter().filter(recent).count();
        assert!(recent <= self.restarts_max as usize, "{recent} restarts in one window");
    }

    fn play(&mut self, event: SupervisorTestEvent) {
        let now = self.now;
        let id = |index: usize| index as u64 + 1;
        let decisions = match event {
            SupervisorTestEvent::ChildStarted(index) => {
                let Some(instance) = self.instances.get_mut(&id(index)) else { return };
                instance.1 = true;
                self.policy.started(id(index), instance.0, now)
            }
            SupervisorTestEvent::ChildExited(index, how) => {
                let Some((generation, ..)) = self.instances.remove(&id(index)) else { return };
                let reason = match how {
                    0 => ExitReason::Normal,
                    1 => fatal(),
                    _ => crash(),
                };
                let mut all = self.policy.exited(id(index), generation, &reason, 0.3, now);
                all.extend(self.policy.exited(id(index), generation, &reason, 0.3, now));
                all
            }
            SupervisorTestEvent::AdvanceTime(millis) => {
                self.now += Duration::from_millis(millis);
                self.timers.retain(|timer| *timer > self.now);
                self.policy.wake(self.now)
            }
            SupervisorTestEvent::Restart(index) => self.policy.restart(Some(id(index)), now),
            SupervisorTestEvent::Quarantine(index) => {
                self.policy.quarantine(Some(id(index)), "test", now)
            }
            SupervisorTestEvent::Release(index) => {
                let released = self.policy.release(Some(id(index)), now);
                if released.is_some() {
                    self.restart_times.clear();
                }
                released.unwrap_or_default()
            }
            SupervisorTestEvent::Stop => self.policy.stop(now),
            SupervisorTestEvent::Start => self.policy.start(now),
        };
        self.carry_out(decisions);
        self.check();
    }

    /// Runs until the state is stable: stopping children exit, and starting children come up.
    fn run_until_stable(&mut self) {
        for _ in 0..200 {
            let ended =
                self.instances.iter().find(|(_, instance)| instance.2).map(|(&child, _)| child);
            let begun =
                self.instances.iter().find(|(_, instance)| !instance.1).map(|(&child, _)| child);
            match (ended, begun, self.timers.is_empty()) {
                (Some(child), ..) => {
                    let (generation, ..) = self.instances.remove(&child).unwrap();
                    let normal = ExitReason::Normal;
                    let decisions = self.policy.exited(child, generation, &normal, 0.3, self.now);
                    self.carry_out(decisions);
                }
                (None, Some(child), _) => {
                    self.play(SupervisorTestEvent::ChildStarted(child as usize - 1))
                }
                (None, None, false) => self.play(SupervisorTestEvent::AdvanceTime(5_000)),
                (None, None, true) => return,
            }
        }
        panic!("the state never becomes stable");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1_000, ..ProptestConfig::default() })]

    /// No sequence of events leads to two instances of a child, an out-of-order start, too many restarts, or a
    /// forgotten child. `SupervisorModel` makes these checks.
    #[test]
    fn no_sequence_of_events_breaks_an_invariant(
        moves in event_sequences(),
        strategy in prop::sample::select(
            vec![Strategy::OneForOne, Strategy::RestForOne, Strategy::OneForAll]
        ),
        exhausted in prop::sample::select(vec![Exhausted::Escalate, Exhausted::Quarantine]),
        order in prop::sample::select(vec![Order::InTurn, Order::Together]),
        restarts_max in 0..6u32,
    ) {
        let spec = SupervisorSpec { order, ..spec(strategy, exhausted, restarts_max) };
        let alone = strategy == Strategy::OneForOne && exhausted == Exhausted::Quarantine;
        let mut world = SupervisorModel {
            policy: RestartPolicyStateMachine::new(&spec),
            now: Duration::ZERO,
            instances: BTreeMap::new(),
            newest: BTreeMap::new(),
            timers: Vec::new(),
            restart_times: Vec::new(),
            strategy,
            restarts_max: if alone { restarts_max * 5 } else { restarts_max },
            seen: BTreeMap::new(),
        };
        for child in 1..=5 {
            let decisions = world.policy.add(child, Restart::Permanent, BACKOFF, 0, world.now);
            world.carry_out(decisions);
        }
        world.play(SupervisorTestEvent::Start);
        for played in moves {
            world.play(played);
        }
        world.run_until_stable();
        for child in 1..=5 {
            let runs = world.instances.contains_key(&child);
            let should = match world.policy.view(child) {
                ReportedChildState::Running => true,
                ReportedChildState::Stopped | ReportedChildState::Quarantined { .. } => false,
                other => panic!("{child} is {other:?} for ever"),
            };
            prop_assert_eq!(runs, should, "child {}", child);
        }
    }
}
