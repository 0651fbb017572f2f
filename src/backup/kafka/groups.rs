//! The positions of Kafka's groups in the chosen topics.

use super::brokers::{Brokers, Listing};
use super::error::check;
use super::{KafkaError, KafkaFault};
use crate::api::groups::{GROUP_ID_BYTES_MAX, POSITION_TEXT_BYTES_MAX, Position, TopicPartition};
use crate::model::escape::one_line;
use kafka_protocol::messages::list_groups_response::ListedGroup;
use kafka_protocol::messages::{ListGroupsRequest, OffsetFetchRequest};
use std::collections::{BTreeMap, BTreeSet};

const NO_POSITIONS: &str =
    "positions of groups: there are none in these topics, or the user may not describe the groups";

#[derive(Default)]
pub(super) struct Groups {
    pub positions: BTreeMap<(String, TopicPartition), Position>,
    /// Those with such positions that have members.
    pub busy: BTreeSet<String>,
    pub not_copied: BTreeSet<String>,
}

impl Groups {
    /// Asks every broker for the groups that it coordinates. Fails if coordinators have moved meanwhile.
    pub async fn read(brokers: &Brokers<'_>, listing: &Listing) -> Result<Self, KafkaError> {
        let mut groups = Self::default();
        for address in &listing.brokers {
            let answer = brokers.ask(address, 0..=5, &ListGroupsRequest::default()).await?;
            check(answer.error_code, || format!("the list of groups at {address}"))?;
            for group in &answer.groups {
                groups.add(brokers, address, group, listing).await?;
            }
        }
        let after = brokers.listing().await?;
        // The first use of a group creates their topic.
        if after.coordinators != listing.coordinators || after.brokers != listing.brokers {
            return Err(KafkaFault::Unavailable.because("the coordinators of groups are moving"));
        }
        // Kafka hides a group from a client that may not describe it, without an error.
        if groups.positions.is_empty() {
            groups.not_copied.insert(NO_POSITIONS.into());
        }
        Ok(groups)
    }

    async fn add(
        &mut self,
        brokers: &Brokers<'_>,
        address: &str,
        group: &ListedGroup,
        listing: &Listing,
    ) -> Result<(), KafkaError> {
        let (name, shown) = (&*group.group_id.0, one_line(&group.group_id.0));
        if [&group.group_type, &group.protocol_type]
            .iter()
            .any(|it| it.eq_ignore_ascii_case("share"))
        {
            self.not_copied.insert(format!("the positions and settings of the share group {shown}: it will skip the records that wait, unless you set its share.auto.offset.reset"));
            return Ok(());
        }
        let request =
            OffsetFetchRequest::default().with_group_id(group.group_id.clone()).with_topics(None);
        let answer = brokers.ask(address, 2..=7, &request).await?;
        match check(answer.error_code, || format!("the positions of the group {shown}")) {
            Err(error) if error.fault != KafkaFault::Unavailable => {
                self.not_copied.insert(format!("the group {shown}: {error}"));
                return Ok(());
            }
            checked => checked?,
        }
        for topic in &answer.topics {
            let Some((own, known)) = listing.topics.get_key_value(&*topic.name.0) else { continue };
            for one in &topic.partitions {
                check(one.error_code, || format!("a position of the group {shown}"))?;
                let partition = u32::try_from(one.partition_index).unwrap_or(u32::MAX);
                if one.committed_offset < 0 || partition as usize >= known.leaders.len() {
                    continue;
                }
                if !(1..=GROUP_ID_BYTES_MAX).contains(&name.len()) {
                    self.not_copied.insert(format!(
                        "the group {shown:?}: a name has 1 to {GROUP_ID_BYTES_MAX} bytes"
                    ));
                    return Ok(());
                }
                let mut text = one.metadata.as_deref().unwrap_or_default();
                if text.len() > POSITION_TEXT_BYTES_MAX {
                    text = "";
                    self.not_copied.insert(format!("metadata of more than {POSITION_TEXT_BYTES_MAX} bytes in positions of the group {shown}"));
                }
                let position =
                    Position { offset: one.committed_offset, leader_epoch: -1, text: text.into() };
                self.positions.insert(
                    (name.into(), TopicPartition { topic: own.clone(), partition }),
                    position,
                );
                if !matches!(&*group.group_state, "" | "Empty" | "Dead") {
                    self.busy.insert(shown.to_string());
                }
            }
        }
        Ok(())
    }
}
