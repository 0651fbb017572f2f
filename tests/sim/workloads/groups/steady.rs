//! Checks a group whose members stay: they get all partitions, and other clients cannot change the group's offsets.

use super::member::{Member, MemberOptions, Protocol};
use super::{ALL_PARTITIONS, offsets};
use crate::cluster::Cluster;
use crate::kafka::Client;
use crate::story::PendingOperation;
use crate::workloads::{ensure, report};
use duramen::testing::Chance;
use kafka_protocol::error::ResponseError as Code;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// The load's members have vanished without leaving, so this also requires that their sessions expire.
pub async fn check(cluster: &Rc<Cluster>, protocol: Protocol, mut chance: Chance) {
    // Classic members wait for each other, so they cannot be polled in turn.
    let count = if protocol == Protocol::Classic { 1 } else { 2 };
    let options = MemberOptions::draw(protocol, &mut chance);
    let new_member = |_| Member::new(options, Client::new(cluster), chance.next_u64());
    let mut members: Vec<_> = (0..count).map(new_member).collect();
    until_all_assigned(&mut members).await;

    let group = protocol.group();
    let client = &mut Client::new(cluster);
    let outcomes = [
        offsets::commit(client, group, &offsets::outsider(), &[(0, 0)]).await,
        offsets::delete(client, group, 0).await,
        offsets::delete_group(client, group).await,
    ];
    let expected = [Code::UnknownMemberId, Code::GroupSubscribedToTopic, Code::NonEmptyGroup];
    let is_refused = outcomes == expected.map(Err) || !members[0].must_be_member();
    report(ensure(is_refused, "only members change the offsets of an active group", || {
        format!("{group} returned {outcomes:?}")
    }));
}

async fn until_all_assigned(members: &mut [Member]) {
    let waiting =
        PendingOperation::new("each partition has a member, and each member a partition".into());
    loop {
        let mut all = Vec::new();
        for member in &mut *members {
            member.poll().await;
            all.push(member.partitions());
        }
        let is_assigned = |partition| all.iter().any(|owned| owned.contains(&partition));
        if (0..ALL_PARTITIONS).all(is_assigned) && !all.iter().any(BTreeSet::is_empty) {
            return;
        }
        waiting.note(format!("{all:?}"));
        sleep(POLL_INTERVAL).await;
    }
}
