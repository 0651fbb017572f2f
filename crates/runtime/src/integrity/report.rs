//! Reports the known damage for `explain`, alerts, metrics and leader selection, without reading any file.

use super::{IntegrityChecker, ReplicaToCheckForDamage};
use duramen_api::partition::PartitionState;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_metadata::cluster::{Catalogue, Placement, damaged_label};
use duramen_model::{GroupId, ReplicaId};
use duramen_observe::metrics::{Snapshot, catalogue as of};
use duramen_observe::problem::{Problem, ProblemSubject, Reason};
use std::collections::BTreeSet;

/// The maximum number of files that the description of a replica's damage names.
const LISTED_FILES_MAX: usize = 3;

/// A replica whose files are damaged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DamagedReplicaInfo {
    /// The partition's name, for example `orders/3`.
    pub partition: String,
    /// A description of the damaged files and offsets.
    pub description: String,
    /// The command that the operator should run.
    pub advice: String,
    /// Whether the replica failed to start.
    pub is_out_of_service: bool,
}

impl IntegrityChecker {
    /// Returns the replica's files that are known to be damaged and have not been removed since. If the replica failed
    /// to start, returns a single entry without a file name.
    pub(super) fn damage_of(&self, target: &ReplicaToCheckForDamage) -> Vec<pb::DamagedFile> {
        let files = target.files();
        if files.is_none()
            && let (PartitionState::Quarantined, reason) = target.state()
        {
            return vec![pb::DamagedFile { reason, ..Default::default() }];
        }
        let record = self.persisted_state.lock();
        let found = record.findings.iter().filter(|finding| finding.replica == target.key);
        let found =
            found.filter(|it| files.as_ref().is_none_or(|all| all.check(&it.name).is_some()));
        let directory = files.as_ref().map_or("".as_ref(), |files| files.directory());
        let found = found.map(|finding| pb::DamagedFile {
            file: directory.join(&finding.name).display().to_string(),
            offset: finding.offset.0,
            end_offset: finding.end.0,
            reason: finding.reason.clone(),
        });
        found.collect()
    }

    fn damaged(&self) -> Vec<(ReplicaToCheckForDamage, Vec<pb::DamagedFile>)> {
        let partitions = self
            .partitions
            .all()
            .into_iter()
            .map(|(_, _, local)| ReplicaToCheckForDamage::of(local));
        let all = self.controller_target().into_iter().chain(partitions);
        let all = all.map(|target| (self.damage_of(&target), target));
        all.filter(|(damage, _)| !damage.is_empty())
            .map(|(damage, target)| (target, damage))
            .collect()
    }

    /// Returns the Raft groups whose replica has damaged files.
    pub fn damaged_groups(&self) -> BTreeSet<GroupId> {
        if self.persisted_state.lock().findings.is_empty() {
            return BTreeSet::new();
        }
        self.damaged().iter().filter_map(|(target, _)| GroupId::from_raw(target.key.0)).collect()
    }

    /// Returns a description of each damaged replica, for `explain` and alerts.
    pub fn facts(&self) -> Vec<DamagedReplicaInfo> {
        let facts = |(target, damage): (ReplicaToCheckForDamage, Vec<pb::DamagedFile>)| {
            let partition = target.name();
            let advice = match target.local {
                Some(_) => format!(
                    "duramen partition repair {partition} (deletes this replica, and copies an intact one)"
                ),
                None => {
                    "replace this node: start a new one with --join, then `duramen node leave` \
                         for this one; a single node needs a backup (`duramen restore`)"
                        .into()
                }
            };
            let is_out_of_service = damage[0].file.is_empty();
            DamagedReplicaInfo {
                description: describe_damage(&partition, &damage),
                partition,
                advice,
                is_out_of_service,
            }
        };
        self.damaged().into_iter().map(facts).collect()
    }

    pub fn problems(&self) -> Vec<Problem> {
        let problem = |DamagedReplicaInfo { partition, description, advice, .. }| {
            Problem::new(Reason::Damaged, ProblemSubject::Partition(partition), description)
                .advice(advice)
        };
        self.facts().into_iter().map(problem).collect()
    }

    /// Returns the value for the label that lists this node's damaged replicas, or `None` if there are none.
    pub fn label(&self) -> Option<String> {
        let damaged = self.damaged();
        let replicas = damaged.iter().filter_map(
            |(ReplicaToCheckForDamage { key: (group, incarnation), .. }, _)| {
                Some((GroupId::from_raw(*group)?, *incarnation))
            },
        );
        damaged_label(&replicas.collect::<Vec<_>>())
    }

    /// Makes each damaged leader transfer leadership once the controller prefers another replica. A leader normally
    /// waits for the preferred replica to catch up, but that never happens if the replica needs the damaged records.
    pub fn hand_over(&self, catalogue: &Catalogue) {
        for (ReplicaToCheckForDamage { handle, local, .. }, _) in self.damaged() {
            let (Some(handle), Some(local)) = (handle, local) else { continue };
            let group = local.plan.group;
            let me = local.plan.replica_id;
            let wanted = catalogue.placement(group).map(Placement::wanted).unwrap_or_default();
            let progress = &handle.published().replica().progress;
            let may_lead = |other: &&ReplicaId| {
                !catalogue.is_damaged(group, **other)
                    && progress
                        .iter()
                        .any(|it| it.replica == **other && it.lag == 0 && !it.is_learner)
            };
            if wanted.first() != Some(&me)
                && let Some(to) = wanted.iter().filter(|other| **other != me).find(may_lead)
            {
                handle.hand_over(*to);
            }
        }
    }

    pub fn add_to_snapshot(&self, snapshot: &mut Snapshot) {
        let files: usize = self.damaged().iter().map(|(_, damage)| damage.len()).sum();
        snapshot.number(&of::DAMAGED_FILES, &[], files as f64);
        snapshot.counter(&of::CHECKED_BYTES, &[], &self.read_bytes);
        snapshot.number(
            &of::CHECK_FINISHED,
            &[],
            self.persisted_state.lock().finished_ms as f64 / 1000.0,
        );
    }
}

fn describe_damage(partition: &str, damage: &[pb::DamagedFile]) -> String {
    let named = damage.iter().take(LISTED_FILES_MAX).map(|one| match &*one.file {
        "" => format!("it is out of service since the node's start: {}", one.reason),
        file => format!(
            "{file} cannot be read at offset {} (the file ends at {}): {}",
            one.offset, one.end_offset, one.reason
        ),
    });
    let mut named: Vec<String> = named.collect();
    if damage.len() > LISTED_FILES_MAX {
        named.push(format!("{} more files", damage.len() - LISTED_FILES_MAX));
    }
    format!("this node's replica of {partition} is damaged: {}", named.join("; "))
}
