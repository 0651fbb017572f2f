//! The server side of restoring a topic into a running cluster. The node accepts uploaded backup files for partitions
//! that no node has restored yet.

use crate::restore::uploads::{PartitionUpload, UploadError};
use duramen_admin::backup::RestoreApi;
use duramen_api::control::ControlApi;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::refusal::Refusal;
use duramen_model::{GroupId, Offset, Term, TopicId, TopicName, with_causes};
use duramen_runtime::replicas::uploads::RestoreStagingArea;
use duramen_runtime::tree::task::blocking;
use futures_util::future::BoxFuture;
use std::sync::Arc;

/// Serves the requests that restore a topic's partitions on this node from uploaded backup files. Cheap to clone.
#[derive(Debug, Clone)]
pub struct TopicRestoreService {
    pub uploads: Arc<RestoreStagingArea>,
    pub control: Arc<dyn ControlApi>,
}

impl TopicRestoreService {
    /// Calls `work` with the partition's uploaded files, its topic's name and its initial Raft term. Skips the call if
    /// some node has already restored the partition. This function blocks.
    fn unless_filled<T: Default>(
        &self,
        topic: u32,
        partition: u32,
        work: impl FnOnce(&PartitionUpload<'_>, &TopicName, Term) -> Result<T, UploadError>,
    ) -> Result<T, Refusal> {
        let unknown = || Refusal::unavailable("this node knows of no restore of the partition");
        let group = (topic > 0).then(|| GroupId::partition_of(TopicId(topic), partition));
        let uploads = PartitionUpload::lock(&self.uploads, group.ok_or_else(unknown)?);
        if !self.control.image().has_loaded() {
            return Err(unknown());
        }
        let catalogue = self.control.catalogue_with_hidden();
        let found = catalogue.restoring().find(|(_, it, _)| it.id.0 == topic);
        let (name, topic, _) = found.ok_or_else(unknown)?;
        let placement = topic.partitions.get(partition as usize).ok_or_else(unknown)?;
        if placement.is_filled() {
            return Ok(T::default());
        }
        work(&uploads, name, placement.term).map_err(|error| match error {
            UploadError::Invalid(reason) => Refusal::invalid(reason),
            other => Refusal::unavailable(with_causes(&other)),
        })
    }
}

impl RestoreApi for TopicRestoreService {
    fn upload(&self, request: pb::UploadPartRequest) -> BoxFuture<'_, Result<(), Refusal>> {
        let node = self.clone();
        Box::pin(blocking(move || {
            node.unless_filled(request.topic_id, request.partition, |uploads, _, _| {
                uploads.write(&request.file, request.position, &request.part)?;
                if request.is_last { uploads.complete(&request.file) } else { Ok(()) }
            })
        }))
    }

    fn seal(
        &self,
        request: pb::FillPartitionRequest,
    ) -> BoxFuture<'_, Result<Vec<String>, Refusal>> {
        let node = self.clone();
        Box::pin(blocking(move || {
            node.unless_filled(request.topic_id, request.partition, |uploads, topic, term| {
                uploads.seal(
                    topic,
                    &request.files,
                    Offset(request.start)..Offset(request.end),
                    request.gap,
                    term,
                )
            })
        }))
    }
}
