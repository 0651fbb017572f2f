//! Reads the consumer groups' committed offsets from the source Kafka cluster, for the topics being backed up.

use super::brokers::{SourceKafkaClient, SourceTopicListing, kafka_name};
use super::earlier_copies::EarlierKafkaBackupContents;
use super::error::check;
use super::{KafkaError, KafkaFault};
use duramen_api::groups::{
    CommittedOffset, GROUP_ID_BYTES_MAX, POSITION_TEXT_BYTES_MAX, TopicPartition,
};
use duramen_model::escape::one_line;
use kafka_protocol::error::ResponseError as Code;
use kafka_protocol::messages::list_groups_response::ListedGroup;
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::{
    DescribeClusterRequest, GroupId, ListGroupsRequest, OffsetFetchRequest, OffsetFetchResponse,
};
use kafka_protocol::protocol::StrBytes;
use std::collections::{BTreeMap, BTreeSet};

const NO_COMMITTED_OFFSETS: &str = "committed offsets of groups: there are none in these topics, or the user may not describe \
     the groups";
const MAY_BE_HIDDEN: &str = "groups that the user may not describe, if there are any: Kafka is sure \
    to list all groups only to a user with Describe on the cluster";
const TRANSACTIONS_UNCHECKED: &str = "offsets that an open transaction holds, if there are any: \
    brokers before Kafka 2.5 do not report them";
/// The bit of the operation `Describe` in a set of authorized operations.
const DESCRIBE_OPERATION: i32 = 1 << 8;

#[derive(Default)]
pub(super) struct SourceGroupOffsets {
    pub committed_offsets: BTreeMap<(String, TopicPartition), CommittedOffset>,
    /// The groups that have committed offsets for the selected topics and still have members.
    pub active_groups: BTreeSet<String>,
    pub not_copied: BTreeSet<String>,
}

impl SourceGroupOffsets {
    /// Fetches the consumer groups and their committed offsets from all brokers. A group that is in an `earlier` backup
    /// but no longer listed is requested by name. Fails if the group coordinators change during the call.
    pub async fn read(
        brokers: &SourceKafkaClient<'_>,
        listing: &SourceTopicListing,
        earlier: &EarlierKafkaBackupContents,
    ) -> Result<Self, KafkaError> {
        let needs_all_groups = brokers.source.is_final && !brokers.source.accepts_missing_groups;
        let mut groups = Self::default();
        let mut unlisted: BTreeSet<&str> = earlier.groups.iter().map(String::as_str).collect();
        for address in &listing.brokers {
            let response =
                brokers.send_request(address, 0..=5, &ListGroupsRequest::default()).await?;
            check(response.error_code, || format!("the list of groups at {address}"))?;
            for group in &response.groups {
                let name: &str = &group.group_id.0;
                unlisted.remove(name);
                if is_share_group(group) {
                    if needs_all_groups {
                        return Err(KafkaFault::Unsupported.with_reason(format!(
                            "the offsets of the share group {} cannot be copied, so it would skip \
                             its backlog: let it finish on Kafka, and then pass --force",
                            one_line(name)
                        )));
                    }
                    groups.not_copied.insert(format!(
                        "the offsets and settings of the share group {}: it will skip the \
                         unconsumed records, unless you set its share.auto.offset.reset",
                        one_line(name)
                    ));
                    continue;
                }
                let offsets = groups.fetch_offsets(brokers, address, name, listing).await?;
                check_not_hidden(name, &offsets, earlier)?;
                let has_members = !matches!(&*group.group_state, "" | "Empty" | "Dead");
                groups.add(name, has_members, &offsets, listing)?;
            }
        }
        for name in unlisted {
            groups.add_unlisted(brokers, name, listing, earlier).await?;
        }
        let after = brokers.listing().await?;
        // The coordinators also change when the first use of a group creates `__consumer_offsets`.
        if after.coordinators != listing.coordinators || after.brokers != listing.brokers {
            return Err(KafkaFault::Unavailable.with_reason("the group coordinators are moving"));
        }
        // Kafka silently omits the groups that the client may not describe.
        let sees_all = may_describe_cluster(brokers, listing).await?;
        if needs_all_groups && !sees_all {
            return Err(KafkaFault::Denied.with_reason(
                "Kafka may hide groups from this user, and their consumers would lose their place: \
                 grant Describe on the cluster, or compare the groups yourself and pass --force",
            ));
        }
        if groups.committed_offsets.is_empty() {
            groups.not_copied.insert(NO_COMMITTED_OFFSETS.into());
        } else if !sees_all {
            groups.not_copied.insert(MAY_BE_HIDDEN.into());
        }
        Ok(groups)
    }

    /// Adds a group that no broker lists. Tries each broker, because only the group's coordinator knows whether it
    /// still exists.
    async fn add_unlisted(
        &mut self,
        brokers: &SourceKafkaClient<'_>,
        name: &str,
        listing: &SourceTopicListing,
        earlier: &EarlierKafkaBackupContents,
    ) -> Result<(), KafkaError> {
        for address in &listing.brokers {
            let offsets = self.fetch_offsets(brokers, address, name, listing).await?;
            check_not_hidden(name, &offsets, earlier)?;
            match Code::try_from_code(offsets.error_code) {
                Some(Code::NotCoordinator) => {}
                Some(Code::GroupIdNotFound) => return Ok(()),
                _ => return self.add(name, false, &offsets, listing),
            }
        }
        Err(KafkaFault::Unavailable
            .with_reason(format!("no broker coordinates the group {}", one_line(name))))
    }

