//! Computes the `troubles` field of a group description, which lists what currently keeps the group from making
//! progress. This module does no I/O. Diagnoses that also consider the group's history are made in `duramen_api::lag`.

use crate::cluster::join_names;
use duramen_api::groups::{DescribedGroup, GroupState};
use duramen_api::lag::start_consumers_advice;
use duramen_client::wire::pb::duramen::v1 as pb;
use std::time::Duration;

/// The time without a heartbeat after which a group member is reported as possibly dead. By default, Kafka clients send
/// a heartbeat every three seconds.
const SILENCE_MIN: Duration = Duration::from_secs(10);

/// Returns the group's problems, most serious first.
pub fn group_problems(
    group: &DescribedGroup,
    partitions: &[pb::GroupPartition],
) -> Vec<pb::GroupTrouble> {
    let mut troubles = Vec::new();
    let mut add = |reason: &str, sentence: String, since: Option<Duration>, advice: String| {
        let since_ms = since.map(|since| u64::try_from(since.as_millis()).unwrap_or(u64::MAX));
        troubles.push(pb::GroupTrouble { reason: reason.into(), sentence, since_ms, advice });
    };
    let leaderless = partitions.iter().filter(|at| at.end.is_none());
    let leaderless: Vec<_> = leaderless.map(partition_label).collect();
    if let Some(first) = leaderless.first() {
        let sentence = format!("no leader responds for {}", join_names(&leaderless));
        add("no_leader", sentence, None, format!("duramen explain partition {first}"));
    }
    if group.state == GroupState::Empty {
        let example = partitions.iter().find(|at| at.unread.or(at.lag) > Some(0));
        let topic = example.or(partitions.first()).map_or("TOPIC", |at| &at.topic);
        add("no_members", "it has no members".into(), None, start_consumers_advice(topic));
    }
    if let Some(since) = group.rebalances_for {
        let awaited = group.members.iter().filter(|member| member.is_awaited);
        let awaited: Vec<_> = awaited.map(|member| member.member.clone()).collect();
        let sentence = match &awaited[..] {
            [] => "its members are getting their partitions".into(),
            awaited => format!("it is rebalancing, and waits for {}", join_names(awaited)),
        };
        let advice = "wait: members that do not respond are removed".into();
        add("rebalancing", sentence, Some(since), advice);
    }
    for member in group.members.iter().filter(|member| member.silent_for >= SILENCE_MIN) {
        let sentence = format!("member {} at {} sends no heartbeats", member.member, member.host);
        let advice = "check this client; if it stays silent, its partitions are reassigned".into();
        add("silent_member", sentence, Some(member.silent_for), advice);
    }
    let has_lag = |at: &&pb::GroupPartition| at.lag.is_some_and(|lag| lag > 0);
    let is_unread =
        |at: &&pb::GroupPartition| group.state == GroupState::Stable && at.member.is_empty();
    let unread: Vec<_> =
        partitions.iter().filter(has_lag).filter(is_unread).map(partition_label).collect();
    if !unread.is_empty() {
        let sentence = format!("no member reads {}", join_names(&unread));
        add("unassigned", sentence, None, "let a member subscribe to this topic".into());
    }
    let lag = partitions.iter().filter_map(|at| at.lag).fold(0, u64::saturating_add);
    if let Some(worst) = partitions.iter().filter(has_lag).max_by_key(|at| at.lag) {
        let most = worst.lag.unwrap_or(0);
        let worst = partition_label(worst);
        let sentence = format!("{lag} records are left to read, most in {worst}: {most}");
        let advice = "if this number grows, add members, or partitions for them".into();
        add("lag", sentence, None, advice);
    }
    troubles
}

fn partition_label(at: &pb::GroupPartition) -> String {
    format!("{}/{}", at.topic, at.partition)
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_api::groups::DescribedMember;
    use duramen_model::Payload;

    fn group(state: GroupState, members: Vec<DescribedMember>) -> DescribedGroup {
        DescribedGroup {
            state,
            protocol_type: "consumer".into(),
            protocol: "range".into(),
            generation: 1,
            rebalanced_because: String::new(),
            rebalances_for: None,
            last_exit: None,
            members,
        }
    }

    fn member(id: &str, silent_for: Duration, is_awaited: bool) -> DescribedMember {
        DescribedMember {
            member: id.into(),
            instance: None,
            client: "c".into(),
            host: "10.0.0.1".into(),
            metadata: Payload::default(),
            assignment: Payload::default(),
            silent_for,
            is_awaited,
        }
    }

    fn partition(partition: u32, lag: u64, member: &str) -> pb::GroupPartition {
        let topic = "orders".into();
        let member = member.into();
        let end = (partition != 9).then_some(100);
        pb::GroupPartition { topic, partition, end, lag: Some(lag), member, ..Default::default() }
    }

    fn reasons(group: &DescribedGroup, partitions: &[pb::GroupPartition]) -> Vec<String> {
        let troubles = group_problems(group, partitions);
        troubles.into_iter().map(|trouble| trouble.reason).collect()
    }

    #[test]
    fn a_group_that_has_read_everything_has_no_trouble() {
        let stable = group(GroupState::Stable, vec![member("m", Duration::ZERO, false)]);
        assert_eq!(reasons(&stable, &[partition(0, 0, "m")]), [""; 0]);
    }

    #[test]
    fn every_reason_is_found_and_the_worst_comes_first() {
        let empty = group(GroupState::Empty, Vec::new());
        assert_eq!(reasons(&empty, &[partition(9, 5, "")]), ["no_leader", "no_members", "lag"]);
        let silent = group(GroupState::Stable, vec![member("m", SILENCE_MIN, false)]);
        let partitions = [partition(0, 3, "m"), partition(1, 4, "")];
        assert_eq!(reasons(&silent, &partitions), ["silent_member", "unassigned", "lag"]);
        let members =
            vec![member("late", Duration::ZERO, true), member("m", Duration::ZERO, false)];
        let mut rebalancing = group(GroupState::PreparingRebalance, members);
        rebalancing.rebalances_for = Some(Duration::from_secs(7));
        let trouble = group_problems(&rebalancing, &[]).remove(0);
        assert_eq!((&*trouble.reason, trouble.since_ms), ("rebalancing", Some(7_000)));
        assert_eq!(trouble.sentence, "it is rebalancing, and waits for late");
    }
}
