//! The catalogue's topics, with their indexes. A copy of the table shares all topics with the original, so copying it,
//! changing a topic and comparing two versions each take time in proportion to what has changed.

use super::catalogue::{Placement, Topic};
use super::placement::NodeLoads;
use duramen_model::{GroupId, TopicId, TopicName};
use imbl::ordmap::DiffItem;
use imbl::{OrdMap, OrdSet};
use std::borrow::Borrow;
use std::ops::{Bound, Deref, DerefMut, Index};
use std::sync::Arc;

/// The topics of a cluster, in the order of their names.
#[derive(Debug, Clone, Default)]
pub struct TopicTable {
    by_name: OrdMap<TopicName, Arc<Topic>>,
    indexes: Indexes,
}

/// What is derived from the topics. Only the guards below can change a topic, so this cannot get out of date.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Indexes {
    names: OrdMap<TopicId, TopicName>,
    internal: OrdSet<TopicName>,
    restoring: OrdSet<TopicName>,
    compacted: OrdSet<TopicName>,
    /// The deleted topics, by the number of their deletion.
    deleted: OrdMap<u64, TopicName>,
    partition_count: usize,
    deleted_partition_count: usize,
    loads: NodeLoads,
}

impl TopicTable {
    pub fn get<Q: Ord + ?Sized>(&self, name: &Q) -> Option<&Topic>
    where
        TopicName: Borrow<Q>,
    {
        self.get_key_value(name).map(|(_, topic)| topic)
    }

    pub fn get_key_value<Q: Ord + ?Sized>(&self, name: &Q) -> Option<(&TopicName, &Topic)>
    where
        TopicName: Borrow<Q>,
    {
        self.by_name.get_key_value(name).map(|(name, topic)| (name, &**topic))
    }

    pub fn contains_key<Q: Ord + ?Sized>(&self, name: &Q) -> bool
    where
        TopicName: Borrow<Q>,
    {
        self.by_name.contains_key(name)
    }

    pub fn by_id(&self, id: TopicId) -> Option<(&TopicName, &Topic)> {
        self.get_key_value(self.indexes.names.get(&id)?)
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&TopicName, &Topic)> {
        self.by_name.iter().map(|(name, topic)| (name, &**topic))
    }

    /// Returns the topics whose names begin with `prefix`.
    pub fn with_prefix(&self, prefix: &str) -> impl Iterator<Item = (&TopicName, &Topic)> {
        let from = self.by_name.range::<_, str>((Bound::Included(prefix), Bound::Unbounded));
        let found = from.take_while(move |(name, _)| name.as_str().starts_with(prefix));
        found.map(|(name, topic)| (name, &**topic))
    }

    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &TopicName> {
        self.by_name.keys()
    }

    pub fn values(&self) -> impl DoubleEndedIterator<Item = &Topic> {
        self.iter().map(|(_, topic)| topic)
    }

    /// Returns the topics in which services keep their state.
    pub fn internal(&self) -> impl Iterator<Item = (&TopicName, &Topic)> {
        self.indexes.internal.iter().filter_map(|name| self.get_key_value(name))
    }

    /// Returns the topics that are being restored.
    pub fn restoring(&self) -> impl Iterator<Item = (&TopicName, &Topic)> {
        self.indexes.restoring.iter().filter_map(|name| self.get_key_value(name))
    }

    /// Returns the topics whose settings ask for compaction.
    pub fn compacted(&self) -> impl Iterator<Item = (&TopicName, &Topic)> {
        self.indexes.compacted.iter().filter_map(|name| self.get_key_value(name))
    }

    /// Returns the deleted topics, in the order of their deletions.
    pub fn deleted(&self) -> impl DoubleEndedIterator<Item = &Topic> {
        self.indexes.deleted.values().filter_map(|name| self.get(name))
    }

    pub fn by_deletion(&self, number: u64) -> Option<&Topic> {
        self.get(self.indexes.deleted.get(&number)?)
    }

    /// Returns the part of [`TopicTable::partition_count`] that belongs to deleted topics.
    pub(super) fn deleted_partition_count(&self) -> usize {
        self.indexes.deleted_partition_count
    }

    /// Returns the table without some topics, by updating the result for an `earlier` table.
    pub(super) fn filtered(
        &self,
        is_left_out: impl Fn(&Topic) -> bool,
        (earlier, its_result): (&Self, &Self),
    ) -> Self {
        let mut result = its_result.clone();
        // An id may move from one name to another, so all old entries must go first.
        let changed: Vec<_> = self.changed_since(earlier).collect();
        changed.iter().for_each(|name| _ = result.remove(*name));
        for name in changed {
            if let Some(topic) = self.by_name.get(name).filter(|topic| !is_left_out(topic)) {
                result.indexes.add(name, topic);
                result.by_name.insert(name.clone(), Arc::clone(topic));
            }
        }
        result
    }

