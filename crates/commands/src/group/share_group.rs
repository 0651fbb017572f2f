//! The tables in `duramen group describe` for a share group.

use super::number;
use crate::support::table::{align, dash, time_ms};
use duramen_client::wire::pb::duramen::v1::{GroupDescription, GroupPartition, ShareRecords};

fn table<const N: usize>(heads: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    let all: Vec<_> = [heads.map(String::from)].into_iter().chain(rows).map(Vec::from).collect();
    if all.len() == 1 { String::new() } else { format!("\n{}", align(&all)) }
}

fn offsets(records: &ShareRecords) -> String {
    let ShareRecords { first, last, .. } = records;
    if first == last { first.to_string() } else { format!("{first}-{last}") }
}

/// Formats three tables: the members, the partitions, and the records that are still unacknowledged or were dropped.
pub fn tables(group: &GroupDescription) -> String {
    let members =
        group.members.iter().map(|it| [it.id.clone(), it.client.clone(), it.host.clone()]);
    let heads = [
        "TOPIC",
        "PARTITION",
        "START",
        "END",
        "WAITING",
        "IN FLIGHT",
        "REDELIVERED",
        "DROPPED",
        "OLDEST",
    ];
    let partitions = group.partitions.iter().map(|at| {
        let known = at.deliveries.clone().unwrap_or_default();
        [
            at.topic.clone(),
            at.partition.to_string(),
            number(at.position),
            number(at.end),
            number(known.waiting),
            known.in_flight.to_string(),
            known.redelivered.to_string(),
            known.dropped.to_string(),
            time_ms(at.oldest_unread_ms),
        ]
    });
    let records = group.partitions.iter().flat_map(|at| record_rows(at, group.deliveries_max));
    [
        table(["MEMBER", "CLIENT", "HOST"], members),
        table(heads, partitions),
        table(["TOPIC", "PARTITION", "OFFSETS", "STATE", "DELIVERY", "MEMBER", "FOR"], records),
    ]
    .concat()
}

fn record_rows(at: &GroupPartition, limit: Option<u32>) -> impl Iterator<Item = [String; 7]> {
    let dropped = at.deliveries.iter().flat_map(|it| &it.last_dropped).map(|it| (it, "dropped"));
    let unsettled = at.deliveries.iter().flat_map(|it| &it.unsettled);
    let unsettled =
        unsettled.map(|it| (it, if it.member.is_empty() { "waiting" } else { "in flight" }));
    dropped.chain(unsettled).map(move |(records, state)| {
        [
            at.topic.clone(),
            at.partition.to_string(),
            offsets(records),
            state.into(),
            match records.deliveries {
                0 => dash(),
                count => format!("{count} of {}", number(limit)),
            },
            if records.member.is_empty() { dash() } else { records.member.clone() },
            time_ms(records.locked_ms),
        ]
    })
}
