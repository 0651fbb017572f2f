//! The time of day on which a cluster agrees, so that one wrong clock neither expires data early nor makes new data
//! look old. Each node reports its clock to its peers, and `agreement.rs` combines the reports.

mod agreement;
#[cfg(test)]
mod tests;

pub use agreement::{ClockReport, REPORT_INTERVAL, WrongClock};

use agreement::{ClockAgreement, LocalTime, TimeSource};
use duramen_hooks::injected::{InjectedBug, is_injected};
use duramen_metadata::cluster::{Catalogue, NodeState};
use duramen_model::{Clock, NodeId, TimeTrust, Timestamp};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, Ordering};
use std::time::Duration;

/// A machine's clock is used as it is while it is this close to the cluster's time. Reports are imprecise, so following
/// them exactly would make timestamps jitter.
const TOLERANCE_MS: u64 = 5_000;
/// The value of `ClusterTime::origin_ms` on a node that has only its own clock.
const NO_ORIGIN: i64 = i64::MIN;

/// A [`Clock`] whose wall-clock time is the cluster's. Reading it takes no lock.
#[derive(Debug)]
pub struct ClusterTime {
    machine: Arc<dyn Clock>,
    agreement: Mutex<ClockAgreement>,
    /// The cluster's time at which the machine's monotonic clock was zero.
    origin_ms: AtomicI64,
    was_disputed: AtomicBool,
    /// The discriminant of the [`TimeTrust`] that was decided last.
    trust: AtomicU8,
}

impl ClusterTime {
    pub fn new(machine: Arc<dyn Clock>) -> Self {
        Self {
            machine,
            agreement: Mutex::default(),
            origin_ms: AtomicI64::new(NO_ORIGIN),
            was_disputed: AtomicBool::new(false),
            trust: AtomicU8::new(TimeTrust::Confirmed as u8),
        }
    }

    /// Returns whether the clocks that this node knows are far apart, and too few to tell which of them is right.
    pub fn is_disputed(&self) -> bool {
        // A dispute begins with an update, but can end without one, when a report becomes too old.
        self.was_disputed.load(Ordering::Acquire) && self.update(|_, _| {}).is_disputed()
    }

    /// Returns the clocks that are far from the cluster's time, or from this node's clock while that time is unknown.
    pub fn wrong_clocks(&self) -> Vec<WrongClock> {
        self.agreement.lock().wrong_clocks(self.local_time())
    }

    /// Returns what to send to a peer now.
    pub fn report(&self) -> ClockReport {
        let is_agreed = matches!(self.update(|_, _| {}), TimeSource::Agreed { .. });
        ClockReport {
            machine: self.machine.wall(),
            agreed: is_agreed.then(|| self.wall()),
            former_error_ms: self.agreement.lock().former_error_ms,
        }
    }

    /// Sets how far the machine's clock was ahead before the node restarted. Call this before the first report.
    pub fn set_former_error(&self, error_ms: i64) {
        self.agreement.lock().former_error_ms = error_ms;
    }

    /// Returns the error of the machine's clock that the node should save for its next start, unless `saved_ms` will do.
    pub fn changed_error_ms(&self, saved_ms: i64) -> Option<i64> {
        self.agreement.lock().changed_error_ms(saved_ms, self.local_time())
    }

    pub fn learn(&self, peer: NodeId, report: ClockReport) {
        if !is_injected(InjectedBug::TrustOwnClock) {
            self.update(|agreement, now| agreement.learn(peer, report, now));
        }
    }

    /// Takes the cluster's members from a catalogue. Call this before anything acts on that catalogue.
    pub fn follow(&self, catalogue: &Catalogue, me: Option<NodeId>, is_current: bool) {
        let members = catalogue.nodes.values().filter(|node| node.state != NodeState::Removed);
        let is_only_voter =
            matches!(catalogue.controller.voters[..], [voter] if Some(voter.node()) == me);
        self.update(|agreement, now| {
            // A restarted node's catalogue may lack the latest voters.
            agreement.is_only_voter = is_current && is_only_voter;
            if is_current {
                agreement.keep_time_of_single_node(now);
            }
            agreement.members = members.count();
        });
    }

    fn local_time(&self) -> LocalTime {
        LocalTime { monotonic: self.machine.monotonic(), wall: self.machine.wall() }
    }

    fn update(&self, change: impl FnOnce(&mut ClockAgreement, LocalTime)) -> TimeSource {
        let mut agreement = self.agreement.lock();
        let now = self.local_time();
        change(&mut agreement, now);
        let source = agreement.decide(now);
        let origin_ms = match source {
            TimeSource::Machine | TimeSource::OnlyVoter => NO_ORIGIN,
            TimeSource::Agreed { origin_ms } | TimeSource::Unconfirmed { origin_ms, .. } => {
                origin_ms
            }
        };
        self.was_disputed.store(source.is_disputed(), Ordering::Release);
        self.origin_ms.store(origin_ms, Ordering::Release);
        self.trust.store(source.trust() as u8, Ordering::Release);
        source
    }
}

impl Clock for ClusterTime {
    fn monotonic(&self) -> Duration {
        self.machine.monotonic()
    }

    fn wall(&self) -> Timestamp {
        let origin_ms = self.origin_ms.load(Ordering::Acquire);
        if origin_ms == NO_ORIGIN {
            return self.machine.wall();
        }
        let now = self.local_time();
        let cluster = now.time_since(origin_ms);
        if now.wall.0.abs_diff(cluster.0) <= TOLERANCE_MS { now.wall } else { cluster }
    }

    fn trust(&self) -> TimeTrust {
        TimeTrust::ALL[usize::from(self.trust.load(Ordering::Acquire))]
    }

    fn is_confirmed(&self) -> bool {
        self.update(|_, _| {}).trust() == TimeTrust::Confirmed
    }
}
