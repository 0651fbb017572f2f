//! Diagnoses a consumer group from its current state and its history.

use super::history::{GroupLagHistory, OffsetSampleSeries, REBALANCE_USUAL, REBALANCE_WINDOW};
use super::progress::partial_count_note;
use super::rates::{ConsumeAndProduceRates, trend};
use super::wording::{
    format_partition, format_partitions, join_names, rate, start_consumers_advice, time,
};
use super::{GroupPartitionProgress, oldest, unread};
use crate::groups::{DescribedGroup, GroupState};
use duramen_model::Timestamp;
use std::collections::BTreeMap;
use std::time::Duration;

/// The time without a heartbeat after which a member is reported as silent. Kafka clients send a heartbeat every three
/// seconds.
const SILENCE_MIN: Duration = Duration::from_secs(10);
/// A group is reported as rebalancing repeatedly once this many recent samples have each found a new generation.
const REBALANCES_MIN: usize = 4;
/// The maximum number of diagnoses of one kind for one group.
const SAME_KIND_MAX: usize = 10;
/// The maximum number of partitions that a diagnosis lists.
const PARTITIONS_MAX: usize = 100;

/// The kind of a diagnosis. Diagnoses of equal severity are shown in the order of these variants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum GroupDiagnosisKind {
    /// A member commits no offsets although its partitions have unread records.
    Stuck,
    /// A partition has no reachable leader.
    NoLeader,
    /// The group's next records are in the object store, which is failing.
    StoreFailing,
    NoMembers,
    /// A record of a share group is redelivered repeatedly.
    ComesBack,
    /// A member of a share group holds record locks for a long time.
    HoldsLocks,
    /// A share group has dropped records because they reached the maximum delivery count.
    Dropped,
    /// A member sends no heartbeats.
    SilentMember,
    /// A partition has unread records, but is not assigned to any member.
    Unassigned,
    /// Records arrive faster than they are read.
    FallingBehind,
    /// This comes after the diagnoses of lag, since two rolling deploys in a row also cause it.
    KeepsRebalancing,
    Rebalancing,
    /// A backlog neither grows nor shrinks.
    Behind,
    CatchingUp,
    /// The group has not been observed for long enough to diagnose it.
    Observing,
    /// A partition has no committed offset.
    NoPosition,
    Fine,
}

impl GroupDiagnosisKind {
    /// Returns the name used in API responses.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Stuck => "stuck",
            Self::NoLeader => "no_leader",
            Self::StoreFailing => "store_failing",
            Self::KeepsRebalancing => "keeps_rebalancing",
            Self::NoMembers => "no_members",
            Self::ComesBack => "comes_back",
            Self::HoldsLocks => "holds_locks",
            Self::Dropped => "dropped",
            Self::SilentMember => "silent_member",
            Self::Unassigned => "unassigned",
            Self::FallingBehind => "falling_behind",
            Self::Rebalancing => "rebalancing",
            Self::Behind => "behind",
            Self::CatchingUp => "catching_up",
            Self::Observing => "observing",
            Self::NoPosition => "no_position",
            Self::Fine => "fine",
        }
    }
}

/// The severity of a diagnosis, ordered from most to least serious.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Records are not being read.
    Error,
    /// The group needs attention.
    Warning,
    /// There is no diagnosis yet, or the condition is temporary.
    Info,
    Ok,
}

impl Severity {
    /// Returns the name used in API responses.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Error => "error",
            Self::Warning => "warning",
            Self::Info => "info",
            Self::Ok => "ok",
        }
    }
}

/// A diagnosis of a consumer group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupDiagnosis {
    pub kind: GroupDiagnosisKind,
    pub severity: Severity,
    /// A human-readable description of the diagnosis. It may contain arbitrary names supplied by clients.
    pub sentence: String,
    /// A lower bound on how long the condition has lasted, if known.
    pub since: Option<Duration>,
    /// The recommended action, or an empty string if there is none.
    pub advice: String,
    /// The id of the affected member, or an empty string if there is none.
    pub member: String,
    /// The affected partitions, as `TOPIC/NUMBER`.
    pub partitions: Vec<String>,
}

