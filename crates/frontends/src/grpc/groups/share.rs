//! Describes and lists share groups.

use super::lag_report::{self, millis};
use super::{GroupsService, member};
use duramen_api::groups::assigned::GroupType;
use duramen_api::groups::share::{
    ShareGroup, ShareGroupConfig, ShareGroupError, ShareGroupRequest, ShareGroupResponse,
    SharePartition,
};
use duramen_api::groups::{CommittedOffset, GroupError, TopicPartition};
use duramen_api::lag::{self, GroupPartitionProgress, OffsetTimestampCache, share};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::groups::caller_permissions;
use duramen_cluster::refusal::Refusal;
use duramen_metadata::access::Action;
use duramen_model::{NodeId, Timestamp};
use duramen_net::authenticator::CallerAuthorizer;
use std::ops::Range;

/// The maximum number of ranges of unacknowledged records that are listed for a share group's partition.
const UNSETTLED_MAX: usize = 100;

impl GroupsService {
    async fn send_share_request(
        &self,
        group: &str,
        request: ShareGroupRequest,
        auth: &CallerAuthorizer,
    ) -> Result<ShareGroupResponse, Refusal> {
        let sets_offsets = matches!(request, ShareGroupRequest::SetStarts(_));
        let response =
            self.deps.groups.send_share_request(group, request, caller_permissions(auth)).await;
        response.map_err(|error| match error {
            ShareGroupError::Group(error) => self.to_rejection(group, error),
            ShareGroupError::OtherType if sets_offsets => Refusal::invalid(
                "a consumer group has this name: delete it, or choose another name",
            ),
            ShareGroupError::OtherType => GroupError::UnknownGroup.into(),
            other => Refusal::invalid(other.to_string()),
        })
    }

    /// Returns a share group, with only the partitions that the client may consume.
    pub(super) async fn share_group(
        &self,
        group: &str,
        auth: &CallerAuthorizer,
    ) -> Result<ShareGroup, Refusal> {
        let ShareGroupResponse::Described(mut found) =
            self.send_share_request(group, ShareGroupRequest::Describe, auth).await?
        else {
            return Err(GroupError::Loading.into());
        };
        found.partitions =
            auth.filter_permitted(&[Action::Consume], found.partitions, |it| it.at.topic.as_str())?;
        Ok(*found)
    }

    /// Measures the lag of the given share groups, and describes them.
    pub(super) async fn share_descriptions(
        &self,
        groups: Vec<(String, ShareGroup)>,
    ) -> Vec<pb::GroupDescription> {
        let mut measured: Vec<_> =
            groups.iter().map(|(_, group)| share::progress_of(group)).collect();
        lag::measure(&*self.deps.end_offsets, &mut measured, &mut OffsetTimestampCache::default())
            .await;
        let (_, wall) = self.deps.histories.now();
        let all = groups.into_iter().zip(measured).map(|((name, group), measured)| {
            let coordinator = self.deps.groups.coordinator(&name).map_or(0, |NodeId(node)| node);
            let gapless =
                lag::gaps::close_for_share_group(&*self.deps.end_offsets, &group, &measured);
            pb::GroupDescription {
                group: name,
                coordinator,
                ..description(group, &measured, &gapless, wall)
            }
        });
        all.collect()
    }

    /// Sets the offsets from which a share group continues.
    pub(super) async fn set_start_offsets(
        &self,
        group: &str,
        offsets: Vec<(TopicPartition, CommittedOffset)>,
        auth: &CallerAuthorizer,
    ) -> Result<(), Refusal> {
        let starts = offsets.into_iter().map(|(at, it)| (at, it.offset.cast_unsigned()));
        self.send_share_request(group, ShareGroupRequest::SetStarts(starts.collect()), auth)
            .await
            .map(drop)
    }
}

fn description(
    share: ShareGroup,
    measured: &[GroupPartitionProgress],
    gapless: &[GroupPartitionProgress],
    wall: Timestamp,
) -> pb::GroupDescription {
    let findings = share::diagnose_share_group(&share, gapless)
        .into_iter()
        .map(lag_report::diagnosis_to_pb)
        .collect();
    let ShareGroup { group, partitions, terms, .. } = share;
    let partitions = partitions.iter().zip(measured).zip(gapless).map(
        |((share_partition, measured), gapless)| {
            partition(share_partition, measured, gapless, &terms, wall)
        },
    );
    let partitions: Vec<_> = partitions.collect();
    // A partition in which the group has not begun has an end, but no lag.
    let counted = partitions.iter().filter(|it| it.end.is_none() || it.lag.is_some());
    let lag = lag::total(counted.map(|it| it.lag));
    pb::GroupDescription {
        state: group.state.name().into(),
        group_type: GroupType::Share.name().into(),
        protocol_type: group.protocol_type,
        assignor: group.protocol,
        generation: group.generation,
        members: group.members.into_iter().map(member).collect(),
        lag,
        unread: lag,
        oldest_unread_ms: lag.and(partitions.iter().filter_map(|it| it.oldest_unread_ms).max()),
        partitions,
        findings,
        deliveries_max: Some(terms.deliveries_max.into()),
        ..pb::GroupDescription::default()
    }
}

fn partition(
    share_partition: &SharePartition,
    measured: &GroupPartitionProgress,
    gapless: &GroupPartitionProgress,
    config: &ShareGroupConfig,
    wall: Timestamp,
) -> pb::GroupPartition {
    let lag = share::unsettled(share_partition, gapless, config);
    let in_flight = share_partition.in_flight();
    let range = |offsets: &Range<u64>| pb::ShareRecords {
        first: offsets.start,
        last: offsets.end - 1,
        ..pb::ShareRecords::default()
    };
    let unsettled = share_partition.unsettled.iter().take(UNSETTLED_MAX).map(|run| {
        let (member, locked_for) = run.lock.clone().unzip();
        let deliveries = run.deliveries.into();
        let member = member.unwrap_or_default();
        pb::ShareRecords {
            deliveries,
            member,
            locked_ms: locked_for.map(millis),
            ..range(&run.offsets)
        }
    });
    let deliveries = pb::ShareDeliveries {
        waiting: lag.map(|lag| lag.saturating_sub(in_flight)),
        in_flight,
        redelivered: share_partition.redelivered,
        dropped: share_partition.dropped,
        unsettled: unsettled.collect(),
        last_dropped: share_partition.last_dropped.iter().map(range).collect(),
    };
    let plain = lag_report::partition(measured, gapless, wall);
    let oldest_unread_ms = if lag > Some(0) { plain.oldest_unread_ms } else { None };
    pb::GroupPartition {
        end: measured.extent.map(|extent| extent.end_for(config.reads_committed).0),
        lag,
        unread: lag,
        oldest_unread_ms,
        deliveries: Some(deliveries),
        ..plain
    }
}

pub(super) fn summary(group: pb::GroupDescription) -> pb::GroupSummary {
    pb::GroupSummary {
        group: group.group,
        state: group.state,
        group_type: group.group_type,
        protocol_type: group.protocol_type,
        members: group.members.len() as u32,
        lag: group.lag,
        unread: group.unread,
        oldest_unread_ms: group.oldest_unread_ms,
        findings: group.findings,
    }
}
