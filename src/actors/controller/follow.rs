//! Reads the committed records of the controller's Raft group in order, and publishes the resulting catalogue.

use super::change::{CommandApplyResult, Control};
use crate::task::blocking_if_large;
use duramen_api::control::ControlApi;
use duramen_api::partition::{PartitionApi, ReadError};
use duramen_hooks::{coverage_point, knob};
use duramen_metadata::cluster::{
    Catalogue, CatalogueLogReplayer, RecordReplayOutcome, ReplayError,
};
use duramen_model::{Offset, Record};
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of records that are read before the catalogue is published again.
const RECORDS_MAX: usize = 1_000;
/// The approximate maximum size of one read from the controller's log, in bytes.
const BYTES_MAX: usize = 1 << 20;
/// The delay before retrying a failed read, if the error does not specify one.
const RETRY_AFTER: Duration = Duration::from_millis(100);
/// The number of records to wait before retrying a catalogue snapshot. A snapshot is valid only at the offset for which
/// it was made, so it fails if another record is appended first.
const SNAPSHOT_AGAIN_AFTER: u64 = 100;

/// The approximate size of one partition or ACL in a record.
pub(super) const ITEM_BYTES: usize = 100;

/// Applies committed records to the catalogue. Returns only if a record cannot be replayed.
pub(super) async fn follow(control: Control) -> ReplayError {
    let handle = control.group().await;
    let mut committed = handle.watch();
    // The log's start and end offsets are unknown until it has been recovered.
    handle.wait_until(|| handle.readable().is_ok()).await;
    let mut replay = CatalogueLogReplayer::from(handle.start_offset());
    let mut snapshot_proposed_at = Offset(0);
    loop {
        let end = *committed.borrow_and_update();
        if replay.next() >= end {
            // A closed channel means that the partition is gone, and this actor is about to stop.
            if committed.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
            continue;
        }
        match handle.read_records(replay.next(), RECORDS_MAX, BYTES_MAX).await {
            Ok(records) if records.is_empty() => tokio::time::sleep(RETRY_AFTER).await,
            Ok(records) => {
                replay = match apply_and_publish(&control, replay, records).await {
                    Ok(advanced) => advanced,
                    Err(error) => return error,
                };
                if let Some(written_at) = replay.snapshot_offset() {
                    handle.release_before(written_at);
                }
            }
            Err(ReadError::OutOfRange { start, .. }) if start > replay.next() => {
                replay = CatalogueLogReplayer::from(start);
            }
            Err(error) => {
                control.read_failed(&error);
                let after = match error {
                    ReadError::Unavailable { retry_after, .. } => retry_after,
                    _ => RETRY_AFTER,
                };
                tokio::time::sleep(after.max(Duration::from_millis(1))).await;
            }
        }
        // This knob shares its name with the snapshot threshold, because neither has an effect without the other.
        let again_after = knob!("controller.snapshot-commands", SNAPSHOT_AGAIN_AFTER, [4, 10]);
        let is_new = replay.next() >= snapshot_proposed_at.plus(again_after);
        if replay.next() < end || !is_new || !control.leads() {
            continue;
        }
        // A snapshot that is proposed late is harmless, because it is valid only at its own offset.
        let proposer = control.clone();
        let proposing = blocking_if_large(item_count(&replay), move || {
            let is_proposed = propose_snapshot_if_due(&proposer, &replay);
            (replay, is_proposed)
        });
        let (unchanged, is_proposed) = proposing.await;
        replay = unchanged;
        if is_proposed {
            snapshot_proposed_at = replay.next();
            coverage_point!("controller.snapshot-proposed");
        }
    }
}

fn propose_snapshot_if_due(control: &Control, replay: &CatalogueLogReplayer) -> bool {
    let Some(record) = replay.snapshot_due() else { return false };
    control.propose_snapshot(record.encode());
    true
}

