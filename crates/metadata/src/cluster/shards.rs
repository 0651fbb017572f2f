//! Tracks which partitions of a work queue namespace are in use as its shards.
//!
//! ```text
//!  0 ─────────── keyed ─────────── active ─────────── used ─────────── partitions
//!   all messages      those without       draining:         retired: empty, and used
//!                     a unique key        nothing new       again if the namespace grows
//! ```

use super::catalogue::{Catalogue, Topic, TopicSettings};
use super::command::{Outcome, Rejection, RejectionKind};
use duramen_model::{NodeId, TopicId, TopicName};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shards {
    /// The number of shards that the namespace was created with. Messages with a unique key go only to these shards, so
    /// resizing the namespace never moves a key to another shard.
    pub keyed: u32,
    /// The number of shards that accept messages.
    pub active: u32,
    /// The number of queue shards that may hold messages: the active shards plus those that are draining.
    pub used: u32,
    /// The number of times that the namespace was resized.
    pub generation: u64,
}

impl Topic {
    /// Returns the shard counts of the work queue namespace that this topic stores.
    pub fn shards(&self) -> Shards {
        let all = self.partitions.len() as u32;
        self.resized.unwrap_or(Shards { keyed: all, active: all, used: all, generation: 0 })
    }
}

impl Catalogue {
    pub(super) fn resize_namespace(
        &mut self,
        name: &TopicName,
        active: u32,
        absent: &[NodeId],
    ) -> Result<Outcome, Rejection> {
        let topic = self.topics.get(name).filter(|topic| topic.internal().is_some());
        let topic = topic.ok_or_else(|| {
            Rejection::new(RejectionKind::NotFound, format!("there is no namespace {name}"))
        })?;
        let Shards { keyed, used, generation, .. } = topic.shards();
        topic.shards().check_resize(name, active)?;
        let partitions = active.max(topic.partitions.len() as u32);
        self.alter_topic(name, Some(partitions), None, &TopicSettings::default(), absent)?;
        if let Some(mut topic) = self.topics.get_mut(name) {
            let used = used.max(active);
            let generation = generation.saturating_add(1);
            topic.resized = Some(Shards { keyed, active, used, generation });
        }
        Ok(Outcome::Done)
    }

    /// Takes a queue shard out of use after its leader has reported it as drained. The report is ignored if the
    /// namespace was resized after `generation`, because the shard may then have accepted new messages.
    pub(super) fn retire_shard(&mut self, id: TopicId, shard: u32, generation: u64) -> Outcome {
        let mut topic = self.topics.by_id_mut(id);
        if let Some(shards) = topic.as_mut().and_then(|topic| topic.resized.as_mut())
            && shards.generation == generation
            && shards.next_to_retire() == Some(shard)
        {
            shards.used = shard;
        }
        Outcome::Done
    }
}

impl Shards {
    /// Checks that the namespace `name` may be resized so that `active` shards accept messages.
    ///
    /// # Errors
    /// Fails if `active` is less than the initial number of shards.
    pub fn check_resize(&self, name: &TopicName, active: u32) -> Result<(), Rejection> {
        let keyed = self.keyed;
        if active < keyed {
            return Err(Rejection::invalid(format!(
                "the namespace {name} began with {keyed} shards, which hold its unique keys and \
                 cannot be drained: give {keyed} or more"
            )));
        }
        Ok(())
    }

    /// Returns the highest-numbered shard in use if it is draining. That shard is the next to be retired.
    pub fn next_to_retire(&self) -> Option<u32> {
        (self.active..self.used).next_back()
    }

    pub(super) fn fits(&self, partitions: usize) -> bool {
        [1, self.keyed, self.active, self.used, partitions as u32].is_sorted()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{Command, INTERNAL, NodeReport, Placement};
    use duramen_model::Feature;

    #[test]
    fn shards_are_added_drained_and_retired_only_by_a_current_report() {
        let node = serde_json::json!({"uuid": "u", "name": "n", "rpc_addr": "a", "gossip_addr": "",
            "version": "", "protocol_min": 1, "protocol_max": Feature::QueueShards.since() - 1, "labels": {}});
        let node: NodeReport = serde_json::from_value(node).unwrap();
        let mut catalogue = Catalogue::default();
        catalogue.apply(&Command::Found { cluster_id: "c".into(), node }).unwrap();
        let name = catalogue.topics.keys().next().unwrap().clone();
        let mut topic = catalogue.topics.get_mut(&name).unwrap();
        topic.settings.0.insert(INTERNAL.into(), "queue".into());
        topic.partitions.push(Placement::default());
        drop(topic);
        let topic = catalogue.topics[&name].id;
        let resize = |shards| Command::ResizeNamespace { name: name.clone(), shards };
        let retire = |shard, generation| Command::RetireShard { topic, shard, generation };
        assert_eq!(catalogue.apply(&resize(4)).unwrap_err().kind, RejectionKind::NotNow);
        catalogue.protocol = Feature::QueueShards.since();
        assert_eq!(catalogue.apply(&resize(1)).unwrap_err().kind, RejectionKind::Invalid);
        for (command, active, used) in [
            (resize(4), 4, 4),
            (retire(3, 1), 4, 4),
            (resize(2), 2, 4),
            (retire(3, 1), 2, 4),
            (retire(2, 2), 2, 4),
            (retire(3, 2), 2, 3),
            (retire(2, 2), 2, 2),
            (resize(3), 3, 3),
        ] {
            catalogue.apply(&command).unwrap();
            let shards = catalogue.topics[&name].shards();
            assert_eq!(
                (shards.keyed, shards.active, shards.used),
                (2, active, used),
                "{command:?}"
            );
            assert_eq!(catalogue.fault(), None);
        }
    }
}