impl GroupDiagnosis {
    pub(super) fn new(
        kind: GroupDiagnosisKind,
        severity: Severity,
        sentence: String,
        about: &[&GroupPartitionProgress],
    ) -> Self {
        let partitions = about.iter().copied().take(PARTITIONS_MAX).map(format_partition).collect();
        let advice = String::new();
        let member = String::new();
        Self { kind, severity, sentence, since: None, advice, member, partitions }
    }

    pub(super) fn advice(self, advice: impl Into<String>) -> Self {
        Self { advice: advice.into(), ..self }
    }

    /// Returns a diagnosis that lists the partitions that the group cannot read because the object store is failing.
    /// Returns `None` if there are no such partitions.
    pub(super) fn store_failing<'p>(
        all: impl IntoIterator<Item = &'p GroupPartitionProgress>,
    ) -> Option<Self> {
        let waiting: Vec<_> =
            all.into_iter().filter(|progress| progress.waits_for_store()).collect();
        let advice = format!("duramen explain partition {}", format_partition(waiting.first()?));
        let sentence = format!(
            "its next records in {} are in the object store, which is failing",
            format_partitions(&waiting)
        );
        Some(
            Self::new(GroupDiagnosisKind::StoreFailing, Severity::Warning, sentence, &waiting)
                .advice(advice),
        )
    }

    /// Returns the diagnosis for a group without a backlog. `verb` completes the sentence "its members have …
    /// everything".
    pub(super) fn caught_up<'p>(
        verb: &str,
        all: impl IntoIterator<Item = &'p GroupPartitionProgress>,
    ) -> Self {
        let sentence = format!("its members have {verb} everything");
        let waiting: Vec<_> =
            all.into_iter().filter(|progress| progress.waits_for_transaction()).collect();
        if waiting.is_empty() {
            return Self::new(GroupDiagnosisKind::Fine, Severity::Ok, sentence, &[]);
        }
        let sentence = format!(
            "its members have {verb} the records before an open transaction in {}; later ones wait \
             for it to end",
            format_partitions(&waiting)
        );
        Self::new(GroupDiagnosisKind::Fine, Severity::Ok, sentence, &waiting)
            .advice("duramen transaction list")
    }
}

/// Returns the diagnoses of a consumer group, most serious first. The list is never empty, and mentions only the given
/// `partitions`. The caller must already have added a sample of `partitions` to `history` at the time `now`.
pub fn diagnose_group(
    group: &DescribedGroup,
    partitions: &[GroupPartitionProgress],
    history: &GroupLagHistory,
    now: Duration,
    wall: Timestamp,
) -> Vec<GroupDiagnosis> {
    let case = GroupDiagnosisInput { group, partitions, history, now, wall };
    let mut found = case.diagnose_members();
    found.extend(case.diagnose_partitions());
    found.extend(case.diagnose_consumption());
    found.extend(GroupDiagnosis::store_failing(partitions));
    if found.is_empty() && unread(partitions) == Some(0) {
        found.push(GroupDiagnosis::caught_up("read", partitions));
    } else if found.is_empty() {
        let sentence =
            format!("it keeps up; {}", case.describe_unread(&case.partitions_where(|_| true)));
        found.push(GroupDiagnosis::new(GroupDiagnosisKind::Fine, Severity::Ok, sentence, &[]));
    }
    found.sort_by_key(|progress| (progress.severity, progress.kind));
    found
}

/// The inputs for diagnosing a group.
struct GroupDiagnosisInput<'a> {
    group: &'a DescribedGroup,
    partitions: &'a [GroupPartitionProgress],
    history: &'a GroupLagHistory,
    now: Duration,
    wall: Timestamp,
}

/// Aggregates the members whose lag has the same trend. It holds all their partitions and their combined rates.
#[derive(Default)]
struct MemberLagTrend<'a> {
    partitions: Vec<&'a GroupPartitionProgress>,
    rates: ConsumeAndProduceRates,
    /// The time until the last of these members has caught up, in seconds.
    catch_up_seconds: f64,
}

