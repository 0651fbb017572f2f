//! The registry in which other components look up this node's replicas.

use super::case_conflicts::TopicSpellings;
use super::partition::{ReplicaStartSpec, RunningReplica};
use super::shards::ReplicaShard;
use arc_swap::ArcSwap;
use duramen_actors::handle::PartitionHandle;
use duramen_api::image::ClusterImage;
use duramen_api::partition::{Partition as PartitionObject, PartitionState};
use duramen_hooks::knob;
use duramen_metadata::cluster::INTERNAL;
use duramen_model::{GroupId, TopicName};
use duramen_supervision::ActorPath;
use imbl::OrdMap;
use parking_lot::RwLock;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::futures::Notified;
use tokio::sync::{Notify, watch};

/// A smaller log is loaded within a fraction of a second, which is not worth reporting.
const LOADING_BYTES_MIN: u64 = 4 << 20;

/// The replicas on this node. Code on a shard thread must hold this instead of `Partitions`, which owns the shard
/// threads and would therefore keep the thread alive.
#[derive(Debug, Clone, Default)]
pub struct LocalReplicaRegistry(Arc<ReplicaRegistryInner>);

#[derive(Debug, Default)]
struct ReplicaRegistryInner {
    table: ArcSwap<ReplicasByTopic>,
    by_group: RwLock<BTreeMap<GroupId, Arc<LocalReplica>>>,
    spellings: RwLock<TopicSpellings>,
    /// Notified when replicas are added or removed.
    changes: Notify,
    /// Whether the node's startup is complete. See [`LocalReplicaRegistry::has_recovered`].
    has_recovered: AtomicBool,
    /// Whether the recorded replicas are still missing, because they wait for a migration.
    is_migrating: watch::Sender<bool>,
}

/// The replicas by topic and partition. Copies share their unchanged parts, so an update copies only changed topics.
type ReplicasByTopic = OrdMap<TopicName, Arc<BTreeMap<u32, Arc<LocalReplica>>>>;

/// A local replica with its topic and partition number.
pub(crate) type RegistryEntry = (TopicName, u32, Arc<LocalReplica>);

/// A replica that was assigned to this node.
#[derive(Debug)]
pub struct LocalReplica {
    pub plan: ReplicaStartSpec,
    pub slot: RunningOrAbsentReplica,
}

/// A running replica, or the reason why the replica was not started.
#[derive(Debug)]
pub enum RunningOrAbsentReplica {
    Started(RunningReplica),
    /// The replica was not started. Holds its path in the supervision tree, the reason, and the thread for it.
    Absent(ActorPath, String, ReplicaShard),
}

impl LocalReplica {
    /// Returns the running replica, if it was started.
    pub fn started(&self) -> Option<&RunningReplica> {
        match &self.slot {
            RunningOrAbsentReplica::Started(partition) => Some(partition),
            RunningOrAbsentReplica::Absent(..) => None,
        }
    }

    pub(super) fn shard(&self) -> &ReplicaShard {
        match &self.slot {
            RunningOrAbsentReplica::Started(partition) => &partition.shard,
            RunningOrAbsentReplica::Absent(.., shard) => shard,
        }
    }

    /// Returns whether the replica's topic is deleted or being restored, and so hidden from clients. The replica knows
    /// this before its node has read the catalogue.
    pub fn is_hidden(&self) -> bool {
        self.plan.settings.restoring().is_some()
            || self.plan.topic_partition.as_ref().is_some_and(|(topic, _)| topic.is_of_deleted())
    }

    /// Returns whether clients may use the replica under its name. Replicas follow the catalogue with a delay, in which the
    /// name may belong to another topic already, or to none.
    pub fn serves_clients(&self, image: &ClusterImage) -> bool {
        let has_lost_name = || {
            let (name, _) = self.plan.topic_partition.as_ref()?;
            let (id, _) = self.plan.group.partition()?;
            let topics = &image.with_hidden().topics;
            Some(topics.get(name).map_or_else(|| topics.by_id(id).is_some(), |it| it.id != id))
        };
        !(self.is_hidden() || image.has_loaded() && has_lost_name() == Some(true))
    }

    /// Returns whether the replica is recovering or restarting, and can be expected to serve soon. A replica that waits
    /// for free file descriptors or disk space does not count, because that wait can be long.
    pub fn is_about_to_serve(&self) -> bool {
        let (state, _) = self.state();
        matches!(state, PartitionState::Recovering | PartitionState::Restarting)
            && !self.is_unopened()
    }

