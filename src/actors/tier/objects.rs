//! Lists a partition's objects, and copies them to another cluster's prefix.

use crate::log::tier::{Listing, partition_prefix, start_name};
use crate::model::{GroupId, Offset};
use bytes::Bytes;
use duramen_store::{Store, StoreError};

/// What the store has of a partition.
///
/// # Errors
/// Those of the store.
pub async fn list_objects(
    store: &Store,
    cluster_id: &str,
    group: GroupId,
) -> Result<Listing, StoreError> {
    let prefix = partition_prefix(cluster_id, group);
    let listed = store.list(&prefix).await?;
    let mut entries = listed.iter().filter_map(|object| {
        Some((object.key.strip_prefix(&prefix)?.strip_prefix('/')?, object.bytes))
    });
    Ok(Listing::new(&mut entries))
}

/// The offset after the newest record that the store has or had of a partition; 0 if there is none.
///
/// # Errors
/// Those of the store.
pub async fn stored_end(
    store: &Store,
    cluster_id: &str,
    group: GroupId,
) -> Result<Offset, StoreError> {
    Ok(list_objects(store, cluster_id, group).await?.end())
}

/// Copies a partition's objects to another cluster, inside the store. Returns their [`stored_end`].
///
/// # Errors
/// Those of the store.
pub async fn copy_partition(
    store: &Store,
    from_cluster: &str,
    to_cluster: &str,
    group: GroupId,
) -> Result<Offset, StoreError> {
    let listing = list_objects(store, from_cluster, group).await?;
    let (from, to) = (partition_prefix(from_cluster, group), partition_prefix(to_cluster, group));
    for object in listing.objects() {
        let name = object.name();
        store.copy(&format!("{from}/{name}"), &format!("{to}/{name}")).await?;
    }
    if listing.start() > Offset(0) {
        store.put(&format!("{to}/{}", start_name(listing.start())), Bytes::new()).await?;
    }
    Ok(listing.end())
}
