//! The grace period of deleted topics.

use super::*;
use crate::access::Policy;
use crate::cluster::options::OptionChange;
use crate::cluster::planner::due_purges;
use crate::cluster::view::{NodeStatusReport, NodeView, Reachability, ReplicaStatus};
use duramen_model::{Chance, Offset, Timestamp, TopicId};
use std::num::NonZeroU64;
use std::sync::Arc;

const GRACE_MS: i64 = 1_000;

fn change_option(catalogue: &mut Catalogue, change: OptionChange) {
    catalogue.apply_change(&CatalogueRecord::Options { change, by: None }).unwrap();
}

fn with_grace(mut catalogue: Catalogue) -> Catalogue {
    change_option(&mut catalogue, OptionChange::DeletionGrace(NonZeroU64::new(GRACE_MS as u64)));
    catalogue
}

fn delete(catalogue: &mut Catalogue, name: &str) -> TopicId {
    let id = catalogue.topics[name].id;
    catalogue.apply(&Command::DeleteTopicById { name: topic(name), id, at: Timestamp(0) }).unwrap();
    id
}

fn create_and_delete(catalogue: &mut Catalogue, name: &str, partitions: u32) -> TopicId {
    catalogue.apply(&create(name, partitions, 1)).unwrap();
    delete(catalogue, name)
}

fn undelete(name: &str, id: TopicId, to: &str) -> Command {
    let at = Timestamp(5);
    Command::UndeleteTopic { name: topic(name), id, to: topic(to), retention_age: None, at }
}

fn deleted(catalogue: &Catalogue) -> Vec<&str> {
    catalogue.deleted_topics().map(|(_, deletion)| deletion.name.as_str()).collect()
}

#[test]
fn a_topic_comes_back_unchanged_if_its_name_is_free() {
    let mut catalogue = with_grace(founded());
    catalogue.apply(&create("a", 2, 1)).unwrap();
    let before = Topic { undeleted_at: Some(Timestamp(5)), ..catalogue.topics["a"].clone() };
    let id = delete(&mut catalogue, "a");
    catalogue.apply(&create("a", 1, 1)).unwrap();
    assert_eq!(catalogue.apply(&undelete("a", id, "a")).unwrap_err().kind, RejectionKind::Exists);
    assert!(catalogue.apply(&undelete("b", id, "b")).is_err(), "permissions go by the old name");
    assert!(catalogue.apply(&undelete("a", id, "_audit")).is_err());
    delete(&mut catalogue, "a");
    for _ in 0..2 {
        catalogue.apply(&undelete("a", id, "a")).unwrap();
    }
    assert_eq!((&catalogue.topics["a"], deleted(&catalogue)), (&before, vec!["a"]));
}

#[test]
fn the_replicas_of_a_deleted_topic_neither_expire_nor_compact_records() {
    let mut catalogue = with_grace(founded());
    let settings = TopicSettings([(CLEANUP.into(), "compact,delete".into())].into());
    let name = topic("a");
    let create = Command::CreateTopic { name, partitions: 1, replication_factor: 1, settings };
    catalogue.apply(&create).unwrap();
    let id = catalogue.topics["a"].id;
    let removes = |catalogue: &Catalogue| {
        let hosted = catalogue.hosted(GroupId::partition_of(id, 0), NodeId(1)).unwrap();
        let settings = hosted.replica_settings(PROTOCOL);
        [settings.has_retention(), settings.compaction().is_some()]
    };
    delete(&mut catalogue, "a");
    assert_eq!(removes(&catalogue), [false; 2]);
    catalogue.apply(&undelete("a", id, "a")).unwrap();
    assert_eq!(removes(&catalogue), [true; 2]);
}

#[test]
fn without_a_period_nothing_is_kept() {
    let mut catalogue = founded();
    let id = create_and_delete(&mut catalogue, "a", 1);
    assert!(catalogue.is_purged(id));
}

#[test]
fn a_late_purge_spares_a_topic_that_has_come_back() {
    let mut catalogue = with_grace(founded());
    let id = create_and_delete(&mut catalogue, "a", 1);
    let due = |now| due_purges(&catalogue, &Default::default(), now);
    assert_eq!([due(None), due(Some(Timestamp(GRACE_MS - 1)))], [[], []]);
    let [purge] = due(Some(Timestamp(GRACE_MS))).try_into().unwrap();
    let mut purged = catalogue.clone();
    purged.apply(&purge).unwrap();
    assert!(purged.is_purged(id) && purged.deletions.early_purges.is_empty());

    catalogue.apply(&undelete("a", id, "a")).unwrap();
    catalogue.apply(&purge).unwrap();
    delete(&mut catalogue, "a");
    catalogue.apply(&purge).unwrap();
    assert_eq!(deleted(&catalogue), ["a"]);
}

#[test]
fn the_oldest_deleted_topics_make_room_for_partitions_but_not_for_a_rejected_topic() {
    let mut catalogue = with_grace(founded());
    for name in ["c", "a", "b"] {
        create_and_delete(&mut catalogue, name, 3_000);
    }
    catalogue.apply(&create("huge", PARTITIONS_MAX, 1)).unwrap_err();
    assert_eq!(deleted(&catalogue), ["c", "a", "b"]);
    catalogue.apply(&create("new", 2_000, 1)).unwrap();
    assert_eq!(deleted(&catalogue), ["a", "b"]);
    let [purge] = Vec::from(catalogue.deletions.early_purges.clone()).try_into().unwrap();
    assert_eq!((purge.deletion.name.as_str(), purge.cause), ("c", PurgeCause::PartitionLimit));
}