/// Returns the number of partitions and ACLs, which bounds the cost of a snapshot or of one command.
fn item_count(replay: &CatalogueLogReplayer) -> usize {
    replay.catalogue().map_or(0, |it| it.partition_count() + it.access.policy.count())
}

async fn apply_and_publish(
    control: &Control,
    replay: CatalogueLogReplayer,
    records: Vec<(Offset, Record)>,
) -> Result<CatalogueLogReplayer, ReplayError> {
    let (replay, AppliedRecords { catalogue, outcomes, result }) =
        apply_without_blocking(replay, records, control.catalogue_with_hidden()).await;
    // Publish only here, because the other thread keeps running if this actor is restarted.
    control.publish(&replay, catalogue, outcomes);
    result.map(|()| replay)
}

/// Applies the records, on another thread if they or the catalogue are large.
async fn apply_without_blocking(
    mut replay: CatalogueLogReplayer,
    records: Vec<(Offset, Record)>,
    published: Arc<Catalogue>,
) -> (CatalogueLogReplayer, AppliedRecords) {
    let values = records.iter().filter_map(|(_, record)| record.value.as_ref());
    let bytes: usize = values.map(|value| value.len()).sum();
    let applying = blocking_if_large(item_count(&replay) + bytes / ITEM_BYTES, move || {
        let applied = apply_records(&mut replay, records, published);
        (replay, applied)
    });
    applying.await
}

struct AppliedRecords {
    /// A copy of the resulting catalogue. If that equals the published one, this is the same allocation.
    catalogue: Option<Arc<Catalogue>>,
    outcomes: Vec<(Offset, CommandApplyResult)>,
    result: Result<(), ReplayError>,
}

fn apply_records(
    replay: &mut CatalogueLogReplayer,
    records: Vec<(Offset, Record)>,
    published: Arc<Catalogue>,
) -> AppliedRecords {
    let mut outcomes = Vec::new();
    let mut result = Ok(());
    for (offset, record) in records {
        let value = record.value.unwrap_or_default();
        match replay.apply_record(offset, &value) {
            Ok(RecordReplayOutcome::Applied(outcome)) => outcomes.push((offset, outcome)),
            Ok(RecordReplayOutcome::Skipped) => {}
            Err(error) => {
                result = Err(error);
                break;
            }
        }
    }
    let catalogue = replay
        .catalogue()
        .map(|new| if *new == *published { published } else { Arc::new(new.clone()) });
    AppliedRecords { catalogue, outcomes, result }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_metadata::cluster::CatalogueRecord;
    use duramen_model::Timestamp;
    use std::sync::mpsc;

    /// Applies the records, and asserts that the runtime has started a thread for them.
    fn apply_on_other_thread(
        replay: CatalogueLogReplayer,
        records: Vec<(Offset, Record)>,
    ) -> CatalogueLogReplayer {
        let (started, starts) = mpsc::channel();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .on_thread_start(move || started.send(()).unwrap())
            .build()
            .unwrap();
        let (replay, applied) =
            runtime.block_on(apply_without_blocking(replay, records, Arc::default()));
        applied.result.unwrap();
        assert!(starts.try_recv().is_ok(), "the work ran on the caller's thread");
        replay
    }

    #[test]
    fn a_large_access_policy_is_neither_loaded_nor_copied_on_the_control_thread() {
        let member = |number: u32| serde_json::json!({"subject": format!("user-{number}"), "role": "role:reader"});
        let mut catalogue = Catalogue::default();
        Arc::make_mut(&mut catalogue.access).policy.members =
            serde_json::from_value((0..1_000).map(member).collect()).unwrap();
        let at = Offset(5);
        let snapshot = CatalogueRecord::Snapshot { catalogue, at };
        let record = Record::of_value(snapshot.encode(), Timestamp(0));
        let loaded = apply_on_other_thread(CatalogueLogReplayer::from(at), vec![(at, record)]);
        let copied = apply_on_other_thread(loaded, Vec::new());
        assert_eq!(item_count(&copied), 1_000);
    }
}
