//! The metrics of tiered storage. They are reported only for tiered partitions.

use duramen_actors::handle::PartitionHandle;
use duramen_api::partition::PartitionApi;
use duramen_api::tiering::TieringStatus;
use duramen_observe::metrics::{Snapshot, catalogue as of};

/// Adds the tiering metrics, summed over the replicas in `handles`, to a metrics snapshot.
pub(super) fn read(snapshot: &mut Snapshot, place: [&str; 2], handles: &[&PartitionHandle]) {
    let all: Vec<_> = handles.iter().filter_map(|handle| handle.tiering()).collect();
    if all.is_empty() {
        return;
    }
    let mut add = |family, of: fn(&TieringStatus) -> u64| {
        snapshot.number(family, &place, all.iter().map(of).sum::<u64>() as f64);
    };
    add(&of::TIERING_STORED_BYTES, |one| one.stored_bytes);
    add(&of::TIERING_PENDING_BYTES, |one| one.pending_bytes);
    add(&of::TIERING_UPLOADED_BYTES, |one| one.uploaded_bytes);
    add(&of::TIERING_DOWNLOADED_BYTES, |one| one.downloaded_bytes);
    add(&of::TIERING_FAILING, |one| one.state.is_trouble().into());
}
