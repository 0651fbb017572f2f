//! Dispatches share group requests, and other requests that use the name of a share group.

use super::ShareGroupState;
use crate::groups::GroupCoordinatorState;
use crate::groups::step::GroupEventInputsAndEffects;
use crate::state_machine::PendingRequestId;
use duramen_api::groups::share::{
    RelayError, RelayedShareRequest, RelayedShareResponse, ShareGroupError, ShareGroupRequest,
    ShareGroupResponse,
};
use duramen_api::groups::{
    GROUP_ID_BYTES_MAX, GroupClientPermissions, GroupError, GroupRequest, GroupResponse,
    RestoredGroupOffsets,
};

impl GroupCoordinatorState {
    /// Runs `act` on the state of the share group `id`, which need not exist yet. If the request can create the group,
    /// `creates` must be set, so that the limit on the number of groups is enforced.
    fn with_share<A, E: From<GroupError>>(
        &mut self,
        id: &str,
        creates: bool,
        step: &mut GroupEventInputsAndEffects,
        act: impl FnOnce(&mut ShareGroupState, &mut GroupEventInputsAndEffects) -> Result<A, E>,
    ) -> Result<A, E> {
        if id.is_empty() || id.len() > GROUP_ID_BYTES_MAX {
            return Err(GroupError::InvalidGroupId.into());
        }
        if creates
            && !self.shares.groups.contains_key(id)
            && self.rejects_new_group(self.shares.groups.len())
        {
            return Err(GroupError::TooManyGroups.into());
        }
        let share = self.shares.entry(id);
        if share.is_unreadable {
            return Err(GroupError::Newer.into());
        }
        share.reconcile(step);
        let response = act(share, step);
        self.shares.reschedule_group(id);
        response
    }

    pub(in crate::groups) fn handle_share_request(
        &mut self,
        id: &str,
        request: ShareGroupRequest,
        client: Option<&dyn GroupClientPermissions>,
        step: &mut GroupEventInputsAndEffects,
    ) -> Result<ShareGroupResponse, ShareGroupError> {
        if !self.shares.has(id) && (self.groups.contains_key(id) || self.pending.has(id)) {
            return Err(ShareGroupError::OtherType);
        }
        let creates =
            matches!(request, ShareGroupRequest::Heartbeat(_) | ShareGroupRequest::SetStarts(_));
        self.with_share(id, creates, step, |share, step| {
            Ok(match request {
                ShareGroupRequest::Heartbeat(heartbeat) => {
                    ShareGroupResponse::Assigned(share.heartbeat(heartbeat, client, step)?)
                }
                ShareGroupRequest::Describe | ShareGroupRequest::DescribeHint => {
                    ShareGroupResponse::Described(Box::new(share.to_description(step)?))
                }
                ShareGroupRequest::SetStarts(starts) => {
                    share.set_start_offsets(starts, client, step)?;
                    ShareGroupResponse::Done
                }
                ShareGroupRequest::Forget(topics) => ShareGroupResponse::Forgotten(
                    share.delete_topic_offsets(&topics, client, step)?,
                ),
            })
        })
    }

    pub(in crate::groups) fn restore_share(
        &mut self,
        id: &str,
        restored: RestoredGroupOffsets,
        step: &mut GroupEventInputsAndEffects,
    ) -> Result<(), GroupError> {
        self.with_share(id, true, step, |share, step| share.restore_start_offsets(restored, step))
    }

    /// Handles a share group request that a partition leader has relayed. Returns `None` if the response is deferred.
    pub(in crate::groups) fn handle_relayed_request(
        &mut self,
        ticket: PendingRequestId,
        id: &str,
        request: RelayedShareRequest,
        step: &mut GroupEventInputsAndEffects,
    ) -> Result<Option<RelayedShareResponse>, RelayError> {
        if let RelayedShareRequest::Configured(_) = request {
            let all = self.shares.groups.values().filter(|share| !share.settings.0.is_empty());
            return Ok(Some(RelayedShareResponse::Names(
                all.map(|it| it.id.to_string()).collect(),
            )));
        }
        let creates = matches!(request, RelayedShareRequest::Configure { .. });
        self.with_share(id, creates, step, |share, step| {
            match request {
                RelayedShareRequest::Settings => {
                    return Ok(Some(RelayedShareResponse::Settings(
                        share.settings.clone(),
                        share.topics(),
                    )));
                }
                RelayedShareRequest::Configure { edits, is_whole, is_trial } => {
                    share.configure(edits, is_whole, is_trial, step)?;
                }
                _ if share.epoch.is_none() => return Err(RelayError::UnknownGroup),
                RelayedShareRequest::Exchange(asked) => {
                    return Ok(Some(RelayedShareResponse::Exchanged(
                        share.acknowledge_and_acquire(asked, step),
                    )));
                }
                RelayedShareRequest::Wait(wait) => {
                    share.wait(ticket, wait, step);
                    return Ok(None);
                }
                RelayedShareRequest::Close(by) => share.close(&by, step),
                RelayedShareRequest::Configured(_) => {}
            }
            Ok(Some(RelayedShareResponse::Done))
        })
    }

    /// Handles a classic-protocol request that names a share group.
    pub(in crate::groups) fn handle_classic_for_share(
        &mut self,
        id: &str,
        request: GroupRequest,
        client: Option<&dyn GroupClientPermissions>,
        step: &mut GroupEventInputsAndEffects,
    ) -> Result<GroupResponse, GroupError> {
        match request {
            GroupRequest::Delete => {
                let deleted = self.with_share(id, false, step, |it, step| it.delete(client, step));
                deleted.map(|()| GroupResponse::Done)
            }
            GroupRequest::Fetch(partitions) => {
                let partitions = partitions.into_iter().flatten();
                Ok(GroupResponse::Positions(partitions.map(|at| (at, None)).collect()))
            }
            GroupRequest::Join(_) => Err(GroupError::InconsistentProtocol),
            GroupRequest::Sync(_) | GroupRequest::Heartbeat(_) | GroupRequest::Leave(_) => {
                Err(GroupError::UnknownMember)
            }
            _ => Err(GroupError::UnknownGroup),
        }
    }
}
