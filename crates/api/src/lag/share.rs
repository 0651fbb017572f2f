//! Measures how far a share group lags behind, and diagnoses why. The coordinator knows the ages of the group's locks,
//! so no history is needed.

use super::GroupPartitionProgress;
use super::findings::{GroupDiagnosis, GroupDiagnosisKind, Severity};
use super::progress::partial_count_note;
use super::wording::{
    format_partition, format_partitions, join_names, quoted, start_consumers_advice, time,
};
use crate::groups::share::{ShareGroup, ShareGroupConfig, SharePartition, UnsettledRecordRange};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

/// The minimum time without progress before a share group is reported as stuck. Records must be waiting, and none may
/// have been settled for longer than both this time and the group's lock duration.
const STUCK_MIN: Duration = Duration::from_secs(30);
/// The delivery count from which a record is reported as repeatedly redelivered.
const REPEATED_DELIVERIES_MIN: u16 = 3;
/// How long a warning is shown after a share group has dropped records.
const DROPPED_RECENT: Duration = Duration::from_secs(60 * 60);
/// The number of missed heartbeats after which a member is reported as silent.
const MISSED_HEARTBEATS_MIN: u32 = 3;
/// The maximum number of diagnoses of one kind for one group.
const SAME_KIND_MAX: usize = 10;

/// Converts a share group's partitions to the input of [`super::measure`]. The group's start offset in each partition
/// takes the place of a committed offset.
pub fn progress_of(group: &ShareGroup) -> Vec<GroupPartitionProgress> {
    let progress = |one: &SharePartition| GroupPartitionProgress {
        committed_offset: one.start().map(u64::cast_signed),
        ..GroupPartitionProgress::new(one.at.clone())
    };
    group.partitions.iter().map(progress).collect()
}

/// Returns the share group's lag in a partition, which is the number of records that it has yet to finish. Returns
/// `None` if the group has not fetched from the partition yet, or if the end offset is unknown.
pub fn unsettled(
    one: &SharePartition,
    measured: &GroupPartitionProgress,
    config: &ShareGroupConfig,
) -> Option<u64> {
    one.lag_in(measured.extent?, config)
}

/// Formats a range of offsets as `7` or `7-9`, with both ends inclusive.
pub fn offsets(offsets: &Range<u64>) -> String {
    match offsets.end - offsets.start {
        1 => offsets.start.to_string(),
        _ => format!("{}-{}", offsets.start, offsets.end - 1),
    }
}

fn records(count: u64) -> String {
    format!("{count} record{}", if count == 1 { "" } else { "s" })
}

/// Returns the diagnoses of a group, most serious first. The list is never empty. `measured` must be in the order of
/// the group's partitions.
pub fn diagnose_share_group(
    group: &ShareGroup,
    measured: &[GroupPartitionProgress],
) -> Vec<GroupDiagnosis> {
    let case =
        ShareGroupDiagnosisInput { group, all: group.partitions.iter().zip(measured).collect() };
    let mut found = case.diagnose_backlog();
    found.extend(GroupDiagnosis::store_failing(measured));
    found.extend(case.diagnose_redeliveries().take(SAME_KIND_MAX));
    found.extend(case.diagnose_members());
    found.extend(case.dropped().take(SAME_KIND_MAX));
    if found
        .iter()
        .all(|one| one.severity == Severity::Info && one.kind == GroupDiagnosisKind::Dropped)
    {
        let fine = match case.waiting(|_| true).1 {
            0 => GroupDiagnosis::caught_up("settled", measured),
            count => {
                let sentence = format!("its members are working; {} to settle", records(count));
                GroupDiagnosis::new(GroupDiagnosisKind::Fine, Severity::Ok, sentence, &[])
            }
        };
        found.insert(0, fine);
    } else {
        found.sort_by_key(|one| (one.severity, one.kind));
    }
    found
}

struct ShareGroupDiagnosisInput<'a> {
    group: &'a ShareGroup,
    all: Vec<(&'a SharePartition, &'a GroupPartitionProgress)>,
}

