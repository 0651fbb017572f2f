//! Pure logic that derives the cluster's time from the nodes' clocks.
//!
//! A clock is represented by its *origin*, the time that it showed when this node's monotonic clock was zero. An origin
//! changes only when its clock is set. A node that has once learned the cluster's time therefore keeps it, even if it is
//! cut off or its own clock jumps.

use duramen_hooks::injected::{InjectedBug, is_injected};
use duramen_model::{NodeId, TimeTrust, Timestamp};
use std::collections::BTreeMap;
use std::time::Duration;

/// The interval at which a node reports its clock to each peer.
pub const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// A peer's clock no longer counts once its last report is this old.
const REPORT_AGE_MAX: Duration = Duration::from_secs(35);
/// A report that is behind its predecessor by more than this may have been delayed.
const DELAY_MS_MIN: i64 = 1_000;
/// A peer's clock counts as set back only when its reports have been behind for this long. Delayed reports arrive in a
/// burst, for example when a paused process resumes.
const SET_BACK_AFTER: Duration = Duration::from_secs(5);
/// A clock that is further than this from the cluster's time is reported to operators.
const WRONG_MS_MIN: u64 = 30_000;
/// If clocks differ by no more than this, the earlier time is taken although no majority has exactly that time.
const DISPUTE_MS_MIN: u64 = 300_000;

/// What a node tells a peer about its time.
#[derive(Debug, Clone, Copy)]
pub struct ClockReport {
    /// The time of the node's own machine.
    pub machine: Timestamp,
    /// The cluster's time, if the node knows it.
    pub agreed: Option<Timestamp>,
    /// How far `machine` was ahead of the cluster's time before the node restarted.
    pub former_error_ms: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WrongClock {
    /// The peer that has this clock, or `None` for this node.
    pub peer: Option<NodeId>,
    /// Negative if the clock is behind.
    pub ahead_ms: i64,
    /// Whether the clock was compared with the cluster's time, rather than with this node's clock.
    pub is_outvoted: bool,
}

/// A reading of this machine's clocks.
#[derive(Debug, Clone, Copy)]
pub(super) struct LocalTime {
    pub monotonic: Duration,
    pub wall: Timestamp,
}

/// Where a node takes the time from.
#[derive(Debug, Clone, Copy)]
pub(super) enum TimeSource {
    /// The node is alone, or its cluster may have nodes that report no clock.
    Machine,
    /// The controller's only voter knows no clock but its own. That clock judges tokens, but expires no data.
    OnlyVoter,
    Agreed {
        origin_ms: i64,
    },
    /// The latest clock that the node knows. Records with its timestamps cannot expire early.
    Unconfirmed {
        origin_ms: i64,
        is_disputed: bool,
        /// Whether the node knows no clock but its own, although it needs a peer to have a quorum.
        is_unchecked: bool,
    },
}

#[derive(Debug, Default)]
pub(super) struct ClockAgreement {
    pub members: usize,
    peers: BTreeMap<NodeId, PeerClock>,
    agreed_origin_ms: Option<i64>,
    /// This node's [`ClockReport::former_error_ms`].
    pub former_error_ms: i64,
    /// Whether this node is the controller's only voter, which can serve without ever hearing from a peer.
    pub is_only_voter: bool,
}

#[derive(Debug)]
struct PeerClock {
    origin_ms: i64,
    agreed_origin_ms: Option<i64>,
    former_error_ms: i64,
    reported_at: Duration,
    /// The arrival of the first of the consecutive reports that were behind `origin_ms`.
    behind_since: Option<Duration>,
}

impl LocalTime {
    /// Returns the current time of the clock with this origin.
    pub fn time_since(self, origin_ms: i64) -> Timestamp {
        Timestamp(origin_ms.saturating_add(self.monotonic.as_millis() as i64))
    }

    fn origin_of(self, time: Timestamp) -> i64 {
        time.0.saturating_sub(self.monotonic.as_millis() as i64)
    }
}

impl TimeSource {
    pub fn is_disputed(self) -> bool {
        matches!(self, Self::Unconfirmed { is_disputed: true, .. })
    }

    pub fn trust(self) -> TimeTrust {
        match self {
            Self::Machine | Self::Agreed { .. } => TimeTrust::Confirmed,
            Self::OnlyVoter => TimeTrust::OwnQuorum,
            Self::Unconfirmed { is_unchecked: false, .. } => TimeTrust::Unconfirmed,
            Self::Unconfirmed { is_unchecked: true, .. } => TimeTrust::Unchecked,
        }
    }
}

impl ClockAgreement {
    /// Takes the clock of a cluster's only node as the agreed time, so that a second node cannot dispute it.
    pub fn keep_time_of_single_node(&mut self, now: LocalTime) {
        if self.members == 1 {
            self.agreed_origin_ms = Some(now.origin_of(now.wall));
        }
    }

    pub fn learn(&mut self, peer: NodeId, report: ClockReport, now: LocalTime) {
        let origin_ms = now.origin_of(report.machine);
        if let Some(known) = self.peers.get_mut(&peer)
            && known.origin_ms.saturating_sub(origin_ms) > DELAY_MS_MIN
        {
            let behind_since = *known.behind_since.get_or_insert(now.monotonic);
            if now.monotonic.saturating_sub(behind_since) < SET_BACK_AFTER {
                return;
            }
        }
        let clock = PeerClock {
            origin_ms,
            agreed_origin_ms: report.agreed.map(|time| now.origin_of(time)),
            former_error_ms: report.former_error_ms,
            reported_at: now.monotonic,
            behind_since: None,
        };
        self.peers.insert(peer, clock);
    }

