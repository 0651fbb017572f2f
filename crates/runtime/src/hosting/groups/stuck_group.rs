//! Decides when the `stuck_group` alert is raised and cleared. This module does no I/O.

use duramen_api::groups::MemberDepartureReason;
use duramen_api::lag::{self, GroupDiagnosis, GroupDiagnosisKind};
use duramen_observe::problem::{Problem, ProblemSubject, Reason};
use std::time::Duration;

/// The time for which a member must be stuck before an alert is raised. Some clients commit only once a minute.
pub(crate) const ALERT_AFTER: Duration = Duration::from_secs(60);
/// The tolerance when comparing how long a member was stuck with its `max.poll.interval.ms`. The start and end of that
/// period are each observed up to one check interval late, and an automatic commit may follow the last poll.
const TIMING_TOLERANCE: Duration = Duration::from_secs(15);

/// The most recent activity of a group's members.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct LastGroupActivity {
    pub exit: Option<MemberDepartureReason>,
    /// The time since the group last committed an offset.
    pub commit_age: Option<Duration>,
    /// The time for which records have been waiting since the group's last member failed.
    pub unattended_for: Option<Duration>,
}

/// The state of an active `stuck_group` alert for one consumer group.
#[derive(Debug, Clone)]
pub(crate) struct StuckGroupAlert {
    pub problem: Problem,
    /// The monotonic time since which records have been waiting without an offset commit.
    stuck_since: Duration,
    /// Whether the stuck member has dropped out and left the group empty.
    has_dropped_out: bool,
}

impl StuckGroupAlert {
    /// Returns the group's alert, if any, given the previous alert and the diagnoses of the latest check.
    pub fn next(
        before: Option<&Self>,
        name: &str,
        activity: LastGroupActivity,
        findings: Vec<GroupDiagnosis>,
        now: Duration,
    ) -> Option<Self> {
        findings.into_iter().find_map(|diagnosis| {
            let stuck_since = match (diagnosis.kind, before) {
                (GroupDiagnosisKind::Stuck, _)
                    if before.is_some() || diagnosis.since >= Some(ALERT_AFTER) =>
                {
                    now.saturating_sub(diagnosis.since.unwrap_or_default())
                }
                // A hung client eventually drops out of its group while its records still wait, so keep the alert.
                (GroupDiagnosisKind::NoMembers, Some(before))
                    if !diagnosis.partitions.is_empty() && !before.was_closed(activity, now) =>
                {
                    before.stuck_since
                }
                (GroupDiagnosisKind::NoMembers, None)
                    if activity.unattended_for >= Some(ALERT_AFTER) =>
                {
                    now.saturating_sub(activity.unattended_for.unwrap_or_default())
                }
                _ => return None,
            };
            let problem = Problem {
                reason: Reason::StuckGroup,
                subject: ProblemSubject::Group(name.into()),
                since: Some(now.saturating_sub(stuck_since)),
                sentence: format!("group {name}: {}", diagnosis.sentence),
                advice: format!("duramen explain group {}", lag::quoted(name)),
            };
            Some(Self {
                problem,
                stuck_since,
                has_dropped_out: diagnosis.kind == GroupDiagnosisKind::NoMembers,
            })
        })
    }

    /// Returns whether the group's last consumer was shut down on purpose, rather than leaving because it hung.
    ///
    /// librdkafka sends the same request to leave the group in both cases, so they are told apart by timing. A hung
    /// consumer leaves `max.poll.interval.ms` after its last poll. That poll is taken to be either when records began
    /// to wait, or just before the last commit if the record being processed was committed automatically.
    fn was_closed(&self, activity: LastGroupActivity, now: Duration) -> bool {
        let Some(MemberDepartureReason::Left { poll_interval }) = activity.exit else {
            return false;
        };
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

    const LEFT: MemberDepartureReason =
        MemberDepartureReason::Left { poll_interval: Duration::from_secs(300) };

    fn finding(kind: GroupDiagnosisKind, since: Option<Duration>) -> Vec<GroupDiagnosis> {
        vec![GroupDiagnosis {
            kind,
            severity: Severity::Error,
            sentence: String::new(),
            since,
            advice: String::new(),
            member: String::new(),
            partitions: vec!["orders/0".into()],
        }]
    }

    /// Returns whether the alert is active at the first check after the member's exit, and an hour later.
    fn is_active_after(
        exit: MemberDepartureReason,
        stuck_seconds: u64,
        commit_seconds: u64,
    ) -> [bool; 2] {
        let stuck_for = Duration::from_secs(stuck_seconds);
        let stuck = finding(GroupDiagnosisKind::Stuck, Some(stuck_for));
        let mut alert =
            StuckGroupAlert::next(None, "g", LastGroupActivity::default(), stuck, stuck_for);
        assert!(alert.is_some());
        [5, 3_600].map(|seconds| {
            let now = stuck_for + Duration::from_secs(seconds);
            let empty = finding(GroupDiagnosisKind::NoMembers, None);
            let commit_age = Some(Duration::from_secs(commit_seconds + seconds));
            let activity = LastGroupActivity { exit: Some(exit), commit_age, unattended_for: None };
            alert = StuckGroupAlert::next(alert.as_ref(), "g", activity, empty, now);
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
        assert_eq!(is_active_after(MemberDepartureReason::TimedOut, 70, 70), [true; 2]);
        assert_eq!(is_active_after(LEFT, 295, 900), [true; 2]);
    }

    #[test]
    fn the_alert_stays_when_the_consumer_hung_before_the_waiting_record_came() {
        assert_eq!(is_active_after(LEFT, 195, 292), [true; 2]);
    }
}