impl<'a> ShareGroupDiagnosisInput<'a> {
    /// Returns the partitions that satisfy the predicate `is` and have unsettled records. Also returns the total number
    /// of those records.
    fn waiting(
        &self,
        is: impl Fn(&SharePartition) -> bool,
    ) -> (Vec<&'a GroupPartitionProgress>, u64) {
        let counted = self.all.iter().filter(|(one, _)| is(one)).filter_map(|(one, measured)| {
            Some((
                *measured,
                unsettled(one, measured, &self.group.terms).filter(|count| *count > 0)?,
            ))
        });
        let (partitions, counts): (Vec<_>, Vec<_>) = counted.unzip();
        (partitions, counts.into_iter().sum())
    }

    fn diagnose_backlog(&self) -> Vec<GroupDiagnosis> {
        let mut found = Vec::new();
        let (unread, count) = self.waiting(|one| !one.is_subscribed);
        if self.group.members.is_empty() {
            let example = unread.first().or(self.all.first().map(|(_, measured)| measured));
            let topic = example.map_or("TOPIC", |one| one.topic_partition.topic.as_str());
            let (severity, sentence) = match count {
                0 => (Severity::Info, "it has no members".into()),
                _ => {
                    let note = partial_count_note(self.all.iter().map(|(_, measured)| *measured));
                    (
                        Severity::Warning,
                        format!("it has no members; {} to settle{note}", records(count)),
                    )
                }
            };
            found.push(
                GroupDiagnosis::new(GroupDiagnosisKind::NoMembers, severity, sentence, &unread)
                    .advice(start_consumers_advice(topic)),
            );
        } else if count > 0 {
            let sentence = format!(
                "no member reads {}; {} to settle",
                format_partitions(&unread),
                records(count)
            );
            let diagnosis = GroupDiagnosis::new(
                GroupDiagnosisKind::Unassigned,
                Severity::Warning,
                sentence,
                &unread,
            );
            found.push(diagnosis.advice("let a member subscribe to this topic"));
        }
        let leaderless: Vec<_> =
            self.all.iter().map(|it| it.1).filter(|it| !it.has_leader()).collect();
        if let Some(first) = leaderless.first() {
            let sentence = format!("no leader responds for {}", format_partitions(&leaderless));
            let diagnosis = GroupDiagnosis::new(
                GroupDiagnosisKind::NoLeader,
                Severity::Warning,
                sentence,
                &leaderless,
            );
            found.push(
                diagnosis.advice(format!("duramen explain partition {}", format_partition(first))),
            );
        }
        found.extend(self.unfetched());
        let (mut stalled, count) = self.waiting(|one| one.is_subscribed);
        stalled.retain(|one| one.has_leader() && !one.waits_for_store());
        // Use the shortest idle time, because busy members work through one partition while the others wait.
        let idle = self
            .all
            .iter()
            .filter(|(one, _)| stalled.iter().any(|it| it.topic_partition == one.at));
        let since = idle.map(|(one, _)| one.idle_for).min();
        if since > Some(STUCK_MIN.max(self.group.terms.lock)) {
            let at = format_partitions(&stalled);
            let left = records(count);
            let sentence = format!("its members settle nothing in {at}; {left} to settle");
            let diagnosis =
                GroupDiagnosis::new(GroupDiagnosisKind::Stuck, Severity::Error, sentence, &stalled);
            let advice = "check these clients: they hang, or do not acknowledge";
            found.push(GroupDiagnosis { since, ..diagnosis.advice(advice) });
        }
        found
    }

    /// Reports the partitions from which no member has fetched yet.
    fn unfetched(&self) -> Option<GroupDiagnosis> {
        let all = self.all.iter().filter(|(one, measured)| {
            one.next.is_none() && measured.has_leader() && !measured.waits_for_store()
        });
        let (idle, at): (Vec<_>, Vec<_>) = all.map(|(one, it)| (one.idle_for, *it)).unzip();
        let severity =
            if *idle.iter().max()? > STUCK_MIN { Severity::Warning } else { Severity::Info };
        let sentence = format!("no member has fetched from {} yet", format_partitions(&at));
        let diagnosis =
            GroupDiagnosis::new(GroupDiagnosisKind::NoPosition, severity, sentence, &at);
        Some(diagnosis.advice("let a member poll: the group begins at its first fetch"))
    }