    pub fn decide(&mut self, now: LocalTime) -> TimeSource {
        let mut origins: Vec<i64> = self.clocks(now).map(|(_, origin_ms)| origin_ms).collect();
        origins.sort_unstable();
        // A stale catalogue may lack members that have reported already.
        let members = self.members.max(origins.len());
        if members == 1 {
            self.agreed_origin_ms = None;
            return TimeSource::Machine;
        }
        self.agreed_origin_ms = self.agree(&origins, members, now);
        let latest = origins[origins.len() - 1];
        match self.agreed_origin_ms {
            _ if is_injected(InjectedBug::TrustOwnClock) => TimeSource::Machine,
            Some(origin_ms) => TimeSource::Agreed { origin_ms },
            None if origins.len() == 1 && self.is_only_voter => TimeSource::OnlyVoter,
            None => TimeSource::Unconfirmed {
                origin_ms: latest,
                is_disputed: latest.abs_diff(origins[0]) > DISPUTE_MS_MIN,
                is_unchecked: origins.len() == 1,
            },
        }
    }

    /// Returns the origin of the cluster's time, given the sorted origins of the known clocks. A time that was agreed
    /// before changes only as far as a majority contradicts it.
    fn agree(&self, origins: &[i64], members: usize, now: LocalTime) -> Option<i64> {
        let majority = duramen_model::majority(members);
        let of_peers = self.recent_peers(now).filter_map(|(_, clock)| clock.agreed_origin_ms);
        let known = self.agreed_origin_ms.or_else(|| of_peers.min());
        if origins.len() < majority {
            return known;
        }
        let time = known
            .or_else(|| first_agreement(origins, members))
            .or_else(|| first_agreement(&self.corrected_origins(now), members))?;
        let (earliest, latest) = bounds(origins, majority);
        Some(time.clamp(earliest, latest))
    }

    /// Returns the sorted origins that the known clocks would have without the errors that they had before a restart.
    fn corrected_origins(&self, now: LocalTime) -> Vec<i64> {
        let peers =
            self.recent_peers(now).map(|(_, clock)| (clock.origin_ms, clock.former_error_ms));
        let clocks = peers.chain([(now.origin_of(now.wall), self.former_error_ms)]);
        let mut origins: Vec<i64> =
            clocks.map(|(origin_ms, error_ms)| origin_ms.saturating_sub(error_ms)).collect();
        origins.sort_unstable();
        origins
    }

    /// Returns how far this node's clock is ahead of the cluster's time, if that differs much from `saved_ms`.
    pub fn changed_error_ms(&self, saved_ms: i64, now: LocalTime) -> Option<i64> {
        let error_ms = now.origin_of(now.wall).saturating_sub(self.agreed_origin_ms?);
        (error_ms.abs_diff(saved_ms) > WRONG_MS_MIN).then_some(error_ms)
    }

    pub fn wrong_clocks(&self, now: LocalTime) -> Vec<WrongClock> {
        let reference = self.agreed_origin_ms.unwrap_or_else(|| now.origin_of(now.wall));
        let clocks = self.clocks(now).map(|(peer, origin_ms)| WrongClock {
            peer,
            ahead_ms: origin_ms.saturating_sub(reference),
            is_outvoted: self.agreed_origin_ms.is_some(),
        });
        clocks.filter(|clock| clock.ahead_ms.unsigned_abs() > WRONG_MS_MIN).collect()
    }

    /// Returns the origins of this node's clock and of the peers' clocks.
    fn clocks(&self, now: LocalTime) -> impl Iterator<Item = (Option<NodeId>, i64)> {
        let peers = self.recent_peers(now).map(|(peer, clock)| (Some(*peer), clock.origin_ms));
        peers.chain([(None, now.origin_of(now.wall))])
    }

    fn recent_peers(&self, now: LocalTime) -> impl Iterator<Item = (&NodeId, &PeerClock)> {
        self.peers.iter().filter(move |(_, clock)| {
            now.monotonic.saturating_sub(clock.reported_at) <= REPORT_AGE_MAX
        })
    }
}

/// Returns the latest time that `count` of the sorted clocks have reached, and the earliest that as many have not passed.
fn bounds(origins: &[i64], count: usize) -> (i64, i64) {
    (origins[origins.len() - count], origins[count - 1])
}

/// Returns the time on which the sorted clocks of a majority agree, when no node knows the cluster's time yet.
fn first_agreement(origins: &[i64], members: usize) -> Option<i64> {
    // Half of the members are no minority, so they may set the time if they outnumber the other known clocks.
    let (earliest, latest) =
        bounds(origins, members.div_ceil(2).max(duramen_model::majority(origins.len())));
    (earliest.abs_diff(latest) <= DISPUTE_MS_MIN).then_some(earliest)
}

impl WrongClock {
    /// Describes the clock, which belongs to the node called `name`. `observer` is the name of this node.
    pub fn sentence(&self, name: &str, observer: &str) -> String {
        let seconds = self.ahead_ms.unsigned_abs() / 1_000;
        let (unit_seconds, unit) = match seconds {
            ..120 => (1, "seconds"),
            120..7_200 => (60, "minutes"),
            7_200..172_000 => (3_600, "hours"),
            _ => (86_400, "days"),
        };
        let count = (seconds + unit_seconds / 2) / unit_seconds;
        let direction = if self.ahead_ms > 0 { "ahead of" } else { "behind" };
        let reference = if self.is_outvoted {
            "the cluster's time".to_owned()
        } else {
            format!("that of {observer}, and too few nodes are up to tell which is right")
        };
        format!("the clock of {name} is {count} {unit} {direction} {reference}")
    }
}