    /// Fetches a group's committed offsets. For a final backup, the request sets `require_stable`, so that Kafka flags
    /// the partitions whose offset commit is pending in an open transaction.
    async fn fetch_offsets(
        &mut self,
        brokers: &SourceKafkaClient<'_>,
        address: &str,
        name: &str,
        listing: &SourceTopicListing,
    ) -> Result<OffsetFetchResponse, KafkaError> {
        let group_id = GroupId(StrBytes::from_string(name.into()));
        let mut request = OffsetFetchRequest::default().with_group_id(group_id).with_topics(None);
        if brokers.source.is_final {
            if brokers.supports::<OffsetFetchRequest>(address, 7..=7).await? {
                // Unless partitions are named explicitly, Kafka omits those without a committed offset.
                let topics = listing.topics.iter().map(|(name, topic)| {
                    OffsetFetchRequestTopic::default()
                        .with_name(kafka_name(name.as_str()))
                        .with_partition_indexes((0..topic.leaders.len() as i32).collect())
                });
                request = request.with_topics(Some(topics.collect())).with_require_stable(true);
            } else {
                self.not_copied.insert(TRANSACTIONS_UNCHECKED.into());
            }
        }
        brokers.send_request(address, 2..=7, &request).await
    }

    fn add(
        &mut self,
        name: &str,
        has_members: bool,
        offsets: &OffsetFetchResponse,
        listing: &SourceTopicListing,
    ) -> Result<(), KafkaError> {
        let shown = one_line(name);
        match check(offsets.error_code, || format!("the committed offsets of the group {shown}")) {
            Err(error) if error.fault != KafkaFault::Unavailable => {
                self.not_copied.insert(format!("the group {shown}: {error}"));
                return Ok(());
            }
            checked => checked?,
        }
        for topic in &offsets.topics {
            let Some((own, known)) = listing.topics.get_key_value(&*topic.name.0) else { continue };
            for partition_response in &topic.partitions {
                if partition_response.error_code == Code::UnstableOffsetCommit.code() {
                    return Err(KafkaFault::Changed.with_reason(format!(
                        "an open transaction holds an offset of the group {shown} in {own}/{}",
                        partition_response.partition_index
                    )));
                }
                check(partition_response.error_code, || {
                    format!("a committed offset of the group {shown}")
                })?;
                let partition =
                    u32::try_from(partition_response.partition_index).unwrap_or(u32::MAX);
                if partition_response.committed_offset < 0
                    || partition as usize >= known.leaders.len()
                {
                    continue;
                }
                if !(1..=GROUP_ID_BYTES_MAX).contains(&name.len()) {
                    self.not_copied.insert(format!(
                        "the group {shown:?}: a name has 1 to {GROUP_ID_BYTES_MAX} bytes"
                    ));
                    return Ok(());
                }
                let mut text = partition_response.metadata.as_deref().unwrap_or_default();
                if text.len() > POSITION_TEXT_BYTES_MAX {
                    text = "";
                    self.not_copied.insert(format!(
                        "metadata of more than \
                         {POSITION_TEXT_BYTES_MAX} bytes in committed offsets of the group \
                         {shown}"
                    ));
                }
                let committed = CommittedOffset {
                    offset: partition_response.committed_offset,
                    leader_epoch: -1,
                    text: text.into(),
                };
                self.committed_offsets.insert(
                    (name.into(), TopicPartition { topic: own.clone(), partition }),
                    committed,
                );
                if has_members {
                    self.active_groups.insert(shown.to_string());
                }
            }
        }
        Ok(())
    }
}

fn is_share_group(group: &ListedGroup) -> bool {
    [&group.group_type, &group.protocol_type].iter().any(|it| it.eq_ignore_ascii_case("share"))
}

/// Fails if Kafka denies access to a group's offsets and an earlier backup of them is about to be deleted. Otherwise a
/// denied group is only reported, because a retired application's ACLs are often removed on purpose.
fn check_not_hidden(
    name: &str,
    offsets: &OffsetFetchResponse,
    earlier: &EarlierKafkaBackupContents,
) -> Result<(), KafkaError> {
    if !earlier.endangered_groups.contains(name) {
        return Ok(());
    }
    match check(offsets.error_code, || "its offsets".into()) {
        Err(error) if error.fault == KafkaFault::Denied => {
            Err(KafkaFault::Hidden.with_reason(format!(
                "the group {} was copied before, but now the user may not describe it",
                one_line(name)
            )))
        }
        _ => Ok(()),
    }
}

/// Returns whether the user is known to have `Describe` on the cluster. Brokers before Kafka 2.8 cannot report this.
async fn may_describe_cluster(
    brokers: &SourceKafkaClient<'_>,
    listing: &SourceTopicListing,
) -> Result<bool, KafkaError> {
    let Some(address) = listing.brokers.first() else { return Ok(false) };
    if !brokers.supports::<DescribeClusterRequest>(address, 0..=0).await? {
        return Ok(false);
    }
    let request =
        DescribeClusterRequest::default().with_include_cluster_authorized_operations(true);
    let response = brokers.send_request(address, 0..=0, &request).await?;
    Ok(response.error_code == 0 && response.cluster_authorized_operations & DESCRIBE_OPERATION != 0)
}
