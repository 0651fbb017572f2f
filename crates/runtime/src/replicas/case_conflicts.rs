//! Protects topics whose names differ only in case, such as `orders` and `Orders`. On a file system that ignores case,
//! as on macOS, their replicas have the same directory. The directory belongs to the replica named in its marker file:
//! the other replica neither starts in it nor deletes it.

use super::LocalReplicaRegistry;
use super::files::ReplicaIdentityFile;
use super::partition::{ReplicaStartSpec, SharedReplicaDeps};
use duramen_model::TopicName;
use std::path::Path;

/// Returns whether the file system of an open data directory ignores case, by looking for its file `VERSION` under
/// another spelling. Blocks on disk I/O.
pub(crate) fn ignores_case(data_dir: &Path) -> bool {
    data_dir.join("vERSION").exists()
}

/// Returns whether one of `names` differs from the name of the replica's topic only in case.
pub(super) fn has_case_collision(plan: &ReplicaStartSpec, names: &[TopicName]) -> bool {
    plan.topic_partition
        .as_ref()
        .is_some_and(|(own, _)| names.iter().any(|name| differ_only_in_case(own, name)))
}

/// Returns the plans whose directories are safe to use. A plan is left out if its directory belongs to a local replica
/// of another topic whose name differs only in case. Blocks on disk I/O.
pub(super) fn with_own_directory(
    plans: &[ReplicaStartSpec],
    registry: &LocalReplicaRegistry,
    context: &SharedReplicaDeps,
) -> Vec<ReplicaStartSpec> {
    let names = registry.topics();
    let belongs_to_twin = |plan: &ReplicaStartSpec| {
        let Some((own, partition)) = &plan.topic_partition else { return false };
        let twins = names.iter().filter(|name| differ_only_in_case(own, name));
        twins.filter_map(|name| registry.local(name.as_str(), *partition)).any(|twin| {
            let mark =
                ReplicaIdentityFile::read(&*context.disk, &plan.directory(&context.settings));
            // Keep away from a directory whose marker file cannot be read, because it may belong to the other topic.
            mark.map_or(true, |mark| {
                mark == Some(ReplicaIdentityFile::new(twin.plan.group, twin.plan.replica_id))
            })
        })
    };
    plans.iter().filter(|plan| !belongs_to_twin(plan)).cloned().collect()
}

fn differ_only_in_case(one: &TopicName, other: &TopicName) -> bool {
    one != other && one.as_str().eq_ignore_ascii_case(other.as_str())
}