    /// Returns whether the replica's log is not open yet because the process has too many open files or the disk is
    /// full.
    pub fn is_unopened(&self) -> bool {
        self.started().is_some_and(|one| one.handle.published().is_unopened())
    }

    /// Returns whether the replica is still reading a large log into memory, for a service or a key index. It votes and
    /// stores records meanwhile, but could not serve all requests as a leader. A log that is not open yet may be large.
    pub fn is_loading(&self) -> bool {
        let Some(started) = self.started().filter(|_| !self.is_hidden()) else { return false };
        let published = started.handle.published();
        let lacks_state =
            self.plan.settings.0.contains_key(INTERNAL) && published.state_bytes().is_none();
        let bytes_min = knob!("replicas.loading-bytes", LOADING_BYTES_MIN, [1, 4096]);
        (lacks_state || published.table().is_some_and(|table| table.is_loading()))
            && published.size_bytes().is_none_or(|bytes| bytes >= bytes_min)
    }

    /// Returns the replica's state, and the reason if something is wrong.
    pub fn state(&self) -> (PartitionState, String) {
        match &self.slot {
            RunningOrAbsentReplica::Started(partition) => partition.handle.state(),
            RunningOrAbsentReplica::Absent(_, reason, _) => {
                (PartitionState::Quarantined, reason.clone())
            }
        }
    }
}

impl LocalReplicaRegistry {
    pub fn is_migrating(&self) -> bool {
        *self.0.is_migrating.borrow()
    }

    pub(super) fn set_migrating(&self, is_migrating: bool) {
        self.0.is_migrating.send_replace(is_migrating);
    }

    /// Subscribes to [`LocalReplicaRegistry::is_migrating`].
    pub fn watch_migration(&self) -> watch::Receiver<bool> {
        self.0.is_migrating.subscribe()
    }

    /// Returns the handle of a partition, if its replica on this node was started.
    pub fn get(&self, topic: &str, partition: u32) -> Option<PartitionHandle> {
        let table = self.0.table.load();
        let local = table.get(topic)?.get(&partition)?;
        local.started().map(|started| started.handle.clone())
    }

    /// Like [`LocalReplicaRegistry::get`], but for clients' requests. Internal topics are read-only, and the
    /// replica must [serve clients](LocalReplica::serves_clients). If the whole node is read-only, `read_only` gives the reason.
    pub fn get_for_clients(
        &self,
        topic: &str,
        partition: u32,
        image: &ClusterImage,
        read_only: Option<&Arc<str>>,
    ) -> Option<PartitionObject> {
        let table = self.0.table.load();
        let local = table.get(topic)?.get(&partition).filter(|it| it.serves_clients(image))?;
        let started = local.started()?;
        let reason = match read_only {
            Some(reason) => Arc::clone(reason),
            None if local.plan.settings.0.contains_key(INTERNAL) => {
                "only the node itself appends to an internal topic".into()
            }
            None => return Some(started.object.clone()),
        };
        Some(PartitionObject::new(started.handle.clone().read_only(reason)))
    }

    pub fn local(&self, topic: &str, partition: u32) -> Option<Arc<LocalReplica>> {
        self.0.table.load().get(topic)?.get(&partition).cloned()
    }

    pub fn all(&self) -> Vec<RegistryEntry> {
        self.0.table.load().iter().flat_map(|(topic, here)| entries(topic, here)).collect()
    }

    /// Returns the topics that have a replica on this node.
    pub fn topics(&self) -> Vec<TopicName> {
        self.0.table.load().keys().cloned().collect()
    }

    /// Returns the local topics whose names differ from `name` only in case.
    pub(super) fn twins_of(&self, name: &TopicName) -> Vec<TopicName> {
        self.0.spellings.read().twins_of(name)
    }

    pub fn of_topics(&self, names: &BTreeSet<TopicName>) -> Vec<RegistryEntry> {
        let table = self.0.table.load();
        let found = names.iter().filter_map(|name| table.get_key_value(name));
        found.flat_map(|(topic, here)| entries(topic, here)).collect()
    }

    pub fn of_group(&self, group: GroupId) -> Option<Arc<LocalReplica>> {
        self.0.by_group.read().get(&group).cloned()
    }

