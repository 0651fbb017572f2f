//! Measures this node's replicas for its reports: which have failed, how large they are, and which followers lag.

use super::copy_rate::SizeSamples;
use super::lag::LogEndSamples;
use duramen_actors::handle::PartitionHandle;
use duramen_actors::partition::published::Phase;
use duramen_api::compaction::CompactionState;
use duramen_api::conditions::NodeSelfReportedHealth;
use duramen_api::partition::{PartitionState, ReplicaRole};
use duramen_metadata::cluster::view::{ReplicaStatus, ReplicaStatuses};
use duramen_model::{GroupId, RaftIndex};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Reported sizes keep this many leading bits, which is an error of less than 1 %.
const SIZE_BITS: u32 = 8;
/// Reported sizes are multiples of two to this power.
const SIZE_STEP_BITS_MIN: u32 = 14;

/// A replica that this node should run.
pub(super) struct HostedReplica {
    pub group: GroupId,
    /// Is absent if the replica has not started.
    pub handle: Option<PartitionHandle>,
    pub is_loading: bool,
}

/// Adds to `condition` what depends on the state of each replica.
pub(super) fn add_failures(replicas: &[HostedReplica], condition: &mut NodeSelfReportedHealth) {
    for HostedReplica { group, handle, is_loading } in replicas {
        condition.loading_replicas.extend(is_loading.then_some(*group));
        if handle.as_ref().is_none_or(has_failed) {
            condition.failed_replicas.insert(*group);
        }
        let phase = handle.as_ref().map(|handle| handle.published().phase());
        condition.is_disk_full |= matches!(phase.as_deref(), Some(Phase::Full { .. }));
    }
}

fn has_failed(replica: &PartitionHandle) -> bool {
    matches!(replica.state().0, PartitionState::Quarantined | PartitionState::Restarting)
        || replica.published().is_unopened()
        || replica.is_thread_hung()
}

/// Rounds a size down, so that not every append changes the node's report.
pub(super) fn rounded(bytes: u64) -> u64 {
    let bits = u64::BITS - bytes.leading_zeros();
    let dropped_bits = bits.saturating_sub(SIZE_BITS).max(SIZE_STEP_BITS_MIN);
    bytes >> dropped_bits << dropped_bits
}

/// Returns the rounded size of a replica's files, or `None` while its log is not open.
pub(super) fn size_bytes(replica: &PartitionHandle) -> Option<u64> {
    replica.published().size_bytes().map(rounded)
}

/// Returns the size of a joining replica with its incoming cold files, which become its own only when all have arrived.
fn copied_bytes(replica: &PartitionHandle) -> Option<u64> {
    let published = replica.published();
    let incoming = published.history().status().filter(|it| it.state == CompactionState::Copying);
    Some(published.size_bytes()?.max(incoming.map_or(0, |it| it.done_bytes)))
}

/// Returns the size of all replicas, or `None` while one is starting, because its files would count as a smaller disk.
pub(super) fn total_bytes(replicas: &[HostedReplica]) -> Option<u64> {
    let started = || replicas.iter().filter_map(|replica| replica.handle.as_ref());
    let is_starting = started().any(|handle| handle.state().0 == PartitionState::Recovering);
    (!is_starting).then(|| started().filter_map(size_bytes).sum())
}

#[derive(Debug, Default)]
pub(super) struct ReplicaMeter {
    log_ends: BTreeMap<GroupId, LogEndSamples>,
    learner_sizes: BTreeMap<GroupId, SizeSamples>,
    /// The last result. Only changed entries are replaced, so that successive results share the others.
    statuses: ReplicaStatuses,
}

impl ReplicaMeter {
    pub fn measure(&mut self, replicas: &[HostedReplica], now: Duration) -> ReplicaStatuses {
        let mut earlier = std::mem::take(&mut self.log_ends);
        let mut earlier_sizes = std::mem::take(&mut self.learner_sizes);
        let statuses = replicas.iter().map(|HostedReplica { group, handle, .. }| {
            let Some(handle) = handle.as_ref().filter(|handle| !has_failed(handle)) else {
                return (*group, ReplicaStatus { is_leaderless: true, ..ReplicaStatus::default() });
            };
            let ends =
                self.log_ends.entry(*group).or_insert(earlier.remove(group).unwrap_or_default());
            let mut status = status_of(handle, ends, now);
            if *group != GroupId::CONTROLLER
                && handle.published().replica().role == ReplicaRole::Learner
                && let Some(bytes) = copied_bytes(handle)
            {
                let mut sizes = earlier_sizes.remove(group).unwrap_or_default();
                status.bytes = Some(rounded(bytes));
                status.copy_bytes_per_second = sizes.observe(bytes, now);
                self.learner_sizes.insert(*group, sizes);
            }
            (*group, status)
        });
        for (group, status) in statuses {
            if self.statuses.get(&group) != Some(&status) {
                self.statuses.insert(group, status);
            }
        }
        if self.statuses.len() > replicas.len() {
            let hosted: BTreeSet<_> = replicas.iter().map(|replica| &replica.group).collect();
            for group in self.statuses.clone().keys().filter(|group| !hosted.contains(group)) {
                self.statuses.remove(group);
            }
        }
        self.statuses.clone()
    }
}

fn status_of(handle: &PartitionHandle, ends: &mut LogEndSamples, now: Duration) -> ReplicaStatus {
    let published = handle.published();
    let replica = published.replica();
    let term = published.term();
    if replica.leader.is_some() {
        let committed = published.committed_index();
        let last =
            replica.progress.first().map_or(committed, |any| RaftIndex(any.matched.0 + any.lag));
        ends.observe(term, committed, last, now);
    }
    // A leader without followers does not tick, so it does not update its own progress.
    let voters = replica.progress.iter().filter(|it| !it.is_learner && replica.progress.len() > 1);
    let lagging = voters.filter(|voter| ends.is_lagging(voter.matched, now));
    let caught_up =
        replica.progress.iter().filter(|it| it.is_learner && ends.has_caught_up(it.matched, now));
    ReplicaStatus {
        bytes: size_bytes(handle),
        copy_bytes_per_second: 0,
        state_bytes: published.state_bytes().map(rounded),
        term,
        is_leaderless: replica.leader.is_none(),
        lagging: lagging.map(|voter| voter.replica.node()).collect(),
        caught_up_learners: caught_up.map(|learner| learner.replica).collect(),
    }
}
