//! Decides when the alert `stuck_group` begins and ends. Pure.

use duramen_api::groups::MemberExit;
use duramen_api::lag::{self, Finding, Kind};
use duramen_observe::alerts::{Condition, Culprit, STUCK_GROUP};
use std::time::Duration;

/// A member that is stuck for so long raises an alert. Some clients commit only once a minute.
pub(crate) const ALERT_AFTER: Duration = Duration::from_secs(60);
/// How exactly the time for which a member was stuck is known: both ends are seen up to one look late, and an automatic
/// commit can follow the last poll.
const TIMING_TOLERANCE: Duration = Duration::from_secs(15);

/// What the members of a group did last.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct LastActivity {
    pub exit: Option<MemberExit>,
    /// The time since the last commit.
    pub commit_age: Option<Duration>,
}

/// The active alert of a group.
#[derive(Debug, Clone)]
pub(crate) struct StuckAlert {
    pub condition: Condition,
    /// Since when records have waited without a commit (monotonic).
    stuck_since: Duration,
    /// The stuck member has dropped out, and the group is empty.
    has_dropped_out: bool,
}

impl StuckAlert {
    /// Returns a group's alert after a look with these findings.
    pub fn next(
        before: Option<&Self>,
        name: &str,
        activity: LastActivity,
        findings: Vec<Finding>,
        now: Duration,
    ) -> Option<Self> {
        findings.into_iter().find_map(|finding| {
            let stuck_since = match (finding.kind, before) {
                (Kind::Stuck, _) if before.is_some() || finding.since >= Some(ALERT_AFTER) => {
                    now.saturating_sub(finding.since.unwrap_or_default())
                }
                // A client that hangs drops out of its group in the end, and its records still wait.
                (Kind::NoMembers, Some(before))
                    if !finding.partitions.is_empty() && !before.was_closed(activity, now) =>
                {
                    before.stuck_since
                }
                _ => return None,
            };
            let condition = Condition {
                kind: STUCK_GROUP,
                subject: format!("group/{name}"),
                sentence: format!("group {name}: {}", finding.sentence),
                advice: format!("duramen explain group {}", lag::quoted(name)),
                culprits: vec![Culprit::Group(name.into())],
            };
            Some(Self { condition, stuck_since, has_dropped_out: finding.kind == Kind::NoMembers })
        })
    }

    /// Whether the last member of the group, which is empty now, was closed on purpose.
    ///
    /// librdkafka sends the same request when it is closed as when its application hangs. Only the moment differs: in the
    /// second case it leaves `max.poll.interval.ms` after its last poll. That poll was when records began to wait, or, if
    /// the record in hand was committed automatically, just before the last commit.
    fn was_closed(&self, activity: LastActivity, now: Duration) -> bool {
        let Some(MemberExit::Left { poll_interval }) = activity.exit else { return false };
        let is_poll_interval = |age: Duration| age.abs_diff(poll_interval) <= TIMING_TOLERANCE;
        let has_hung = is_poll_interval(now.saturating_sub(self.stuck_since))
            || activity.commit_age.is_some_and(is_poll_interval);
        !self.has_dropped_out && !has_hung
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_api::lag::Severity;

    const LEFT: MemberExit = MemberExit::Left { poll_interval: Duration::from_secs(300) };

    fn finding(kind: Kind, since: Option<Duration>) -> Vec<Finding> {
        vec![Finding {
            kind,
            severity: Severity::Error,
            sentence: String::new(),
            since,
            advice: String::new(),
            member: String::new(),
            partitions: vec!["orders/0".into()],
        }]
    }

    /// Whether the alert is active at the first look after the member's exit, and an hour later.
    fn is_active_after(exit: MemberExit, stuck_seconds: u64, commit_seconds: u64) -> [bool; 2] {
        let stuck_for = Duration::from_secs(stuck_seconds);
        let stuck = finding(Kind::Stuck, Some(stuck_for));
        let mut alert = StuckAlert::next(None, "g", LastActivity::default(), stuck, stuck_for);
        assert!(alert.is_some());
        [5, 3_600].map(|seconds| {
            let now = stuck_for + Duration::from_secs(seconds);
            let empty = finding(Kind::NoMembers, None);
            let commit_age = Some(Duration::from_secs(commit_seconds + seconds));
            let activity = LastActivity { exit: Some(exit), commit_age };
            alert = StuckAlert::next(alert.as_ref(), "g", activity, empty, now);
            alert.is_some()
        })
    }

    #[test]
    fn the_alert_ends_when_the_consumer_is_closed() {
        assert_eq!(is_active_after(LEFT, 70, 100), [false; 2]);
        assert_eq!(is_active_after(LEFT, 900, 900), [false; 2]);
    }

    #[test]
    fn the_alert_stays_when_the_consumer_times_out_or_gives_up_at_its_poll_interval() {
        assert_eq!(is_active_after(MemberExit::TimedOut, 70, 70), [true; 2]);
        assert_eq!(is_active_after(LEFT, 295, 900), [true; 2]);
    }

    #[test]
    fn the_alert_stays_when_the_consumer_hung_before_the_waiting_record_came() {
        assert_eq!(is_active_after(LEFT, 195, 292), [true; 2]);
    }
}