    pub fn of_topic(&self, topic: &str) -> Vec<(u32, Arc<LocalReplica>)> {
        let table = self.0.table.load();
        let here = table.get(topic).into_iter().flat_map(|here| here.iter());
        here.map(|(n, local)| (*n, Arc::clone(local))).collect()
    }

    pub fn put(&self, started: Vec<RegistryEntry>) {
        // Update the `has_recovered` flag first, because the new replicas would otherwise look like an unfinished
        // startup of the node.
        self.has_recovered();
        self.insert(&started);
    }

    fn insert(&self, started: &[RegistryEntry]) {
        let groups = started.iter().map(|(_, _, local)| (local.plan.group, Arc::clone(local)));
        self.0.by_group.write().extend(groups);
        started.iter().for_each(|(topic, ..)| self.0.spellings.write().insert(topic));
        self.0.table.rcu(|table| {
            let mut table = ReplicasByTopic::clone(table);
            for (topic, partition, local) in started {
                let here = Arc::make_mut(table.entry(topic.clone()).or_default());
                here.insert(*partition, Arc::clone(local));
            }
            table
        });
        self.0.changes.notify_waiters();
    }

    /// Resolves when replicas are added or removed after this call.
    pub fn next_change(&self) -> Notified<'_> {
        self.0.changes.notified()
    }

    /// Waits until this node's replica of the Raft group has started, and returns its handle.
    pub async fn until_started(&self, group: GroupId) -> PartitionHandle {
        loop {
            let changed = self.next_change();
            if let Some(started) = self.of_group(group).as_ref().and_then(|it| it.started()) {
                return started.handle.clone();
            }
            changed.await;
        }
    }

    pub fn remove_replicas(&self, gone: &[RegistryEntry]) {
        for (_, _, local) in gone {
            self.0.by_group.write().remove(&local.plan.group);
        }
        self.0.table.rcu(|table| {
            let mut table = ReplicasByTopic::clone(table);
            for (topic, partition, _) in gone {
                if let Some(partitions) = table.get_mut(topic) {
                    Arc::make_mut(partitions).remove(partition);
                    if partitions.is_empty() {
                        table.remove(topic);
                    }
                }
            }
            table
        });
        let table = self.0.table.load();
        for (topic, ..) in gone.iter().filter(|(topic, ..)| !table.contains_key(topic)) {
            self.0.spellings.write().remove(topic);
        }
        self.0.changes.notify_waiters();
    }

    /// Whether the node's startup is complete, meaning that at some point no replica was still recovering or
    /// restarting.
    pub fn has_recovered(&self) -> bool {
        let flag = &self.0.has_recovered;
        if !flag.load(Ordering::Relaxed)
            && !self.is_migrating()
            && !self.all().iter().any(|here| here.2.is_about_to_serve())
        {
            flag.store(true, Ordering::Relaxed);
        }
        flag.load(Ordering::Relaxed)
    }

    /// Waits until each replica has recovered, is quarantined, or is waiting for file descriptors or disk space.
    pub async fn wait_until_recovered(&self) {
        let is_under_way = |(_, _, local): &RegistryEntry| local.is_about_to_serve();
        loop {
            // Wait for each replica, then check again, because others may have restarted meanwhile.
            let under_way: Vec<_> = self.all().into_iter().filter(is_under_way).collect();
            if under_way.is_empty() {
                self.0.has_recovered.fetch_or(!self.is_migrating(), Ordering::Relaxed);
                return;
            }
            for (_, _, local) in under_way {
                if let Some(started) = local.started() {
                    started.handle.wait_until(|| !local.is_about_to_serve()).await;
                }
            }
        }
    }

    /// The state of each replica.
    pub fn states(&self) -> Vec<PartitionState> {
        self.all().iter().map(|(_, _, local)| local.state().0).collect()
    }

    /// Returns whether all logs are closed and no thread is working on any of them.
    pub fn are_closed(&self) -> bool {
        let all = self.all();
        all.iter().all(|(_, _, local)| local.started().is_none_or(|one| one.plan.is_closed()))
    }
}

fn entries(
    topic: &TopicName,
    here: &BTreeMap<u32, Arc<LocalReplica>>,
) -> impl Iterator<Item = RegistryEntry> {
    here.iter().map(move |(number, local)| (topic.clone(), *number, Arc::clone(local)))
}
