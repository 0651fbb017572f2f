//! Resolves a topic's name for responses that must not be stale: that something does not exist, that a value is
//! current, or that a write's condition holds.
//!
//! A node's catalogue can be out of date, and a name can belong to a new topic after a deletion. Confirming a
//! partition's leadership does not reveal that: if the deleted topic had one replica, that replica is still a majority
//! of its Raft group. Such responses therefore need a [`CurrentTopic`], which can only be obtained after the controller
//! has confirmed that the catalogue is up to date.

use super::confirm::{catch_up_if_unknown, is_confirmed};
use super::keys::KeyedTopic;
use super::topics::{Found, TopicError, Topics};
use duramen_metadata::injected::{InjectedBug, is_injected};
use duramen_model::TopicName;

/// Proof that a topic name referred to this topic at some moment after the request arrived.
#[derive(Debug, Clone, Copy)]
pub struct CurrentTopic(KeyedTopic);

/// The topic of a read by key.
#[derive(Debug, Clone, Copy)]
pub enum TopicToRead {
    /// The read sees every write that was acknowledged before it.
    Current(CurrentTopic),
    /// The client accepts old values, including those of a topic that has since been deleted.
    Stale(KeyedTopic),
}

/// The reason why a topic name could not be resolved. All errors except [`ResolveError::Topic`] are retriable.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ResolveError {
    /// The name is invalid, or there is no such topic or partition.
    #[error(transparent)]
    Topic(#[from] TopicError),
    /// The controller did not confirm this node's catalogue in time.
    #[error(
        "no majority has confirmed that this node's view of {topic} is current: try again, or use \
         another node (a read by key also works with --stale, and a read of records without \
         --consistency linearizable)"
    )]
    Unconfirmed {
        /// The requested name.
        topic: String,
    },
    /// A stale read found nothing, because the node does not know what was committed before its start.
    #[error(
        "this node has not reached a majority since it started, so it does not know what is \
         committed in {topic}: read at a node that has kept running, or start more nodes"
    )]
    NotCaughtUp {
        /// The requested name.
        topic: String,
    },
    /// The name now belongs to a different topic than the one that the request is for.
    #[error(
        "{topic} was deleted and created again, and not all nodes have applied that: try again"
    )]
    Recreated {
        /// The requested name.
        topic: String,
    },
}

impl CurrentTopic {
    /// Waits until this node has applied every catalogue change that was committed before the call, and then looks
    /// the name up. Call it after the request has arrived.
    ///
    /// # Errors
    /// [`ResolveError`].
    pub async fn confirm(topics: &Topics, name: &str) -> Result<Self, ResolveError> {
        TopicName::new(name).map_err(TopicError::from)?;
        if is_injected(InjectedBug::CatalogueNotConfirmed) {
            catch_up_if_unknown(topics, name, 0).await?;
        } else if !is_confirmed(topics.confirm_catalogue()).await {
            return Err(ResolveError::Unconfirmed { topic: name.into() });
        }
        Ok(Self(look_up_keyed_topic(topics, name)?))
    }

    /// Resolves the name of a request that another node has forwarded. That node has confirmed `id` after the request
    /// arrived there, so a second confirmation is needed only if this node's catalogue may lack something.
    ///
    /// # Errors
    /// [`ResolveError`].
    pub async fn forwarded(topics: &Topics, name: &str, id: u32) -> Result<Self, ResolveError> {
        // The local entry of a table cannot be stale, because its partition count never changes. Other topics can gain
        // partitions or become tables.
        if let Some(table) = topics.keyed(name).filter(|known| known.id == id && known.is_table) {
            return Ok(Self(table));
        }
        let current = Self::confirm(topics, name).await?;
        if current.0.id != id && !is_injected(InjectedBug::CatalogueNotConfirmed) {
            return Err(ResolveError::Recreated { topic: name.into() });
        }
        Ok(current)
    }

    /// The topic's id and partitioning.
    pub fn layout(self) -> KeyedTopic {
        self.0
    }
}

impl TopicToRead {
    /// Looks the name up in this node's catalogue, which may be arbitrarily stale.
    ///
    /// # Errors
    /// The topic does not exist, or this node cannot tell.
    pub async fn stale(topics: &Topics, name: &str, partition: u32) -> Result<Self, ResolveError> {
        catch_up_if_unknown(topics, name, partition).await?;
        match look_up_keyed_topic(topics, name) {
            Err(TopicError::NotKnownYet { topic }) if !topics.is_current() => {
                Err(ResolveError::NotCaughtUp { topic })
            }
            listed => Ok(Self::Stale(listed?)),
        }
    }

    /// The topic's id and partitioning.
    pub fn layout(self) -> KeyedTopic {
        match self {
            Self::Current(topic) => topic.layout(),
            Self::Stale(topic) => topic,
        }
    }
}

fn look_up_keyed_topic(topics: &Topics, name: &str) -> Result<KeyedTopic, TopicError> {
    match topics.keyed(name) {
        Some(topic) => Ok(topic),
        None => {
            // This lookup is made only for its error message, which lists the existing topics if the catalogue is
            // complete.
            topics.partition(name, 0)?;
            Err(TopicError::NotKnownYet { topic: name.into() })
        }
    }
}

/// Finds a partition of the topic with this id. It never returns a replica of an earlier or later topic of that name.
///
/// # Errors
/// [`ResolveError`].
pub fn partition_by_id(
    topics: &Topics,
    name: &str,
    id: u32,
    partition: u32,
) -> Result<Found, ResolveError> {
    // Replicas start and stop on another thread, so the topic id is checked both before and after the lookup.
    let has_other_replica = || ![0, id].contains(&topics.topic_id(name, partition));
    let had_other_replica = has_other_replica();
    let found = topics.partition(name, partition);
    let is_recreated = match &found {
        Ok(_) => had_other_replica || has_other_replica(),
        Err(_) => topics.keyed(name).is_some_and(|listed| listed.id != id),
    };
    if is_recreated {
        return Err(ResolveError::Recreated { topic: name.into() });
    }
    Ok(found?)
}
