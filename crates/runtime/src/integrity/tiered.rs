//! Checks the records that are only in the object store. The check reads them as a client does, so damage also reaches
//! the partition's tiering status. It never marks a replica as damaged, because all replicas share the objects.

use super::{IntegrityChecker, ReplicaToCheckForDamage};
use duramen_actors::handle::PartitionHandle;
use duramen_actors::partition::tiered::TieredReplica;
use duramen_api::partition::{Chunk, ReadError};
use duramen_model::Offset;
use std::time::Duration;
use tokio::time::sleep;

const READ_BYTES: usize = 1 << 20;
/// The maximum number of consecutive retries of a read, after which the check is inconclusive.
const RETRIES_MAX: u32 = 20;
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The state of a client's request to check a replica's tiered records.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum TieredCheckState {
    Requested,
    Intact,
    Damaged(String),
}

impl IntegrityChecker {
    /// Serves the replica's pending request, if it has one. An error means that the check was inconclusive.
    pub(super) async fn check_tiered_if_requested(
        &self,
        target: &ReplicaToCheckForDamage,
    ) -> Result<(), String> {
        if self.tiered_checks.lock().get(&target.key) != Some(&TieredCheckState::Requested) {
            return Ok(());
        }
        self.tiered_checks.lock().remove(&target.key);
        let Some(replica) = self.current(target).and_then(|now| now.handle) else { return Ok(()) };
        let state = if replica.published().tier().is_none() {
            TieredCheckState::Intact
        } else if replica.published().leads().is_some() {
            self.read_all_tiered(&replica).await?
        } else {
            return Ok(());
        };
        // Do not overwrite a new request that arrived during this check.
        self.tiered_checks.lock().entry(target.key).or_insert(state);
        Ok(())
    }

    async fn read_all_tiered(&self, replica: &PartitionHandle) -> Result<TieredCheckState, String> {
        let rate = self.settings.urgent_bytes_per_second.bytes();
        let mut from = Offset(0);
        let mut retries = 0;
        loop {
            match read_next(replica, from).await {
                Ok(Some(chunk)) => {
                    from = chunk.next;
                    retries = 0;
                    sleep(Duration::from_secs_f64(chunk.batches.len() as f64 / rate as f64)).await;
                }
                Ok(None) => return Ok(TieredCheckState::Intact),
                Err(ReadError::Corrupt { message }) => {
                    return Ok(TieredCheckState::Damaged(message));
                }
                Err(error) if retries == RETRIES_MAX => return Err(error.to_string()),
                Err(_) => {
                    retries += 1;
                    sleep(RETRY_DELAY).await;
                }
            }
        }
    }
}

/// Reads the next tiered batches at or after `from`. Returns `None` once the replica's own files are reached.
async fn read_next(replica: &PartitionHandle, from: Offset) -> Result<Option<Chunk>, ReadError> {
    let from = from.max(replica.start_if_known()?);
    let Some(tier) = replica.tier_for(from) else { return Ok(None) };
    let chunk = replica.read_tiered(tier, from, Offset(u64::MAX), READ_BYTES).await?;
    if chunk.next <= from {
        return Err(TieredReplica::retriable_error("a read of them made no progress"));
    }
    Ok(Some(chunk))
}
