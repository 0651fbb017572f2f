//! Resolves a topic name for responses that must not be stale. Such a response may say that something does not exist,
//! that a value is current, or that the condition of a write holds.
//!
//! A node's catalogue can be out of date, so the node may not know that a topic was deleted and recreated under the
//! same name. Confirming a partition's leadership is not enough to detect this. If the deleted topic had one replica,
//! that replica still forms a majority of its Raft group. A response that must not be stale therefore needs a
//! [`FreshlyResolvedTopic`], which can only be obtained after the controller has confirmed that the catalogue is up to
//! date. A read may run during that confirmation, through [`read_while_confirming`].

use super::confirm::{catch_up_if_unknown, is_confirmed};
use super::keys::KeyValueTopicMetadata;
use super::topics::{LocalOrRemotePartition, TopicError, Topics};
use duramen_hooks::injected::{InjectedBug, is_injected};
use duramen_model::TopicName;
use futures_util::future::{Either, select};
use std::pin::pin;

/// Proof that a topic name referred to this topic at some moment after the request arrived.
#[derive(Debug, Clone, Copy)]
pub struct FreshlyResolvedTopic(KeyValueTopicMetadata);

/// The topic of a read that runs inside [`read_while_confirming`], which discards the result unless the controller
/// confirms this topic.
#[derive(Debug, Clone, Copy)]
pub struct LinearizableReadTopic(KeyValueTopicMetadata);

/// The topic in which a key is to be read. The variant says whether the result may be stale.
#[derive(Debug, Clone, Copy)]
pub enum FreshOrStaleTopicMetadata {
    /// The read sees every write that was acknowledged before it.
    Current(LinearizableReadTopic),
    /// The client accepts old values, including those of a topic that has since been deleted.
    Stale(KeyValueTopicMetadata),
}

/// The reason why a topic name could not be resolved. All errors except [`ResolveTopicError::Topic`] are retriable.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ResolveTopicError {
    /// The name is invalid, or there is no such topic or partition.
    #[error(transparent)]
    Topic(#[from] TopicError),
    /// The controller did not confirm in time that this node's catalogue is up to date.
    #[error(
        "no majority has confirmed that this node's view of {topic} is current: try again, or use \
         another node (`get` and `consume` also work with --stale, and other reads without \
         linearizable consistency)"
    )]
    Unconfirmed {
        /// The requested name.
        topic: String,
    },
    /// Even a stale read cannot be served, because the node has not yet learnt what was committed before it started.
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

impl FreshlyResolvedTopic {
    /// Looks up a topic name after this node has applied every catalogue change that was committed before the call. The
    /// result is valid only for requests that arrived before the call.
    ///
    /// # Errors
    /// Returns a [`ResolveTopicError`] if the name is invalid or unknown, or the catalogue cannot be confirmed as current.
    pub async fn confirm(topics: &Topics, name: &str) -> Result<Self, ResolveTopicError> {
        TopicName::new(name).map_err(TopicError::from)?;
        if is_injected(InjectedBug::CatalogueNotConfirmed) {
            catch_up_if_unknown(topics, name, 0).await?;
        } else if !is_confirmed(topics.confirm_catalogue()).await {
            return Err(ResolveTopicError::Unconfirmed { topic: name.into() });
        }
        Ok(Self(look_up_keyed_topic(topics, name)?))
    }

    /// Resolves the topic name in a request that another node has forwarded. Before it responds to its client, that node
    /// confirms that the name belongs to the topic `id`. This node therefore contacts the controller again only if its
    /// own catalogue entry for the topic may be stale.
    ///
    /// # Errors
    /// Returns a [`ResolveTopicError`] if `confirm` fails, or if the name now belongs to a topic with another id.
    pub async fn forwarded(
        topics: &Topics,
        name: &str,
        id: u32,
    ) -> Result<Self, ResolveTopicError> {
        // If the topic is a key-value table, this node's catalogue entry cannot be stale, because a table's partition
        // count never changes. Other topics can gain partitions or become tables.
        if let Some(table) =
            topics.keyed_topic(name).filter(|known| known.id == id && known.is_table)
        {
            return Ok(Self(table));
        }
        let current = Self::confirm(topics, name).await?;
        if current.0.id != id && !is_injected(InjectedBug::CatalogueNotConfirmed) {
            return Err(ResolveTopicError::Recreated { topic: name.into() });
        }
        Ok(current)
    }

