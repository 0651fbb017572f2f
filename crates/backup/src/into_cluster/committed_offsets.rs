//! Reads the groups' committed offsets from a backup, and sends them to the group coordinators.

use super::calls::TargetNodeConnection;
use super::records::visit_records;
use super::{TopicToRestore, partitions_of};
use crate::error::interrupted;
use crate::{BackupError, LoweredPosition, Manifest};
use bytes::Bytes;
use duramen_client::ClientError;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_metadata::cluster::Catalogue;
use duramen_model::Record;
use duramen_model::escape::one_line;
use duramen_services::groups::{SERVICE, StoredGroupOffset, stored_share_settings};
use duramen_store::Store;
use std::cell::Cell;
use std::collections::BTreeMap;
use tokio::time::Instant;
use tonic::Code;

/// The maximum number of committed offsets in one request. This keeps the request within the message size limit, even
/// if every offset has metadata of the maximum length.
const OFFSETS_PER_REQUEST_MAX: usize = 500;

/// The committed offsets for the topics that are being restored.
#[derive(Default)]
pub(super) struct OffsetsToRestore {
    /// The requests that have not completed yet, each with the index of its topic among the restored topics.
    pending_requests: Vec<(usize, pb::RestorePositionsRequest)>,
    /// The number of groups with committed offsets, for each restored topic.
    pub groups: Vec<usize>,
    pub lowered: Vec<LoweredPosition>,
    pub omitted: Vec<String>,
}

impl OffsetsToRestore {
    pub async fn read(
        store: &Store,
        manifest: &Manifest,
        catalogue: &Catalogue,
        wanted: &[TopicToRestore<'_>],
    ) -> Result<Self, BackupError> {
        let places: BTreeMap<_, _> =
            wanted.iter().enumerate().map(|(at, it)| (it.from, at)).collect();
        let topic_index_of = |stored: &StoredGroupOffset| {
            let at = *places.get(&stored.topic_partition.topic)?;
            let is_its = stored.topic.is_none_or(|id| id == wanted[at].old.id);
            (is_its && (stored.topic_partition.partition as usize) < wanted[at].partitions.len())
                .then_some(at)
        };
        let of_groups = catalogue.topics.values().filter(|topic| topic.internal() == Some(SERVICE));
        let mut newest = BTreeMap::new();
        let mut settings = BTreeMap::new();
        for partition in of_groups.flat_map(|topic| partitions_of(manifest, topic)) {
            for file in &partition.files {
                let visit = |record: Record| {
                    let key = record.key.unwrap_or_default();
                    let value = record.value.as_ref();
                    match value.and_then(|value| stored_share_settings(&key, value)) {
                        Some(found) => settings.insert(Bytes::copy_from_slice(&key), found),
                        None => settings.remove(&key.0),
                    };
                    let stored = value.and_then(|value| StoredGroupOffset::read(&key, value));
                    match stored.and_then(|stored| Some((topic_index_of(&stored)?, stored))) {
                        // Copy the key, so that it does not keep the whole file in memory.
                        Some(found) => newest.insert(Bytes::copy_from_slice(&key), found),
                        None => newest.remove(&key.0),
                    };
                };
                visit_records(store, partition, file, partition.start, visit).await?;
            }
        }
        let mut all = Self::of(newest.into_values(), wanted);
        let settings: BTreeMap<_, _> = settings.into_values().collect();
        for (_, request) in all.pending_requests.iter_mut().filter(|(_, it)| it.is_share_group) {
            let own = settings.get(&request.group).cloned().unwrap_or_default();
            request.share_settings = own.0.into_iter().collect();
        }
        Ok(all)
    }

    pub fn of(
        found: impl Iterator<Item = (usize, StoredGroupOffset)>,
        wanted: &[TopicToRestore<'_>],
    ) -> Self {
        let mut all = Self { groups: vec![0; wanted.len()], ..Self::default() };
        let mut by_group = BTreeMap::<_, Vec<_>>::new();
        for (
            place,
            StoredGroupOffset { group, is_share, topic_partition: at, committed: position, .. },
        ) in found
        {
            let partition = at.partition;
            let position =
                pb::RestoredPosition { partition, offset: position.offset, text: position.text };
            by_group.entry((group, is_share, place)).or_default().push(position);
        }
        for ((group, is_share_group, place), positions) in by_group {
            all.groups[place] += 1;
            all.pending_requests.extend(positions.chunks(OFFSETS_PER_REQUEST_MAX).map(|chunk| {
                let group = group.clone();
                let positions = chunk.to_vec();
                (
                    place,
                    pb::RestorePositionsRequest {
                        group,
                        is_share_group,
                        positions,
                        ..Default::default()
                    },
                )
            }));
        }
        all
    }

    /// Moves the offsets of groups that had read all of a partition to its first new record.
    pub fn fit_to(&mut self, topics: &[TopicToRestore<'_>]) {
        for (place, request) in &mut self.pending_requests {
            let topic = &topics[*place];
            for pb::RestoredPosition { partition, offset, .. } in &mut request.positions {
                let gap = topic.gap(*partition);
                let last = topic.partitions[*partition as usize].files.last();
                let records_end = last.filter(|_| !gap.is_empty()).map_or(gap.start, |it| it.end);
                if *offset > gap.end.0.cast_signed() {
                    self.lowered.push(LoweredPosition {
                        group: request.group.clone(),
                        topic: topic.name.clone(),
                        partition: *partition,
                        from: *offset,
                        to: gap.end.0,
                    });
                }
                if *offset >= records_end.0.cast_signed() {
                    *offset = gap.end.0.cast_signed();
                }
            }
        }
    }

    /// Sends each pending request, trying one node after another. `ids` holds the new ids of the restored topics.
    pub async fn store(
        &mut self,
        nodes: &[TargetNodeConnection],
        ids: &[u32],
        advanced_at: &Cell<Instant>,
    ) -> Result<(), BackupError> {
        let mut first = 0;
        while let Some((place, request)) = self.pending_requests.last() {
            let request = pb::RestorePositionsRequest { topic_id: ids[*place], ..request.clone() };
            let mut outcome = Err(interrupted("no node responds"));
            for at in (first..nodes.len()).chain(0..first) {
                outcome = nodes[at]
                    .call(async |mut it| it.restore_positions(request.clone()).await)
                    .await;
                if !matches!(outcome, Err(BackupError::Interrupted { .. })) {
                    first = at;
                    break;
                }
            }
            match outcome {
                Ok(_) => {}
                // Skip a group that the coordinator rejects, so that the topic is still restored. This happens, for
                // example, if a share group now has the consumer group's name.
                Err(BackupError::Node(ClientError::Refused(refusal)))
                    if matches!(
                        refusal.code,
                        Code::FailedPrecondition | Code::ResourceExhausted | Code::InvalidArgument
                    ) =>
                {
                    self.omitted.push(format!("{}: {}", one_line(&request.group), refusal.message));
                    self.omitted.dedup();
                }
                Err(error) => return Err(error),
            }
            advanced_at.set(Instant::now());
            self.pending_requests.pop();
        }
        Ok(())
    }
}
