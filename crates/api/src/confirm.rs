//! Leadership confirmation. A leader that is cut off from the cluster does not learn immediately that it was replaced.
//! A replaced leader cannot commit writes, but it could still serve stale reads. A majority must therefore confirm the
//! leader before it responds from memory, for example with an end offset, a committed offset or "not found".

use super::confirmed_catalogue::CONFIRM_TIMEOUT;
use super::control::Answering;
use super::partition::{PartitionApi, ReadError};
use super::topics::{TopicError, Topics};
use duramen_model::{Offset, Term};
use std::pin::pin;
use std::time::Duration;

/// How often a leader checks whether it has stepped down, while it waits for a majority to confirm its leadership.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The reason why leadership could not be confirmed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConfirmLeadershipError {
    /// The replica is not the leader in the requested term.
    NotLeader,
    /// The replica has not stepped down, but no majority has responded yet.
    NotYet,
}

/// Confirms that this replica was the leader in `term` at some point after the call began. Returns the end offset of
/// everything that was committed by then.
///
/// # Errors
/// Returns a [`ConfirmLeadershipError`] if the replica does not lead in `term`, or if Raft's read-index request
/// fails before a majority has confirmed the leadership.
pub async fn confirm_leadership<P: PartitionApi>(
    partition: &P,
    term: Term,
) -> Result<Offset, ConfirmLeadershipError> {
    let mut read = pin!(partition.read_index());
    loop {
        let end = tokio::time::timeout(POLL_INTERVAL, &mut read).await;
        if partition.leads() != Some(term) {
            return Err(ConfirmLeadershipError::NotLeader);
        }
        if let Ok(end) = end {
            return end.map_err(|_| ConfirmLeadershipError::NotYet);
        }
    }
}

/// Lets a lagging replica catch up before it serves a read at `offset`. If `offset` is beyond the high watermark, this
/// function waits until the replica has everything that was committed before the call. Without the wait, a valid offset
/// could get an "out of range" error, which makes readers reset their offset.
///
/// # Errors
/// Returns the errors of [`PartitionApi::read_index`].
pub async fn catch_up_to<P: PartitionApi>(partition: &P, offset: Offset) -> Result<(), ReadError> {
    if offset > partition.high_watermark() {
        partition.read_index().await?;
    }
    Ok(())
}

/// If this node does not know the partition, waits until its catalogue has everything that existed before the call. The
/// topic may just have been created through another node, and clients do not retry after "not found".
///
/// # Errors
/// Returns [`TopicError::NotKnownYet`] if the controller does not confirm in time that the catalogue is up to date.
pub async fn catch_up_if_unknown(
    topics: &Topics,
    topic: &str,
    partition: u32,
) -> Result<(), TopicError> {
    if topics.may_be_stale_for(topic, partition) && !is_confirmed(topics.confirm_catalogue()).await
    {
        return Err(TopicError::NotKnownYet { topic: topic.into() });
    }
    Ok(())
}

/// Returns whether the controller confirms in time that this node's catalogue is up to date.
pub async fn is_confirmed(confirming: Answering<()>) -> bool {
    matches!(tokio::time::timeout(CONFIRM_TIMEOUT, confirming).await, Ok(Ok(())))
}