    /// The topic's id and partitioning.
    pub fn layout(self) -> KeyValueTopicMetadata {
        self.0
    }
}

impl LinearizableReadTopic {
    /// The topic's id and partitioning.
    pub fn layout(self) -> KeyValueTopicMetadata {
        self.0
    }
}

impl FreshOrStaleTopicMetadata {
    /// Looks the name up in this node's catalogue, which may be arbitrarily stale.
    ///
    /// # Errors
    /// Fails if the topic does not exist, or if this node does not know yet whether it exists.
    pub async fn stale(
        topics: &Topics,
        name: &str,
        partition: u32,
    ) -> Result<Self, ResolveTopicError> {
        catch_up_if_unknown(topics, name, partition).await?;
        match look_up_keyed_topic(topics, name) {
            Err(TopicError::NotKnownYet { topic }) if !topics.is_current() => {
                Err(ResolveTopicError::NotCaughtUp { topic })
            }
            listed => Ok(Self::Stale(listed?)),
        }
    }

    /// The topic's id and partitioning.
    pub fn layout(self) -> KeyValueTopicMetadata {
        match self {
            Self::Current(topic) => topic.layout(),
            Self::Stale(topic) => topic,
        }
    }
}

/// Reads from the topic that this node has `listed` while `confirmation` is under way, so that their round trips overlap.
///
/// The result counts only if the confirmed topic is the listed one. Otherwise `read` runs again, so it must change
/// nothing. It also runs again if it failed before the confirmation, because a stale catalogue may have been the cause.
/// So it does if `is_outdated` finds that the confirmed catalogue contradicts the result.
///
/// # Errors
/// Returns the error of `confirmation`, or else that of `read`.
pub async fn read_while_confirming<T, E, F>(
    listed: Option<KeyValueTopicMetadata>,
    confirmation: impl Future<Output = Result<FreshlyResolvedTopic, ResolveTopicError>>,
    read: impl Fn(LinearizableReadTopic) -> F,
    is_outdated: impl Fn(&T) -> bool,
) -> Result<T, E>
where
    E: From<ResolveTopicError>,
    F: Future<Output = Result<T, E>>,
{
    let confirmation = pin!(confirmation);
    let confirmed = if let Some(listed) = listed {
        let early_read = pin!(read(LinearizableReadTopic(listed)));
        match select(confirmation, early_read).await {
            Either::Left((confirmed, early_read)) => {
                let confirmed = confirmed?;
                if confirmed.0 == listed {
                    let value = early_read.await?;
                    if !is_outdated(&value) {
                        return Ok(value);
                    }
                }
                confirmed
            }
            Either::Right((result, confirmation)) => {
                let confirmed = confirmation.await?;
                if confirmed.0 == listed && result.as_ref().is_ok_and(|value| !is_outdated(value)) {
                    return result;
                }
                confirmed
            }
        }
    } else {
        confirmation.await?
    };
    read(LinearizableReadTopic(confirmed.0)).await
}

fn look_up_keyed_topic(topics: &Topics, name: &str) -> Result<KeyValueTopicMetadata, TopicError> {
    match topics.keyed_topic(name) {
        Some(topic) => Ok(topic),
        None => {
            // This lookup is made only for its error message, which lists the existing topics if the catalogue is
            // complete.
            topics.partition(name, 0)?;
            Err(TopicError::NotKnownYet { topic: name.into() })
        }
    }
}

