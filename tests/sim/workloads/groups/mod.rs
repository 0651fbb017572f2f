//! Consumer groups of both protocols. No partition has two owners in one generation, a member that was replaced cannot commit,
//! and no confirmed position is lost. Each member appends a record to its partition and commits the position behind it,
//! so a backup must have no position beyond an end.

mod member;

use super::{Kind, Restored, Step, Workload};
use crate::cluster::Cluster;
use crate::kafka::{Answered, Client};
use crate::story;
use duramen::log::batch::BatchBuilder;
use duramen::model::{Clock, Record, SystemClock};
use duramen::testing::Chance;
use duramen_sim::elapsed;
use futures_util::future::join_all;
use kafka_protocol::error::ResponseError as Code;
use member::{Member, Protocol};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

pub const KIND: Kind = Kind {
    name: "groups",
    fits: |_| true,
    needs_fixed_members: false,
    counters: &[MOVED, FENCED],
    create: |cluster, mut chance| {
        Box::new(Groups { cluster, seed: chance.next_u64(), partitions: RefCell::default() })
    },
};

const MOVED: &str = "partitions moved between members";
const FENCED: &str = "commits of members rejected";
const ONE_OWNER: &str = "a partition has one owner";
const TOPIC: &str = "shared";
const PARTITIONS: usize = 2;
const MEMBERS: usize = 2;
const PROTOCOLS: [Protocol; 2] = [Protocol::Classic, Protocol::Consumer];
const LEAVE_ONE_IN: u64 = 12;

struct Groups {
    cluster: Rc<Cluster>,
    seed: u64,
    partitions: RefCell<BTreeMap<(Protocol, usize), Partition>>,
}

/// What the members of one group have seen of a partition.
#[derive(Default)]
struct Partition {
    owners: Vec<Owner>,
    /// Each with the time of its confirmation.
    confirmed: Vec<(Duration, i64)>,
    /// The positions of commits that may arrive at any later time.
    unanswered: BTreeSet<i64>,
}

struct Owner {
    id: String,
    epoch: i32,
    asked_at: Duration,
}

impl Workload for Groups {
    /// With a position a group outlives its members, so its epochs never begin anew.
    fn prepare(&self) -> Step<'_> {
        Box::pin(async {
            self.cluster.admit_application().await;
            self.cluster.create_topic(TOPIC, PARTITIONS as u32 + 1, &[]).await;
            let mut client = Client::new(&self.cluster);
            for protocol in PROTOCOLS {
                client.commit(protocol.group(), (-1, ""), (TOPIC, PARTITIONS), 0).await.unwrap();
            }
        })
    }

    fn load(&self) -> Step<'_> {
        let mut seeds = Chance::new(self.seed);
        let members = PROTOCOLS.into_iter().flat_map(|protocol| [protocol; MEMBERS]);
        let members = members.map(|protocol| self.consume(protocol, Chance::new(seeds.next_u64())));
        let members = join_all(members.collect::<Vec<_>>());
        Box::pin(async { drop(members.await) })
    }

    fn progress(&self) -> Step<'_> {
        let since = elapsed();
        let attempt = async move || {
            let partitions = self.partitions.borrow();
            let is_served = |key: &(Protocol, usize)| {
                let last = partitions.get(key).and_then(|partition| partition.confirmed.last());
                last.is_some_and(|(at, _)| *at > since)
            };
            keys().find(|key| !is_served(key)).map_or(Ok(()), |key| Err(format!("{key:?}")))
        };
        Box::pin(self.cluster.retry("each partition of each group is committed", attempt))
    }

    fn check(&self) -> Step<'_> {
        Box::pin(self.check_positions(Client::new(&self.cluster), elapsed()))
    }

    fn check_restored<'a>(&'a self, restored: &'a Restored) -> Step<'a> {
        if let Some(lowered) =
            restored.lowered_positions.iter().find(|it| it.topic.as_str() == TOPIC)
        {
            story::broken("no position is ahead of the records", format!("{lowered:?}"));
        }
        let node = restored.node;
        Box::pin(self.check_positions(Client::through(move || node), restored.began))
    }
}

fn keys() -> impl Iterator<Item = (Protocol, usize)> {
    PROTOCOLS.into_iter().flat_map(|protocol| (0..PARTITIONS).map(move |index| (protocol, index)))
}

impl Groups {
    fn partition<T>(&self, key: (Protocol, usize), work: impl FnOnce(&mut Partition) -> T) -> T {
        work(self.partitions.borrow_mut().entry(key).or_default())
    }

