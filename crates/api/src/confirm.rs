//! A leader that is cut off does not know at once that it was replaced. So before it gives an answer that stores
//! nothing but claims an end, an absence, a position or an effect, a majority confirms that it still leads.

use super::control::Answering;
use super::partition::{PartitionApi, ReadError};
use super::topics::{TopicError, Topics};
use duramen_model::{Offset, Term};
use std::pin::pin;
use std::time::Duration;

/// How often a replica that waits for the majority looks whether it has stepped down.
const LOOK_INTERVAL: Duration = Duration::from_millis(50);

/// How long a request waits for this node to catch up with the catalogue.
const CATALOGUE_WAIT_MAX: Duration = Duration::from_secs(2);

/// Why leadership is not confirmed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unconfirmed {
    /// The replica does not lead in that term.
    NotLeader,
    /// It has not stepped down, but no majority has answered yet.
    NotYet,
}

/// Confirms that this replica led in `term` at a moment after the call. Returns the end of all that was committed
/// by then.
///
/// # Errors
/// [`Unconfirmed`].
pub async fn confirm_leadership<P: PartitionApi>(
    partition: &P,
    term: Term,
) -> Result<Offset, Unconfirmed> {
    let mut read = pin!(partition.read_index());
    loop {
        let end = tokio::time::timeout(LOOK_INTERVAL, &mut read).await;
        if partition.leads() != Some(term) {
            return Err(Unconfirmed::NotLeader);
        }
        if let Ok(end) = end {
            return end.map_err(|_| Unconfirmed::NotYet);
        }
    }
}

/// If `offset` is beyond the high watermark, waits until this replica has all that was committed before the call.
/// "Out of range" makes readers start over, and the replica may only be behind.
///
/// # Errors
/// Those of [`PartitionApi::read_index`].
pub async fn catch_up_to<P: PartitionApi>(partition: &P, offset: Offset) -> Result<(), ReadError> {
    if offset > partition.high_watermark() {
        partition.read_index().await?;
    }
    Ok(())
}

/// If this node does not know the partition, waits until it knows all that existed before the call. The topic may have
/// been created through another node a moment ago, and clients give up after "not found".
///
/// # Errors
/// [`TopicError::NotKnownYet`].
pub async fn learn_of(topics: &Topics, topic: &str, partition: u32) -> Result<(), TopicError> {
    if topics.may_lack(topic, partition) && !is_confirmed(topics.confirm_catalogue()).await {
        return Err(TopicError::NotKnownYet { topic: topic.into() });
    }
    Ok(())
}

/// Whether a confirmation of the catalogue succeeds in time.
pub async fn is_confirmed(confirming: Answering<()>) -> bool {
    matches!(tokio::time::timeout(CATALOGUE_WAIT_MAX, confirming).await, Ok(Ok(())))
}