impl<'a> GroupDiagnosisInput<'a> {
    fn partitions_where(
        &self,
        is: impl Fn(&GroupPartitionProgress) -> bool,
    ) -> Vec<&'a GroupPartitionProgress> {
        self.partitions.iter().filter(|progress| is(progress)).collect()
    }

    fn samples_of(&self, progress: &GroupPartitionProgress) -> Option<&'a OffsetSampleSeries> {
        self.history.series_by_partition.get(&progress.topic_partition)
    }

    /// Describes the unread records of these partitions in a sentence.
    fn describe_unread(&self, of: &[&GroupPartitionProgress]) -> String {
        let age = oldest(of.iter().copied(), self.wall).map(time);
        let known: String = match (unread(of.iter().copied()), age) {
            (None, _) => return "the number of unread records is unknown".into(),
            (Some(1), None) => "1 record is unread".into(),
            (Some(1), Some(age)) => format!("1 record is unread, {age} old"),
            (Some(count), None) => format!("{count} records are unread"),
            (Some(count), Some(age)) => format!("{count} records are unread, the oldest {age} old"),
        };
        known + partial_count_note(self.partitions)
    }

    /// Returns whether consumers with manually assigned partitions commit offsets under the group's name.
    fn is_read_without_members(&self) -> bool {
        let mut all_series =
            self.partitions.iter().filter_map(|progress| self.samples_of(progress));
        self.group.state == GroupState::Empty
            && self.history.rebalances.is_empty()
            && all_series.any(|series| series.keeps_advancing(self.now))
    }

    fn diagnose_members(&self) -> Vec<GroupDiagnosis> {
        let group = self.group;
        let mut found = Vec::new();
        if group.state == GroupState::Empty {
            found.push(self.no_members());
        }
        if self.history.rebalances.len() >= REBALANCES_MIN {
            let count: u64 = self.history.rebalances.iter().map(|(_, new)| u64::from(*new)).sum();
            let mut sentence =
                format!("it has rebalanced {count} times in the last {}", time(REBALANCE_WINDOW));
            if !group.rebalanced_because.is_empty() {
                sentence += &format!("; the last reason: {}", group.rebalanced_because);
            }
            found.push(
                GroupDiagnosis::new(
                    GroupDiagnosisKind::KeepsRebalancing,
                    Severity::Warning,
                    sentence,
                    &[],
                )
                .advice(
                    "look for members that restart, or that need longer than max.poll.interval.ms",
                ),
            );
        }
        if let Some(since) = group.rebalances_for {
            let awaited: Vec<_> = group.members.iter().filter(|member| member.is_awaited).collect();
            let sentence = match join_names(awaited.iter().map(|member| member.member.clone())) {
                _ if awaited.is_empty() => "its members are getting their partitions".into(),
                awaited => format!("it is rebalancing, and waits for {awaited}"),
            };
            let severity = if since < REBALANCE_USUAL { Severity::Info } else { Severity::Warning };
            let diagnosis =
                GroupDiagnosis::new(GroupDiagnosisKind::Rebalancing, severity, sentence, &[])
                    .advice("wait: members that do not respond are removed");
            found.push(GroupDiagnosis { since: Some(since), ..diagnosis });
        }
        let silent = group.members.iter().filter(|member| member.silent_for >= SILENCE_MIN);
        for member in silent.take(SAME_KIND_MAX) {
            let sentence =
                format!("member {} at {} sends no heartbeats", member.member, member.host);
            let diagnosis = GroupDiagnosis::new(
                GroupDiagnosisKind::SilentMember,
                Severity::Warning,
                sentence,
                &[],
            )
            .advice("check this client; if it stays silent, others get its partitions");
            found.push(GroupDiagnosis {
                since: Some(member.silent_for),
                member: member.member.clone(),
                ..diagnosis
            });
        }
        found
    }

    fn no_members(&self) -> GroupDiagnosis {
        let waiting = self.partitions_where(GroupPartitionProgress::has_unread);
        if self.is_read_without_members() {
            let left = self.describe_unread(&self.partitions_where(|_| true));
            let sentence = format!(
                "it has no members, but its committed offsets keep advancing, as they do if \
                 consumers assign their own partitions; {left}"
            );
            return GroupDiagnosis::new(
                GroupDiagnosisKind::NoMembers,
                Severity::Info,
                sentence,
                &[],
            );
        }
        let (severity, sentence) = match waiting[..] {
            [] => (Severity::Info, "it has no members".into()),
            _ => (
                Severity::Warning,
                format!("it has no members; {}", self.describe_unread(&waiting)),
            ),
        };
        let example = waiting.first().copied().or(self.partitions.first());
        let topic = example.map_or("TOPIC", |progress| progress.topic_partition.topic.as_str());
        GroupDiagnosis::new(GroupDiagnosisKind::NoMembers, severity, sentence, &waiting)
            .advice(start_consumers_advice(topic))
    }

    fn diagnose_partitions(&self) -> Vec<GroupDiagnosis> {
        let mut found = Vec::new();
        let leaderless = self.partitions_where(|progress| !progress.has_leader());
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
        let is_stable = self.group.state == GroupState::Stable;
        let unassigned = self.partitions_where(|progress| {
            is_stable && progress.member.is_none() && progress.has_unread()
        });
        if !unassigned.is_empty() {
            let at = format_partitions(&unassigned);
            let left = self.describe_unread(&unassigned);
            let sentence = format!("no member reads {at}; {left}");
            let diagnosis = GroupDiagnosis::new(
                GroupDiagnosisKind::Unassigned,
                Severity::Warning,
                sentence,
                &unassigned,
            );
            found.push(diagnosis.advice("let a member subscribe to this topic"));
        }
        let new = self.partitions_where(|progress| {
            progress.has_leader() && progress.committed().is_none() && progress.unread() != Some(0)
        });
        if !new.is_empty() {
            let at = format_partitions(&new);
            let left = self.describe_unread(&new);
            let sentence =
                format!("it has no committed offset in {at}, so all records there count: {left}");
            found.push(GroupDiagnosis::new(
                GroupDiagnosisKind::NoPosition,
                Severity::Info,
                sentence,
                &new,
            ));
        }
        if self.partitions.is_empty() && is_stable {
            let sentence = "it reads no partitions, or none that you may consume".into();
            found.push(GroupDiagnosis::new(
                GroupDiagnosisKind::NoPosition,
                Severity::Info,
                sentence,
                &[],
            ));
        }
        found
    }

    /// Diagnoses how well each member keeps up. A member's partitions are judged together, because clients often work
    /// through one partition while their other partitions wait.
    fn diagnose_consumption(&self) -> Vec<GroupDiagnosis> {
        let mut members = BTreeMap::new();
        let is_memberless = self.is_read_without_members();
        for progress in
            self.partitions.iter().filter(|progress| progress.member.is_some() || is_memberless)
        {
            // Skip partitions that wait for the object store, because their lag is not the member's fault.
            if let Some(series) = self.samples_of(progress)
                && !progress.waits_for_store()
            {
                let id = progress.member.as_deref().unwrap_or_default();
                members.entry(id).or_insert_with(Vec::new).push((progress, series));
            }
        }
        let mut found = Vec::new();
        let mut trends = BTreeMap::<GroupDiagnosisKind, MemberLagTrend<'_>>::new();
        for (id, mut own) in members {
            let commits = own.iter().any(|(progress, _)| progress.committed().is_some());
            let is_busy = own.iter().any(|(_, series)| series.is_busy(self.now));
            let stands = |(_, series): &mut (&GroupPartitionProgress, &OffsetSampleSeries)| {
                !is_busy && series.is_overdue(self.now)
            };
            let mut standing: Vec<_> = own.extract_if(.., stands).collect();
            // If the member commits elsewhere, a partition without a committed offset counts as stuck only once new
            // records are overdue there. A member that started at the log's end has nothing to commit until one
            // arrives.
            standing.retain(|(progress, series)| {
                !commits || progress.committed().is_some() || series.is_overdue_for_new(self.now)
            });
            if !standing.is_empty() && !is_memberless && found.len() < SAME_KIND_MAX {
                found.push(self.stuck(id, &standing, commits));
            }
            if own
                .iter()
                .any(|(progress, series)| progress.has_unread() && !series.keeps_up(self.now))
            {
                let (partitions, all_series): (
                    Vec<&GroupPartitionProgress>,
                    Vec<&OffsetSampleSeries>,
                ) = own.into_iter().unzip();
                // Use the trend only if the member recently had a backlog. Rates from an idle period say nothing about
                // the records that are waiting now.
                let trend = if is_busy { trend(&all_series) } else { None };
                let (kind, pace) = trend
                    .unwrap_or((GroupDiagnosisKind::Observing, ConsumeAndProduceRates::default()));
                let left = unread(partitions.iter().copied()).unwrap_or(0) as f64;
                let same = trends.entry(kind).or_default();
                same.partitions.extend(partitions);
                same.rates.read += pace.read;
                same.rates.arriving += pace.arriving;
                same.catch_up_seconds =
                    same.catch_up_seconds.max(left / (pace.read - pace.arriving));
            }
        }
        found.extend(trends.into_iter().map(|(kind, same)| self.trend(kind, &same)));
        found
    }

    fn stuck(
        &self,
        id: &str,
        standing: &[(&GroupPartitionProgress, &OffsetSampleSeries)],
        commits: bool,
    ) -> GroupDiagnosis {
        let partitions: Vec<&GroupPartitionProgress> =
            standing.iter().map(|(progress, _)| *progress).collect();
        let since = standing.iter().map(|(_, series)| series.waited(self.now)).max();
        let member = self.group.members.iter().find(|progress| progress.member == id);
        let host = member.map_or("", |progress| &progress.host);
        let at = format_partitions(&partitions);
        let left = self.describe_unread(&partitions);
        let (what, advice) = if commits {
            ("has stopped advancing", "check this client: it hangs, or fails at one record")
        } else {
            let advice = "check this client: it hangs, unless it is meant not to commit, or \
                          began at the end and no record has come since";
            ("has never committed", advice)
        };
        let sentence = format!("member {id} at {host} {what} in {at}; {left}");
        let diagnosis =
            GroupDiagnosis::new(GroupDiagnosisKind::Stuck, Severity::Error, sentence, &partitions);
        GroupDiagnosis { since, member: id.into(), ..diagnosis.advice(advice) }
    }

    fn trend(
        &self,
        kind: GroupDiagnosisKind,
        MemberLagTrend { partitions, rates: pace, catch_up_seconds: needs }: &MemberLagTrend<'_>,
    ) -> GroupDiagnosis {
        const MORE: &str = "make the members faster, or add members and partitions for them";
        let at = format_partitions(partitions);
        let left = self.describe_unread(partitions);
        let rates =
            format!("it reads {} records/s, and {} arrive", rate(pace.read), rate(pace.arriving));
        let (severity, sentence, advice) = match kind {
            GroupDiagnosisKind::FallingBehind => (
                Severity::Warning,
                format!("it is slower than its producers in {at}: {rates}"),
                MORE,
            ),
            GroupDiagnosisKind::Behind => {
                (Severity::Warning, format!("it stays behind in {at}: {rates}"), MORE)
            }
            GroupDiagnosisKind::CatchingUp => {
                let needs =
                    time(Duration::try_from_secs_f64(needs.ceil()).unwrap_or(Duration::MAX));
                (Severity::Info, format!("it will catch up in {at} in about {needs}: {rates}"), "")
            }
            _ if self.history.is_skipped => {
                let sentence = format!("its coordinator has too many groups to observe it in {at}");
                (Severity::Info, sentence, "delete groups that are unused")
            }
            _ => {
                let sentence =
                    format!("it has not been observed for long enough to diagnose it in {at}");
                (Severity::Info, sentence, "check again in half a minute")
            }
        };
        GroupDiagnosis::new(kind, severity, format!("{sentence}; {left}"), partitions)
            .advice(advice)
    }
}
