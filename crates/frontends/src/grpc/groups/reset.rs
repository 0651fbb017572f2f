//! Handles `CommitPositions`, which resets a group's committed offsets or undoes the last reset.

use super::GroupsService;
use crate::grpc::deadline;
use duramen_api::confirm::catch_up_if_unknown;
use duramen_api::groups::{
    CommitGroupOffsetsRequest, CommittedOffset, GroupError, GroupRequest, GroupResponse,
    OffsetChange, TopicPartition,
};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::groups::{audit_reset, caller_permissions};
use duramen_cluster::refusal::Refusal;
use duramen_metadata::access::Action;
use duramen_model::TopicName;
use duramen_net::authenticator::CallerAuthorizer;
use std::time::Duration;

impl GroupsService {
    pub(super) async fn reset(
        &self,
        request: pb::CommitPositionsRequest,
        auth: &CallerAuthorizer,
        time: Duration,
    ) -> Result<pb::CommitPositionsResponse, Refusal> {
        let pb::CommitPositionsRequest { group, positions, share, undo, dry_run } = request;
        if undo && share || dry_run && !undo {
            return Err(Refusal::invalid("undo excludes share, and dry_run needs undo"));
        }
        let mut offsets = Vec::new();
        for entry in positions {
            auth.check(Action::Consume, &entry.topic)?;
            catch_up_if_unknown(&self.topics, &entry.topic, entry.partition).await?;
            offsets.push(self.validate_offset(entry)?);
        }
        let mut reset_at_ms = 0;
        let resetting = async {
            if undo {
                let request =
                    GroupRequest::UndoReset { starts: offsets.clone(), is_trial: dry_run };
                let response = self.send_request(&group, request, auth).await?;
                let GroupResponse::Undone(changes, at) = response else { return Ok(Vec::new()) };
                reset_at_ms = at.0;
                return Ok(changes);
            }
            self.set_offsets(&group, offsets.clone(), share, auth).await
        };
        let outcome = deadline::within(time, resetting, Refusal::action_deadline).await;
        if !dry_run && !outcome.as_ref().is_err_and(Refusal::is_redirect) {
            let changed = outcome.iter().flatten().map(|change| &change.at);
            let topics =
                offsets.iter().map(|(at, _)| at).chain(changed).map(|at| at.topic.as_str());
            let action = if undo { "undo the last reset" } else { "set positions" };
            audit_reset(
                auth,
                action,
                &group,
                topics,
                outcome.as_deref().map_err(ToString::to_string),
            );
        }
        let changes = outcome?.into_iter().map(|OffsetChange { at, before, after }| {
            pb::PositionChange { topic: at.topic.into(), partition: at.partition, before, after }
        });
        Ok(pb::CommitPositionsResponse { share, changes: changes.collect(), reset_at_ms })
    }

    async fn set_offsets(
        &self,
        group: &str,
        offsets: Vec<(TopicPartition, CommittedOffset)>,
        is_share: bool,
        auth: &CallerAuthorizer,
    ) -> Result<Vec<OffsetChange>, Refusal> {
        if !is_share {
            let commit = CommitGroupOffsetsRequest { by: None, offsets: offsets.clone() };
            let request = GroupRequest::Reset(commit);
            match self
                .deps
                .groups
                .send_group_request(group, request, caller_permissions(auth))
                .await
            {
                // The coordinator rejects a non-member's commit while the group has members. "Unknown member" would
                // not help the operator who sent this commit, so report that the group is not empty.
                Err(GroupError::UnknownMember) => return Err(GroupError::NonEmptyGroup.into()),
                // Committing creates a consumer group if none exists, so an "unknown" group must be a share group.
                Err(GroupError::UnknownGroup) => {}
                done => {
                    return done.map(changes_of).map_err(|error| self.to_rejection(group, error));
                }
            }
        }
        self.set_start_offsets(group, offsets, auth).await.map(|()| Vec::new())
    }

    /// Validates an offset to commit, and checks that its partition exists.
    pub(super) fn validate_offset(
        &self,
        wanted: pb::PartitionPosition,
    ) -> Result<(TopicPartition, CommittedOffset), Refusal> {
        let pb::PartitionPosition { topic, partition, offset } = wanted;
        self.topics.partition(&topic, partition)?;
        let topic = TopicName::new(&topic).map_err(|error| Refusal::invalid(error.to_string()))?;
        let offset = offset.and_then(|offset| i64::try_from(offset).ok());
        let offset = offset.ok_or_else(|| {
            Refusal::invalid(format!("the commit for {topic}/{partition} has no valid offset"))
        })?;
        let committed_offset = CommittedOffset { offset, leader_epoch: -1, text: String::new() };
        Ok((TopicPartition { topic, partition }, committed_offset))
    }
}

fn changes_of(response: GroupResponse) -> Vec<OffsetChange> {
    if let GroupResponse::Reset(changes) = response { changes } else { Vec::new() }
}