#[test]
fn a_nearly_full_disk_loses_only_as_many_topics_as_it_must() {
    let mut catalogue = with_grace(founded());
    for name in ["a", "b", "c"] {
        create_and_delete(&mut catalogue, name, 1);
    }
    let status = ReplicaStatus { bytes: Some(100), ..ReplicaStatus::default() };
    let replicas = catalogue.hosted_by(NodeId(1)).map(|it| (it.group, status.clone()));
    let report = NodeStatusReport { replicas: replicas.collect(), ..NodeStatusReport::default() };
    let purge_at = |catalogue: &mut Catalogue, capacity_bytes| {
        let report = NodeStatusReport { capacity_bytes: Some(capacity_bytes), ..report.clone() };
        let view = NodeView::of(&catalogue.nodes[&NodeId(1)], Reachability::Reachable);
        let view = NodeView { status: Some(Arc::new(report)), ..view };
        for purge in due_purges(catalogue, &[(NodeId(1), view)].into_iter().collect(), None) {
            catalogue.apply(&purge).unwrap();
        }
    };
    purge_at(&mut catalogue, 500);
    assert_eq!(deleted(&catalogue), ["a", "b", "c"]);
    for _ in 0..2 {
        purge_at(&mut catalogue, 400);
        assert_eq!(deleted(&catalogue), ["b", "c"], "the report still lists the purged replica");
    }
}

#[test]
fn a_deleted_topic_does_not_hold_up_the_removal_of_a_node() {
    let mut catalogue = with_grace(CatalogueHarness::of(3).catalogue);
    catalogue.apply(&create("replicated", 1, 3)).unwrap();
    delete(&mut catalogue, "replicated");
    create_and_delete(&mut catalogue, "single", 3);
    catalogue.apply(&Command::Remove { node: NodeId(3) }).unwrap();
    assert_eq!(deleted(&catalogue), ["replicated"]);
}

#[test]
fn limits_count_a_topic_only_while_it_is_live() {
    let mut catalogue = with_grace(founded());
    let id = create_and_delete(&mut catalogue, "a1", 1);
    let limits =
        TopicLimits { topics_max: Some(1), deletion_protection: true, ..Default::default() };
    change_option(
        &mut catalogue,
        OptionChange::Limits { prefix: "a".into(), limits: Some(limits) },
    );
    assert_eq!(catalogue.usage_of("").topics, 1, "only log");
    catalogue.apply(&create("a2", 1, 1)).unwrap();
    catalogue.apply(&undelete("a1", id, "a1")).unwrap_err();
    catalogue.apply(&Command::PurgeTopic { name: topic("a1"), id }).unwrap_err();
    let moved = catalogue.apply(&undelete("a1", id, "b")).unwrap_err();
    assert!(moved.message.contains("protected against deletion"), "{moved}");
    catalogue.topics.remove("a2");
    catalogue.apply(&undelete("a1", id, "a3")).unwrap();
}

#[test]
fn an_undelete_needs_admin_or_both_consume_and_create() {
    let mut catalogue = with_grace(founded());
    let id = create_and_delete(&mut catalogue, "old", 1);
    let policy: Policy = "p, root, *, admin\np, both, old, consume\np, both, new, create\n\
                          p, reader, *, consume\np, creator, *, create"
        .parse()
        .unwrap();
    catalogue.apply(&Command::Access(AccessChange::Load(policy))).unwrap();
    let may = ["root", "both", "reader", "creator"].map(|subject| {
        let by = Some(OnBehalf { subject: Some(subject.into()), always: true });
        let command = undelete("old", id, "new");
        let record = CatalogueRecord::Command { command, absent: Vec::new(), by };
        catalogue.clone().apply_change(&record).is_ok()
    });
    assert_eq!(may, [true, true, false, false]);
}

#[test]
fn snapshots_and_the_clients_view_follow_any_deletions() {
    for seed in 0..20 {
        let chance = &mut Chance::new(seed);
        let mut catalogue = with_grace(founded());
        let mut earlier = Catalogue::default();
        let mut visible = Catalogue::default();
        for _ in 0..60 {
            for _ in 0..1 + chance.below(6) {
                let [name, to] = [(); 2].map(|()| format!("t{}", chance.below(3)));
                let id = TopicId(catalogue.last_topic.saturating_sub(chance.below(4) as u32));
                let command = match chance.below(8) {
                    0 => create(&name, 1, 1),
                    1 => Command::PurgeTopic { name: topic(&name), id },
                    2..=4 => undelete(&name, id, &to),
                    _ => Command::DeleteTopicById { name: topic(&name), id, at: Timestamp(0) },
                };
                let _ = catalogue.apply(&command);
            }
            let snapshot =
                CatalogueRecord::Snapshot { catalogue: catalogue.clone(), at: Offset(0) };
            assert_eq!(CatalogueRecord::decode(&snapshot.encode()), Ok(snapshot), "{seed}");
            visible = catalogue.without_hidden((&earlier, &visible)).unwrap_or(catalogue.clone());
            earlier = catalogue.clone();
            let live = catalogue.topics.iter().filter(|(_, topic)| topic.deletion.is_none());
            assert!(visible.topics.iter().eq(live), "{seed}");
            let is_indexed = |it: &Topic| visible.topics.by_id(it.id).is_some();
            assert!(visible.topics.values().all(is_indexed), "{seed}");
            assert_eq!(visible.partition_count(), visible.topics.len(), "{seed}");
        }
    }
}
