//! Keeps positions with their topic. A topic that is created again under the same name has another number, so a position
//! holds that number, and is removed once the catalogue shows that its topic is gone.

use super::TopicList;
use super::group::Group;
use super::stored;
use super::turn::GroupStep;
use duramen_metadata::injected::{InjectedBug, is_injected};
use duramen_model::{TopicId, TopicName};
use std::fmt;
use std::sync::Arc;

/// The topics of the cluster, as far as this node has read the catalogue.
pub trait Topics: Send + Sync + fmt::Debug {
    /// The number of the topic that has this name.
    fn number(&self, name: &TopicName) -> Option<TopicId>;

    /// Differs after every change that concerns positions.
    fn version(&self) -> TopicsVersion;

    /// All topics; `None` if they are as in `known`.
    fn list(&self, known: &TopicList) -> Option<TopicList>;
}

/// A state of the catalogue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TopicsVersion {
    /// The number of the newest topic, deleted or not.
    pub newest: TopicId,
    /// How many topics were deleted.
    pub deleted: usize,
    /// Whether all nodes can read positions with the number of their topic.
    pub stores_numbers: bool,
    /// Whether all nodes can read members with the epoch of each partition.
    pub stores_epochs: bool,
}

impl Group {
    /// Removes the positions of deleted topics. One that was stored without a number is taken to belong to the topic
    /// that has its name, once the catalogue is confirmed: an older one may lack that topic.
    pub fn reconcile(&mut self, turn: &mut GroupStep) {
        self.update_topic_list(turn);
        let topics = Arc::clone(&turn.topics);
        let version = topics.version();
        let is_confirmed = turn.are_topics_confirmed;
        if self.reconciled.replace((version, is_confirmed)) == Some((version, is_confirmed)) {
            return;
        }
        self.remove_positions(
            // An earlier coordinator may have known topics that this node has yet to read of.
            |at, committed| match (committed.topic, topics.number(&at.topic)) {
                (Some(own), Some(now)) => own < now && !is_injected(InjectedBug::PositionsByName),
                (Some(own), None) => own <= version.newest,
                (None, now) => is_confirmed && now.is_none(),
            },
            turn,
        );
        for (at, committed) in self.positions.iter_mut().filter(|_| is_confirmed) {
            committed.topic = committed.topic.or_else(|| topics.number(&at.topic));
        }
    }

    /// Stores up to `count` older positions again, with the number of their topic. Returns whether none is left.
    pub fn store_numbers(&mut self, count: usize, turn: &mut GroupStep) -> bool {
        if !turn.topics.version().stores_numbers {
            return true;
        }
        let all = self.positions.iter_mut();
        let mut left = all.filter(|(_, known)| !known.stores_topic && known.topic.is_some());
        for (at, committed) in left.by_ref().take(count) {
            committed.stores_topic = true;
            // Older versions did not renew the time of a position that members committed again and again.
            if !self.members.is_empty() {
                committed.at = turn.now.wall;
            }
            turn.change(stored::position_key(&self.id, at), Some(stored::position(committed)));
        }
        left.next().is_none()
    }
}
