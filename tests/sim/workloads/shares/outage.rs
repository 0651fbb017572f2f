//! A group begins to read a backlog that is only in the object store, while the store hangs and then refuses requests.
//! No other fault is active, so the attempts during the outage must not count as deliveries.

use super::history::LOCK;
use super::member::{ACCEPT, Member, Subscription};
use super::{TIERED, configure};
use crate::cluster::{Cluster, connect};
use crate::kafka::{Client, Target};
use crate::rights::client_options;
use crate::story::{self, PendingOperation};
use duramen::log::batch::BatchBuilder;
use duramen_model::{Clock, Record, SystemClock};
use duramen_sim::elapsed;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

pub const FETCHES: &str = "share fetches while the store is down";

const BACKLOG: Subscription = Subscription { group: "latecomers", topic: "backlog" };
const RECORDS: i64 = 4;
const RECORD_BYTES: usize = 2000;

pub async fn prepare(cluster: &Rc<Cluster>) {
    cluster.create_topic(BACKLOG.topic, 1, TIERED).await;
    configure(cluster, BACKLOG, &[]).await;
    let mut client = Client::new(cluster);
    let record = Record::of_value(vec![b'x'; RECORD_BYTES], SystemClock::new().wall());
    for _ in 0..RECORDS {
        let mut batch = BatchBuilder::new();
        batch.push(&record).unwrap();
        client.produce(9, (BACKLOG.topic, 0), batch, None).await.unwrap();
    }
}

pub async fn check(cluster: &Rc<Cluster>) {
    until_tiered(cluster).await;
    let mut reader = Reader {
        member: Member::new(Client::new(cluster), BACKLOG, "late".into()),
        acks: Vec::new(),
        received: BTreeSet::new(),
        lost_responses: 0,
    };
    story::say("the store hangs");
    cluster.set_tier_hanging(true);
    reader.fetch_for(3 * LOCK).await;
    story::say("the store refuses requests");
    cluster.set_tier_away(true);
    cluster.set_tier_hanging(false);
    reader.fetch_for(LOCK).await;
    story::say("the store is back");
    cluster.set_tier_away(false);
    let waiting = PendingOperation::new("the backlog in the store".to_owned());
    while !(0..RECORDS).all(|offset| reader.received.contains(&offset)) {
        waiting.note(format!("only {:?} have arrived", reader.received));
        reader.fetch().await;
    }
}

async fn until_tiered(cluster: &Rc<Cluster>) {
    let attempt = async || {
        let leader = Client::new(cluster).node_of(&Target::Partition(BACKLOG.topic, 0)).await;
        let mut client = connect(leader, client_options()).await?;
        let topic = client.describe(BACKLOG.topic).await.map_err(|error| error.to_string())?;
        match topic.partitions.first().and_then(|partition| partition.tiering.as_ref()) {
            Some(tiering) if tiering.local_start > 0 => Ok(()),
            tiering => Err(format!("n{leader} has {tiering:?}")),
        }
    };
    cluster.retry("the backlog leaves the disk", attempt).await;
}

struct Reader {
    member: Member,
    acks: Vec<(i64, i8)>,
    received: BTreeSet<i64>,
    /// Each may have had records, and so excuses one delivery.
    lost_responses: i16,
}

impl Reader {
    async fn fetch_for(&mut self, time: Duration) {
        let end = elapsed() + time;
        while elapsed() < end {
            self.fetch().await;
            story::count(FETCHES, 1);
        }
    }

    async fn fetch(&mut self) {
        let acks = std::mem::take(&mut self.acks);
        let Some(fetched) = self.member.fetch(0, &acks, 500).await else {
            self.lost_responses += 1;
            return;
        };
        for ((_, offset), delivery) in fetched.records {
            self.acks.push((offset, ACCEPT));
            if self.received.insert(offset) && delivery.count > 1 + self.lost_responses {
                let how = format!("offset {offset} first arrives as {delivery:?}");
                story::broken("only records that were sent count as delivered", how);
            }
        }
    }
}