    /// A member that sometimes leaves, and sometimes pauses for longer than its session.
    async fn consume(&self, protocol: Protocol, mut chance: Chance) {
        let mut member = Member::new(protocol, Client::new(&self.cluster), chance.next_u64());
        loop {
            let asked_at = elapsed();
            let before = (member.epoch, member.owned());
            member.poll().await;
            let owned_at = elapsed();
            let owned = member.owned();
            // An answer that changes nothing may come from a coordinator that was replaced.
            let is_new = |index: &&usize| !before.1.contains(index) || before.0 != member.epoch;
            owned
                .iter()
                .filter(is_new)
                .for_each(|index| self.note_owner(&member, *index, asked_at));
            self.cluster.pause(&mut chance).await;
            let owned: Vec<_> = owned.into_iter().filter(|index| *index < PARTITIONS).collect();
            if !owned.is_empty() {
                let index = crate::plan::pick(&mut chance, &owned);
                match self.process(&mut member, index, owned_at).await {
                    Ok(()) => {}
                    Err(code) if member::is_fenced(code) => story::count(FENCED, 1),
                    Err(code) => {
                        story::broken("no client is denied", format!("{}: {code}", member.id))
                    }
                }
            }
            if chance.below(LEAVE_ONE_IN) == 0 {
                member.leave().await;
                self.cluster.pause(&mut chance).await;
            }
        }
    }

    /// Notes a partition that a member has got by a request which began at that time.
    fn note_owner(&self, member: &Member, index: usize, asked_at: Duration) {
        let Member { protocol, id, epoch, .. } = member;
        self.partition((*protocol, index), |Partition { owners, .. }| {
            story::count(MOVED, owners.last().is_some_and(|last| last.id != *id).into());
            // In the newer protocol each member counts its own epochs.
            let is_rival =
                |it: &&Owner| *protocol == Protocol::Classic && it.epoch == *epoch && it.id != *id;
            if let Some(other) = owners.iter().find(is_rival) {
                story::broken(
                    ONE_OWNER,
                    format!("{index} in generation {epoch}: {} and {id}", other.id),
                );
            }
            owners.push(Owner { id: id.clone(), epoch: *epoch, asked_at });
        });
    }

    /// If another member has got the partition since `owned_at`, the commit must fail.
    async fn process(&self, member: &mut Member, index: usize, owned_at: Duration) -> Answered<()> {
        let key = (member.protocol, index);
        let Member { client, id, epoch, .. } = member;
        self.check_position(client, key, elapsed()).await;
        let mut batch = BatchBuilder::new();
        batch.push(&Record::of_value("done", SystemClock::new().wall())).unwrap();
        let position = 1 + client.produce(9, (TOPIC, index), batch, None).await?;
        let successor = self.partition(key, |partition| {
            partition.unanswered.insert(position);
            let is_later = |it: &&Owner| it.asked_at > owned_at && it.id != *id;
            partition.owners.iter().find(is_later).map(|owner| owner.id.clone())
        });
        client.has_lost = false;
        let committed: Result<(), Code> =
            client.commit(key.0.group(), (*epoch, id), (TOPIC, index), position).await;
        self.partition(key, |partition| {
            partition.confirmed.extend(committed.is_ok().then_some((elapsed(), position)));
            partition.unanswered.retain(|it| client.has_lost || *it != position);
        });
        if let (Ok(()), Some(successor)) = (committed, successor) {
            let detail =
                format!("{id} has committed {key:?} in epoch {epoch}, after {successor} got it");
            story::broken(ONE_OWNER, detail);
        }
        committed
    }

    async fn check_positions(&self, mut client: Client, since: Duration) {
        for key in keys() {
            self.check_position(&mut client, key, since).await;
        }
    }

    /// The position must be no older than the last one that was confirmed before `since`.
    async fn check_position(&self, client: &mut Client, key: (Protocol, usize), since: Duration) {
        let found = match client.position(key.0.group(), (TOPIC, key.1), false).await {
            Ok((found, _)) => found,
            Err(code) => return story::broken("no client is denied", format!("{key:?}: {code}")),
        };
        self.partition(key, |Partition { confirmed, unanswered, .. }| {
            let due = confirmed.iter().rfind(|(at, _)| *at < since).map_or(-1, |(_, it)| *it);
            if found < due && !unanswered.contains(&found) {
                story::broken(
                    "a confirmed position stays",
                    format!("{key:?} is at {found}, not {due}"),
                );
            }
        });
    }
}