    /// Reports, for each partition, the records with the highest delivery count.
    fn diagnose_redeliveries(&self) -> impl Iterator<Item = GroupDiagnosis> {
        let limit = self.group.terms.deliveries_max;
        self.all.iter().filter_map(move |(one, measured)| {
            let worst = one.unsettled.iter().rev().max_by_key(|run| run.deliveries)?;
            let UnsettledRecordRange { offsets: at, deliveries, lock } = worst;
            let (what, keep) =
                if worst.count() == 1 { ("record", "keeps") } else { ("records", "keep") };
            let sentence = format!(
                "{what} {} of {} {keep} coming back: delivery {deliveries} of {limit}",
                offsets(at),
                format_partition(measured)
            );
            let diagnosis = GroupDiagnosis::new(
                GroupDiagnosisKind::ComesBack,
                Severity::Warning,
                sentence,
                &[measured],
            );
            let member = lock.as_ref().map(|(member, _)| member.clone()).unwrap_or_default();
            let advice = format!(
                "a member fails to process it, or is too slow: {}",
                print_record_command(one, at.start)
            );
            (*deliveries >= REPEATED_DELIVERIES_MIN.min(limit))
                .then(|| GroupDiagnosis { member, ..diagnosis.advice(advice) })
        })
    }

    fn diagnose_members(&self) -> Vec<GroupDiagnosis> {
        let mut holders: BTreeMap<&str, (u64, Duration, Vec<&GroupPartitionProgress>)> =
            BTreeMap::new();
        for (one, measured) in &self.all {
            for run in &one.unsettled {
                let Some((member, held)) = &run.lock else { continue };
                if *held >= self.group.terms.lock / 2 {
                    let (count, longest, partitions) = holders.entry(member).or_default();
                    *count += run.count();
                    *longest = (*longest).max(*held);
                    partitions.push(measured);
                    partitions.dedup_by_key(|it| &it.topic_partition);
                }
            }
        }
        let members = &self.group.group.members;
        let who = |id: &str| match members.iter().find(|one| one.member == id) {
            Some(one) => format!("member {id} at {}", one.host),
            None => format!("member {id}, which has left,"),
        };
        let holding = holders.into_iter().take(SAME_KIND_MAX).map(|(id, (count, held, at))| {
            let count = records(count);
            let lock = time(self.group.terms.lock);
            let sentence = format!(
                "{} holds {count} of {}; a lock lasts {lock}",
                who(id),
                format_partitions(&at)
            );
            let diagnosis = GroupDiagnosis::new(
                GroupDiagnosisKind::HoldsLocks,
                Severity::Warning,
                sentence,
                &at,
            )
            .advice("check this client; if it is only slow, lower its max.poll.records");
            GroupDiagnosis { since: Some(held), member: id.into(), ..diagnosis }
        });
        let silent = members
            .iter()
            .filter(|it| it.silent_for >= MISSED_HEARTBEATS_MIN * self.group.terms.heartbeat);
        let silent = silent.take(SAME_KIND_MAX).map(|one| {
            let sentence = format!("{} sends no heartbeats", who(&one.member));
            let diagnosis = GroupDiagnosis::new(
                GroupDiagnosisKind::SilentMember,
                Severity::Warning,
                sentence,
                &[],
            )
            .advice("check this client; others get its records when their locks expire");
            GroupDiagnosis { since: Some(one.silent_for), member: one.member.clone(), ..diagnosis }
        });
        holding.chain(silent).collect()
    }

    fn dropped(&self) -> impl Iterator<Item = GroupDiagnosis> {
        self.all.iter().filter_map(|(one, measured)| {
            let last = one.last_dropped.last()?;
            let sentence = format!(
                "{} of {} dropped at the delivery limit, the last at offset {}",
                records(one.dropped),
                format_partition(measured),
                join_names(one.last_dropped.iter().rev().map(offsets))
            );
            let is_recent = one.dropped_ago.is_some_and(|ago| ago < DROPPED_RECENT);
            let severity = if is_recent { Severity::Warning } else { Severity::Info };
            let diagnosis =
                GroupDiagnosis::new(GroupDiagnosisKind::Dropped, severity, sentence, &[measured]);
            Some(diagnosis.advice(print_record_command(one, last.start)))
        })
    }
}

/// Returns the command line that prints a record.
fn print_record_command(one: &SharePartition, offset: u64) -> String {
    let topic = quoted(one.at.topic.as_str());
    let partition = one.at.partition;
    format!("duramen consume {topic} --partition {partition} -o {offset} -n 1")
}
