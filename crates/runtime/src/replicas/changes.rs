//! Finds the topics that differ between two catalogues, so that the node reconciles only the replicas of those topics.

use duramen_metadata::cluster::{Catalogue, Hosted};
use duramen_model::{GroupId, NodeId, TopicName};
use std::collections::BTreeSet;

/// Returns the replicas of some topics that the catalogue assigns to this node, in the order of their ids.
pub(super) fn planned_replicas<'c>(
    catalogue: &'c Catalogue,
    names: &BTreeSet<TopicName>,
    me: NodeId,
) -> Vec<Hosted<'c>> {
    let groups = names.iter().filter_map(|name| catalogue.topics.get(name)).flat_map(|topic| {
        (0..topic.partitions.len() as u32).map(|number| GroupId::partition_of(topic.id, number))
    });
    let mut planned: Vec<_> = groups.filter_map(|group| catalogue.hosted(group, me)).collect();
    planned.sort_by_key(|hosted| hosted.replica.id);
    planned
}

/// Returns the topics that were created, changed or deleted since `before`, the catalogue that the node's replicas
/// currently match. Returns `None` if any replica may be affected. `seen_incarnation` comes from `replicas.json`.
pub(super) fn changed_topics(
    before: &Catalogue,
    now: &Catalogue,
    seen_incarnation: u32,
) -> Option<BTreeSet<TopicName>> {
    // All topics must be compared if the node has replicas that are newer than `before`, because those were never
    // checked against it. The same applies after a cluster protocol change, which may alter any topic's settings.
    if !before.is_founded()
        || before.last_incarnation < seen_incarnation
        || before.protocol != now.protocol
    {
        return None;
    }
    Some(now.topics.changed_since(&before.topics).cloned().collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_metadata::cluster::{Placement, Topic, TopicSettings};
    use duramen_model::TopicId;

    fn catalogue(topics: impl IntoIterator<Item = (u32, u32)>) -> Catalogue {
        let topics = topics.into_iter().map(|(name, id)| {
            let topic = Topic {
                id: TopicId(id),
                replication_factor: 1,
                settings: TopicSettings::default(),
                partitions: vec![Placement::default()],
                resized: None,
                deletion: None,
                undeleted_at: None,
            };
            (TopicName::new(&format!("t{name}")).unwrap(), topic)
        });
        let topics = topics.collect();
        Catalogue { cluster_id: "c".into(), last_incarnation: 9, topics, ..Catalogue::default() }
    }

    fn changed(before: &Catalogue, now: &Catalogue) -> Vec<String> {
        changed_topics(before, now, 9).unwrap().iter().map(ToString::to_string).collect()
    }

    #[test]
    fn only_the_topics_that_differ_are_looked_at() {
        let [before, now] = [2000, 2001].map(|count| catalogue((0..count).map(|n| (n, n + 1))));
        assert_eq!(changed(&before, &now), ["t2000"]);
        let before = catalogue([(1, 1), (2, 2), (3, 3), (5, 5), (6, 6), (7, 7)]);
        let now = catalogue([(3, 3), (4, 8), (5, 9), (6, 6)]);
        assert_eq!(changed(&before, &now), ["t1", "t2", "t4", "t5", "t7"]);
    }

    #[test]
    fn all_are_looked_at_after_an_old_catalogue_and_with_a_new_protocol() {
        let before = catalogue([(1, 1)]);
        assert_eq!(changed_topics(&before, &before, 10), None);
        assert_eq!(changed_topics(&Catalogue::default(), &before, 0), None);
        assert_eq!(changed_topics(&before, &Catalogue { protocol: 7, ..before.clone() }, 9), None);
    }
}