    pub fn len(&self) -> usize {
        self.by_name.len()
    }

    pub fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    pub fn partition_count(&self) -> usize {
        self.indexes.partition_count
    }

    /// Returns whether a replica is joining or leaving any partition.
    pub fn has_moving_replicas(&self) -> bool {
        self.indexes.loads.has_moving_replicas()
    }

    pub(super) fn loads(&self) -> &NodeLoads {
        &self.indexes.loads
    }

    /// Returns the topics that were created, changed or deleted since this table was `before`.
    pub fn changed_since<'t>(&'t self, before: &'t Self) -> impl Iterator<Item = &'t TopicName> {
        before.by_name.diff(&self.by_name).map(|change| match change {
            DiffItem::Add(name, _) | DiffItem::Remove(name, _) => name,
            DiffItem::Update { new: (name, _), .. } => name,
        })
    }

    pub fn insert(&mut self, name: TopicName, topic: Topic) {
        self.remove(&name);
        self.indexes.add(&name, &topic);
        self.by_name.insert(name, Arc::new(topic));
    }

    /// Removes a topic, and returns whether it existed.
    pub fn remove<Q: Ord + ?Sized>(&mut self, name: &Q) -> bool
    where
        TopicName: Borrow<Q>,
    {
        let removed = self.by_name.remove_with_key(name);
        removed.inspect(|(name, topic)| self.indexes.remove(name, topic)).is_some()
    }

    pub fn get_mut<Q: Ord + ?Sized>(&mut self, name: &Q) -> Option<TopicMut<'_>>
    where
        TopicName: Borrow<Q>,
    {
        let (name, topic) = self.by_name.get_key_value_mut(name)?;
        self.indexes.remove(name, topic);
        Some(TopicMut { name, topic: Arc::make_mut(topic), indexes: &mut self.indexes })
    }

    pub fn by_id_mut(&mut self, id: TopicId) -> Option<TopicMut<'_>> {
        let name = self.indexes.names.get(&id)?.clone();
        self.get_mut(&name)
    }

    /// Like [`TopicTable::get_mut`], but does not index the topic's other partitions again.
    pub fn placement_mut(&mut self, group: GroupId) -> Option<PlacementMut<'_>> {
        let (id, number) = group.partition()?;
        let topic = self.by_name.get_mut(self.indexes.names.get(&id)?)?;
        let placement = Arc::make_mut(topic).partitions.get_mut(number as usize)?;
        self.indexes.loads.remove_placement(placement);
        Some(PlacementMut { placement, loads: &mut self.indexes.loads })
    }

    /// Calls `change` for each topic, in the order of their names.
    pub fn update_all(&mut self, mut change: impl FnMut(&TopicName, &mut Topic)) {
        for (name, before) in &self.by_name.clone() {
            let mut topic = Topic::clone(before);
            change(name, &mut topic);
            if topic != **before {
                self.insert(name.clone(), topic);
            }
        }
    }

    pub fn retain(&mut self, mut is_kept: impl FnMut(&TopicName, &Topic) -> bool) {
        for (name, topic) in &self.by_name.clone() {
            if !is_kept(name, topic) {
                self.remove(name);
            }
        }
    }
}

impl Indexes {
    fn add(&mut self, name: &TopicName, topic: &Topic) {
        self.names.insert(topic.id, name.clone());
        if topic.internal().is_some() {
            self.internal.insert(name.clone());
        }
        if topic.settings.restoring().is_some() {
            self.restoring.insert(name.clone());
        }
        if topic.settings.asks_compaction() {
            self.compacted.insert(name.clone());
        }
        if let Some(deletion) = &topic.deletion {
            self.deleted.insert(deletion.number, name.clone());
            self.deleted_partition_count += topic.partitions.len();
        }
        self.partition_count += topic.partitions.len();
        topic.partitions.iter().for_each(|placement| self.loads.add_placement(placement));
    }

    fn remove(&mut self, name: &TopicName, topic: &Topic) {
        self.names.remove(&topic.id);
        self.internal.remove(name);
        self.compacted.remove(name);
        self.restoring.remove(name);
        if let Some(deletion) = &topic.deletion {
            self.deleted.remove(&deletion.number);
            self.deleted_partition_count -= topic.partitions.len();
        }
        self.partition_count -= topic.partitions.len();
        topic.partitions.iter().for_each(|placement| self.loads.remove_placement(placement));
    }
}

/// A topic that is being changed. It is indexed again when this guard is dropped.
#[derive(Debug)]
pub struct TopicMut<'t> {
    name: &'t TopicName,
    topic: &'t mut Topic,
    indexes: &'t mut Indexes,
}

impl Drop for TopicMut<'_> {
    fn drop(&mut self) {
        self.indexes.add(self.name, self.topic);
    }
}

impl Deref for TopicMut<'_> {
    type Target = Topic;

    fn deref(&self) -> &Topic {
        self.topic
    }
}

