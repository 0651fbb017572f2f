//! Lists a partition's objects, and copies them to another cluster's prefix.

use crate::objects::{
    ObjectStoreIdentityMarker, PartitionObjectListing, partition_prefix, start_name,
};
use bytes::Bytes;
use duramen_metadata::cluster::Catalogue;
use duramen_model::{GroupId, Offset};
use duramen_store::{Store, StoreError};

/// Checks that the object store belongs to the cluster. A wrong store would appear empty, and a recovery would silently
/// omit all tiered records. `setting` names the source of the store's URL.
pub async fn check_marker(
    store: &Store,
    catalogue: &Catalogue,
    setting: &'static str,
) -> Result<(), StoreError> {
    let Some(id) = catalogue.store_marker.as_deref() else { return Ok(()) };
    let marker = ObjectStoreIdentityMarker::new(&catalogue.cluster_id, id);
    if marker.is_in(store).await? {
        Ok(())
    } else {
        Err(StoreError::invalid(setting, marker.missing_marker_message(store)))
    }
}

/// Lists the objects of a partition.
///
/// # Errors
/// Fails if a request to the store fails.
pub async fn list_objects(
    store: &Store,
    cluster_id: &str,
    group: GroupId,
) -> Result<PartitionObjectListing, StoreError> {
    let prefix = partition_prefix(cluster_id, group);
    Ok(listing_of(&prefix, &store.list(&prefix).await?))
}

/// Refreshes the `known` listing of a partition's objects. If `from` is given, only the objects from that offset on are
/// listed, and the older ones are taken from `known`.
///
/// # Errors
/// Fails if a request to the store fails, or if the listing omits a known object that the store still has.
pub async fn list_again(
    store: &Store,
    cluster_id: &str,
    group: GroupId,
    known: &PartitionObjectListing,
    from: Option<Offset>,
) -> Result<PartitionObjectListing, StoreError> {
    let prefix = partition_prefix(cluster_id, group);
    if let Some(from) = from {
        // The objects that record start offsets and conflicts sort after all cold files, so this listing includes them.
        let newer = store.list_after(&prefix, &format!("{prefix}/{:020}", from.0)).await?;
        let listing = listing_of(&prefix, &newer).merged_with_earlier(known, from);
        if listing.find_missing_object(known).is_none() {
            return Ok(listing);
        }
    }
    let listing = list_objects(store, cluster_id, group).await?;
    match listing.find_missing_object(known).map(|name| format!("{prefix}/{name}")) {
        Some(key) if store.has(&key).await? => Err(StoreError::unlisted(store.name(&key))),
        _ => Ok(listing),
    }
}

fn listing_of(prefix: &str, listed: &[duramen_store::Object]) -> PartitionObjectListing {
    let mut entries = listed.iter().filter_map(|object| {
        Some((object.key.strip_prefix(prefix)?.strip_prefix('/')?, object.bytes))
    });
    PartitionObjectListing::new(&mut entries)
}

/// Lists a partition's objects twice, to detect an incomplete listing. Returns the second listing after checking it
/// against the first.
pub async fn list_twice(
    store: &Store,
    cluster_id: &str,
    group: GroupId,
) -> Result<PartitionObjectListing, StoreError> {
    let first = list_objects(store, cluster_id, group).await?;
    list_again(store, cluster_id, group, &first, None).await
}

/// Returns a partition's end offset in the object store, counting records that have since been deleted there. Returns 0
/// if the store has nothing of the partition.
///
/// # Errors
/// Fails if a request to the store fails.
pub async fn stored_end(
    store: &Store,
    cluster_id: &str,
    group: GroupId,
) -> Result<Offset, StoreError> {
    Ok(list_twice(store, cluster_id, group).await?.end())
}

/// Copies a partition's objects to another cluster's prefix in the same object store. Returns their [`stored_end`].
///
/// # Errors
/// Fails if a request to the store fails.
pub async fn copy_partition(
    store: &Store,
    from_cluster: &str,
    to_cluster: &str,
    group: GroupId,
) -> Result<Offset, StoreError> {
    let listing = list_twice(store, from_cluster, group).await?;
    let from = partition_prefix(from_cluster, group);
    let to = partition_prefix(to_cluster, group);
    for object in listing.objects() {
        let name = object.name();
        store.copy(&format!("{from}/{name}"), &format!("{to}/{name}")).await?;
    }
    if listing.start() > Offset(0) {
        store.put(&format!("{to}/{}", start_name(listing.start())), Bytes::new()).await?;
    }
    Ok(listing.end())
}
