//! A new group runs into its limits of deliveries and of locks. No fault is active, so the counts must be exact.

use super::history::{FOREIGN_LOCK, LOCK};
use super::member::{ACCEPT, Fetched, Member, RELEASE, Subscription};
use super::{TOPIC, configure, produce};
use crate::cluster::Cluster;
use crate::kafka::{Answered, Client, Target, group_id, topic_name};
use crate::plan::pick;
use crate::story::{self, PendingOperation};
use crate::workloads::{ensure, report};
use duramen::testing::Chance;
use duramen_sim::elapsed;
use kafka_protocol::error::ResponseError as Code;
use kafka_protocol::messages::alter_share_group_offsets_request::*;
use std::rc::Rc;

pub const CHECKED: &str = "limits of a share group checked";

const EXAMINERS: Subscription = Subscription { group: "examiners", topic: TOPIC };
const PARTITION: usize = 0;
const LOCKS_MAX: usize = 100;
const DELIVERY_LIMIT: &str = "a record is dropped exactly at the delivery limit";

/// Returns `None` if a change of leader has disturbed the check.
pub async fn check(cluster: &Rc<Cluster>, mut chance: Chance) -> Option<()> {
    let limit: i16 = pick(&mut chance, &[2, 3, 4]);
    let settings = [
        ("share.auto.offset.reset", "latest".to_owned()),
        ("share.delivery.count.limit", limit.to_string()),
        ("share.partition.max.record.locks", LOCKS_MAX.to_string()),
    ];
    configure(cluster, EXAMINERS, &settings).await;
    let client = &mut Client::new(cluster);
    let [mut member, mut other] =
        ["first", "second"].map(|id| Member::new(Client::new(cluster), EXAMINERS, id.into()));
    let skipped = produce(client, PARTITION, 1).await;
    fetch(&mut member, &[], 1).await?;
    let start = member.start(PARTITION).await;
    // The group has no start yet if the member's session expired before the fetch.
    if start < 0 {
        return None;
    }
    report(ensure(start > skipped, "a new share group starts at the end", || start.to_string()));

    check_unsent(client, &mut other).await?;

    let offset = produce(client, PARTITION, 1).await;
    receive(&mut member, offset, 1).await?;
    // The other member gets the record once the first lock has expired.
    receive(&mut other, offset, 2).await?;
    let is_acked = fetch(&mut member, &[(offset, ACCEPT)], 0).await?.is_acked();
    fetch(&mut other, &[(offset, RELEASE)], 0).await?;
    report(ensure(!is_acked, FOREIGN_LOCK, || format!("{offset}, after its lock has expired")));
    for count in 3..=limit {
        receive(&mut member, offset, count).await?;
        fetch(&mut member, &[(offset, RELEASE)], 0).await?;
    }

    produce(client, PARTITION, LOCKS_MAX + 1).await;
    let count = pick(&mut chance, &[LOCKS_MAX / 2, 2 * LOCKS_MAX]);
    let records = fetch(&mut member, &[], count as i32).await?.records;
    let is_dropped = records.iter().all(|(at, _)| at.1 != offset);
    report(ensure(is_dropped, DELIVERY_LIMIT, || format!("{offset} exceeds {limit} deliveries")));
    report(ensure(records.len() <= LOCKS_MAX, "a share group keeps its limit of locks", || {
        format!("{} records are locked", records.len())
    }));
    let began = elapsed();
    let outcome = rewind(client).await;
    let is_refused = outcome == Err(Code::NonEmptyGroup) || elapsed() > began + LOCK;
    report(ensure(is_refused, "a share group with members is not rewound", || {
        format!("{outcome:?}")
    }));
    member.skip_session_epoch();
    let is_served = member.fetch(PARTITION, &[], 0).await.is_some();
    report(ensure(!is_served, "a share session refuses a wrong epoch", || EXAMINERS.group.into()));
    story::count(CHECKED, 1);
    Some(())
}

/// A record that is locked, but does not fit into the response, has not been delivered.
async fn check_unsent(client: &mut Client, member: &mut Member) -> Option<()> {
    member.bytes_max = 1;
    let offsets = [produce(client, PARTITION, 1).await, produce(client, PARTITION, 1).await];
    for offset in offsets {
        receive(member, offset, 1).await?;
    }
    fetch(member, &offsets.map(|offset| (offset, ACCEPT)), 0).await.map(drop)
}

async fn rewind(client: &mut Client) -> Answered {
    let topic = AlterShareGroupOffsetsRequestTopic::default()
        .with_topic_name(topic_name(TOPIC))
        .with_partitions(vec![AlterShareGroupOffsetsRequestPartition::default()]);
    let request = AlterShareGroupOffsetsRequest::default()
        .with_group_id(group_id(EXAMINERS.group))
        .with_topics(vec![topic]);
    let target = Target::Group(EXAMINERS.group.into());
    client.ask(&target, (0, request), |it| it.error_code).await.map(drop)
}

/// Returns `None` if the session has ended, or if the request took so long that locks may expire.
async fn fetch(member: &mut Member, acks: &[(i64, i8)], count: i32) -> Option<Fetched> {
    let began = elapsed();
    let fetched = member.fetch(PARTITION, acks, count).await?;
    (member.has_session() && elapsed() < began + LOCK / 3).then_some(fetched)
}

/// Fetches until the record arrives, which must be its delivery number `count`.
async fn receive(member: &mut Member, offset: i64, count: i16) -> Option<()> {
    let waiting = PendingOperation::new(DELIVERY_LIMIT.into());
    waiting.note(format!("delivery {count} of {offset} is missing"));
    loop {
        let records = fetch(member, &[], 2).await?.records;
        if let Some((_, delivery)) = records.iter().find(|(at, _)| at.1 == offset) {
            let detail = || format!("delivery {count} of {offset} is {delivery:?}");
            report(ensure(delivery.count == count, "each delivery counts once", detail));
            return Some(());
        }
    }
}