impl DerefMut for TopicMut<'_> {
    fn deref_mut(&mut self) -> &mut Topic {
        self.topic
    }
}

/// A placement that is being changed. Its replicas are counted again when this guard is dropped.
#[derive(Debug)]
pub struct PlacementMut<'t> {
    placement: &'t mut Placement,
    loads: &'t mut NodeLoads,
}

impl Drop for PlacementMut<'_> {
    fn drop(&mut self) {
        self.loads.add_placement(self.placement);
    }
}

impl Deref for PlacementMut<'_> {
    type Target = Placement;

    fn deref(&self) -> &Placement {
        self.placement
    }
}

impl DerefMut for PlacementMut<'_> {
    fn deref_mut(&mut self) -> &mut Placement {
        self.placement
    }
}

impl PartialEq for TopicTable {
    fn eq(&self, other: &Self) -> bool {
        self.changed_since(other).next().is_none()
    }
}

impl Eq for TopicTable {}

impl<Q: Ord + ?Sized> Index<&Q> for TopicTable
where
    TopicName: Borrow<Q>,
{
    type Output = Topic;

    fn index(&self, name: &Q) -> &Topic {
        &self.by_name[name]
    }
}

impl<'t> IntoIterator for &'t TopicTable {
    type Item = (&'t TopicName, &'t Topic);
    type IntoIter = Box<dyn Iterator<Item = Self::Item> + Send + 't>;

    fn into_iter(self) -> Self::IntoIter {
        Box::new(self.iter())
    }
}

impl FromIterator<(TopicName, Topic)> for TopicTable {
    fn from_iter<I: IntoIterator<Item = (TopicName, Topic)>>(topics: I) -> Self {
        let mut table = Self::default();
        topics.into_iter().for_each(|(name, topic)| table.insert(name, topic));
        table
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{INTERNAL, RESTORING, Replica, ReplicaState, TopicSettings};
    use duramen_model::{Chance, NodeId, ReplicaId};
    use std::collections::{BTreeMap, BTreeSet};

    fn draw_placement(chance: &mut Chance) -> Placement {
        let states = [ReplicaState::Joining, ReplicaState::Member, ReplicaState::Leaving];
        let replicas = (0..chance.below(4)).map(|_| Replica {
            id: ReplicaId::new(NodeId(1 + chance.below(5) as u32), 1),
            state: states[chance.below(3) as usize],
        });
        Placement { replicas: replicas.collect(), ..Placement::default() }
    }

    fn draw_topic(id: TopicId, chance: &mut Chance) -> Topic {
        let setting = [INTERNAL, RESTORING, "cleanup", "plugins"][chance.below(4) as usize];
        let settings = TopicSettings([(setting.into(), "compact".into())].into());
        let partitions = (0..=chance.below(3)).map(|_| draw_placement(chance)).collect();
        Topic {
            id,
            replication_factor: 3,
            settings,
            partitions,
            resized: None,
            deletion: None,
            undeleted_at: None,
        }
    }

    #[test]
    fn indexes_and_differences_agree_with_a_plain_map_after_any_changes() {
        for seed in 0..20 {
            let mut chance = Chance::new(seed);
            let (mut table, mut model) = (TopicTable::default(), BTreeMap::new());
            for _ in 0..60 {
                let (table_before, model_before) = (table.clone(), model.clone());
                for _ in 0..1 << chance.below(7) {
                    let id = TopicId(1 + chance.below(400) as u32);
                    let name = TopicName::new(&format!("t{}", id.0)).unwrap();
                    let topic = draw_topic(id, &mut chance);
                    match (chance.below(4), model.get_mut(&name)) {
                        (0, _) => assert_eq!(table.remove(&name), model.remove(&name).is_some()),
                        (1, Some(known)) => {
                            *table.by_id_mut(id).unwrap() = topic.clone();
                            *known = topic;
                        }
                        (2, Some(Topic { partitions, .. })) => {
                            partitions[0] = draw_placement(&mut chance);
                            let group = GroupId::partition_of(id, 0);
                            *table.placement_mut(group).unwrap() = partitions[0].clone();
                        }
                        _ => {
                            table.insert(name.clone(), topic.clone());
                            model.insert(name, topic);
                        }
                    }
                }
                assert!(table.iter().eq(&model) && table_before.iter().eq(&model_before), "{seed}");
                assert_eq!(table.indexes, TopicTable::from_iter(model.clone()).indexes, "{seed}");
                let compacted = model.iter().filter(|(_, topic)| topic.settings.asks_compaction());
                assert!(table.compacted().eq(compacted), "{seed}");
                let names: BTreeSet<_> = model.keys().chain(model_before.keys()).collect();
                let changed =
                    names.into_iter().filter(|it| model.get(*it) != model_before.get(*it));
                assert!(table.changed_since(&table_before).eq(changed), "{seed}");
            }
        }
    }
}
