//! Protects topics whose names differ only in case, such as `orders` and `Orders`. On a file system that ignores case,
//! as on macOS, their replicas have the same directory. The directory belongs to the replica named in its marker file:
//! the other replica neither starts in it nor deletes it.

use super::LocalReplicaRegistry;
use super::files::ReplicaIdentityFile;
use super::partition::{ReplicaStartSpec, SharedReplicaDeps};
use duramen_model::TopicName;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// Returns whether the file system of an open data directory ignores case, by looking for its file `VERSION` under
/// another spelling. Blocks on disk I/O.
pub(crate) fn ignores_case(data_dir: &Path) -> bool {
    data_dir.join("vERSION").exists()
}

/// Topic names, grouped by their spelling in lower case.
#[derive(Debug, Default)]
pub(super) struct TopicSpellings(BTreeMap<String, BTreeSet<TopicName>>);

impl TopicSpellings {
    pub fn insert(&mut self, name: &TopicName) {
        self.0.entry(name.as_str().to_ascii_lowercase()).or_default().insert(name.clone());
    }

    pub fn remove(&mut self, name: &TopicName) {
        if let Entry::Occupied(mut names) = self.0.entry(name.as_str().to_ascii_lowercase()) {
            names.get_mut().remove(name);
            if names.get().is_empty() {
                names.remove();
            }
        }
    }

    /// Returns the names that differ from `name` only in case.
    pub fn twins_of(&self, name: &TopicName) -> Vec<TopicName> {
        let names = self.0.get(&name.as_str().to_ascii_lowercase()).into_iter().flatten();
        names.filter(|other| *other != name).cloned().collect()
    }
}

/// Returns the topics of `plans` whose names differ only in case from that of a local topic, or of another plan's.
pub(super) fn colliding_topics(
    plans: &[ReplicaStartSpec],
    registry: &LocalReplicaRegistry,
) -> BTreeSet<TopicName> {
    let topics = plans.iter().filter_map(|plan| Some(plan.topic_partition.as_ref()?.0.clone()));
    let mut topics: BTreeSet<_> = topics.collect();
    let mut planned = TopicSpellings::default();
    topics.iter().for_each(|topic| planned.insert(topic));
    topics.retain(|it| !planned.twins_of(it).is_empty() || !registry.twins_of(it).is_empty());
    topics
}

/// Returns the plans whose directories are safe to use. A plan is left out if its directory belongs to a local replica
/// of another topic whose name differs only in case. Blocks on disk I/O.
pub(super) fn with_own_directory(
    plans: &[ReplicaStartSpec],
    registry: &LocalReplicaRegistry,
    context: &SharedReplicaDeps,
) -> Vec<ReplicaStartSpec> {
    let belongs_to_twin = |plan: &ReplicaStartSpec| {
        let Some((own, partition)) = &plan.topic_partition else { return false };
        let twins = registry.twins_of(own).into_iter();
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_twin_differs_only_in_case_and_goes_with_its_topic() {
        let [lower, upper, other] =
            ["orders", "Orders", "order"].map(|it| TopicName::new(it).unwrap());
        let mut spellings = TopicSpellings::default();
        [&lower, &upper, &other].into_iter().for_each(|name| spellings.insert(name));
        assert_eq!(spellings.twins_of(&other), []);
        assert_eq!(spellings.twins_of(&upper), std::slice::from_ref(&lower));
        spellings.remove(&lower);
        assert_eq!(spellings.twins_of(&upper), []);
        assert_eq!(spellings.twins_of(&lower), [upper]);
    }
}