/// Finds a partition of the topic that has both this name and this id. Never returns a replica of an earlier or later
/// topic with the same name.
///
/// # Errors
/// Returns a [`ResolveTopicError`] if the partition is not found, or if the name belongs to a topic with another id.
pub fn partition_by_id(
    topics: &Topics,
    name: &str,
    id: u32,
    partition: u32,
) -> Result<LocalOrRemotePartition, ResolveTopicError> {
    // Replicas start and stop on another thread, so the topic id is checked both before and after the lookup.
    let has_other_replica = || ![0, id].contains(&topics.topic_id(name, partition));
    let had_other_replica = has_other_replica();
    let found = topics.partition(name, partition);
    let is_recreated = match &found {
        Ok(_) => had_other_replica || has_other_replica(),
        Err(_) => topics.keyed_topic(name).is_some_and(|listed| listed.id != id),
    };
    if is_recreated {
        return Err(ResolveTopicError::Recreated { topic: name.into() });
    }
    Ok(found?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;
    use std::time::Duration;
    use tokio::time::{Instant, sleep};

    type Outcome = Result<KeyValueTopicMetadata, ResolveTopicError>;

    const CONFIRMATION_SECONDS: u64 = 2;

    fn topic(id: u32, partitions: u32) -> KeyValueTopicMetadata {
        KeyValueTopicMetadata::new("cluster", id, partitions, false)
    }

    fn error() -> ResolveTopicError {
        ResolveTopicError::Unconfirmed { topic: "t".into() }
    }

    /// Reads at a node that lists `topic(1, 1)`. Returns the topic that the result came from, and the elapsed seconds.
    async fn run(confirmed: Outcome, read_seconds: u64, fails_once: bool) -> (Outcome, u64) {
        let start = Instant::now();
        let confirmation = async {
            sleep(Duration::from_secs(CONFIRMATION_SECONDS)).await;
            confirmed.map(FreshlyResolvedTopic)
        };
        let fails_next = Cell::new(fails_once);
        let read = |topic: LinearizableReadTopic| {
            let outcome = if fails_next.take() { Err(error()) } else { Ok(topic.layout()) };
            async move {
                sleep(Duration::from_secs(read_seconds)).await;
                outcome
            }
        };
        let outcome = read_while_confirming(Some(topic(1, 1)), confirmation, read, |_| false).await;
        (outcome, start.elapsed().as_secs())
    }

    #[tokio::test(start_paused = true)]
    async fn a_read_overlaps_the_confirmation() {
        assert_eq!(run(Ok(topic(1, 1)), 1, false).await, (Ok(topic(1, 1)), CONFIRMATION_SECONDS));
        assert_eq!(run(Ok(topic(1, 1)), 3, false).await, (Ok(topic(1, 1)), 3));
    }

    #[tokio::test(start_paused = true)]
    async fn no_result_counts_without_the_confirmation() {
        for read_seconds in [1, 3] {
            assert_eq!(run(Err(error()), read_seconds, false).await.0, Err(error()));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_finished_read_is_repeated_if_the_topic_has_changed() {
        for changed in [topic(2, 1), topic(1, 2)] {
            assert_eq!(run(Ok(changed), 1, false).await.0, Ok(changed));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_running_read_is_replaced_if_the_topic_has_changed() {
        for fails_once in [false, true] {
            assert_eq!(run(Ok(topic(2, 1)), 3, fails_once).await.0, Ok(topic(2, 1)));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_result_that_the_confirmed_catalogue_contradicts_is_read_again() {
        for read_seconds in [1, 3] {
            let start_offset = Cell::new(0_u64);
            let confirmation = async {
                sleep(Duration::from_secs(CONFIRMATION_SECONDS)).await;
                start_offset.set(5);
                Ok(FreshlyResolvedTopic(topic(1, 1)))
            };
            let read = |_: LinearizableReadTopic| {
                let offset = start_offset.get();
                async move {
                    sleep(Duration::from_secs(read_seconds)).await;
                    Ok::<_, ResolveTopicError>(offset)
                }
            };
            let is_deleted = |offset: &u64| *offset < start_offset.get();
            let found = read_while_confirming(Some(topic(1, 1)), confirmation, read, is_deleted);
            assert_eq!(found.await, Ok(5));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_error_counts_only_after_the_confirmation() {
        assert_eq!(run(Ok(topic(1, 1)), 1, true).await.0, Ok(topic(1, 1)));
        assert_eq!(run(Ok(topic(1, 1)), 3, true).await.0, Err(error()));
    }
}
