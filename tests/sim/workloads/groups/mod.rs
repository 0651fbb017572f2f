//! Consumer groups of either protocol or of both, with dynamic and static members. No partition has two owners, a member that was
//! replaced cannot commit, and no acknowledged commit is lost. A member appends a record to each of its partitions and
//! commits the offsets behind them, so a backup must have no committed offset beyond an end.

mod assignor;
mod deletion;
mod history;
mod member;
mod offsets;
mod steady;

pub use history::prove;

use super::{Kind, Restored, Step, Workload, ensure, report};
use crate::cluster::Cluster;
use crate::kafka::{Answered, Client};
use crate::plan::{chance_for, pick};
use crate::state_machines::classic_group::ClassicGroupRun;
use crate::state_machines::committed_offsets::CommittedOffsetsRun;
use crate::state_machines::consumer_group::ConsumerGroupRun;
use crate::{state_machines, story};
use deletion::Deletions;
use duramen::log::batch::BatchBuilder;
use duramen::testing::Chance;
use duramen_model::{Clock, Record, SystemClock};
use duramen_sim::elapsed;
use futures_util::future::{join_all, join3};
use history::{Assignment, GroupHistory, ONE_OWNER};
use member::Protocol::{self, Classic, Consumer, Mixed};
use member::{Member, MemberOptions};
use std::cell::{RefCell, RefMut};
use std::rc::Rc;
use std::time::Duration;

pub const KIND: Kind = Kind {
    name: "groups",
    fits: |_| true,
    needs_fixed_members: false,
    counters: &[FENCED, ZOMBIE_COMMITS, deletion::DELETIONS],
    create: |cluster, mut chance| {
        Box::new(Groups {
            cluster,
            seed: chance.next_u64(),
            protocols: pick(&mut chance, &PROTOCOL_CHOICES),
            histories: Default::default(),
            deletions: Deletions::default(),
        })
    },
};

const FENCED: &str = "commits of members rejected";
const ZOMBIE_COMMITS: &str = "commits for partitions that have moved to another member";

const TOPIC: &str = "shared";
/// The partitions that members process.
const PARTITIONS: usize = 2;
/// One more partition has a constant offset. It keeps a group without members alive, so that its epochs never restart.
const ALL_PARTITIONS: usize = PARTITIONS + 1;
const PROTOCOL_CHOICES: [&[Protocol]; 4] =
    [&[Classic], &[Consumer], &[Classic, Consumer], &[Mixed]];
const POLL_INTERVAL: Duration = Duration::from_millis(60);
/// A zombie uses one of so many assignments that were outdated last.
const ZOMBIE_CHOICES: usize = 3;

struct Groups {
    cluster: Rc<Cluster>,
    seed: u64,
    /// Each has one group.
    protocols: &'static [Protocol],
    histories: [RefCell<GroupHistory>; 3],
    deletions: Deletions,
}

pub fn check_state_machines(seed: u64) {
    state_machines::check::<ClassicGroupRun>(seed);
    state_machines::check::<ConsumerGroupRun>(seed);
    state_machines::check::<CommittedOffsetsRun>(seed);
}

impl Workload for Groups {
    fn prepare(&self) -> Step<'_> {
        check_state_machines(self.seed);
        Box::pin(async {
            self.cluster.admit_application().await;
            self.cluster.create_topic(TOPIC, ALL_PARTITIONS as u32, &[]).await;
            let mut client = Client::new(&self.cluster);
            for protocol in self.protocols {
                client.commit(protocol.group(), (-1, ""), (TOPIC, PARTITIONS), 0).await.unwrap();
            }
        })
    }

    fn load(&self) -> Step<'_> {
        Box::pin(async {
            let mut chance = Chance::new(self.seed);
            let members_per_group = if self.protocols.len() == 1 { 3 } else { 2 };
            let mut members = Vec::new();
            for protocol in self.protocols {
                let options = MemberOptions::draw(*protocol, &mut chance);
                for _ in 0..members_per_group {
                    members.push(self.consume(options, Chance::new(chance.next_u64())));
                }
            }
            let zombie = self.commit_as_zombie(chance_for(self.seed, "zombie"));
            join3(join_all(members), zombie, self.deletions.run(&self.cluster, chance)).await;
        })
    }

    fn progress(&self) -> Step<'_> {
        let since = elapsed();
        let attempt = async move || {
            for protocol in self.protocols {
                for partition in 0..PARTITIONS {
                    let last =
                        self.history(*protocol).commits(partition).acknowledged.last().copied();
                    if last.is_none_or(|(at, _)| at <= since) {
                        return Err(format!("partition {partition} of {}", protocol.group()));
                    }
                }
            }
            Ok(())
        };
        Box::pin(self.cluster.retry("each partition of each group is committed", attempt))
    }

    fn check(&self) -> Step<'_> {
        Box::pin(async {
            self.check_all_offsets(Client::new(&self.cluster), elapsed()).await;
            let checks = self.protocols.iter().filter(|it| **it != Mixed).map(|protocol| {
                steady::check(&self.cluster, *protocol, chance_for(self.seed, protocol.group()))
            });
            join_all(checks).await;
        })
    }

    fn check_restored<'a>(&'a self, restored: &'a Restored) -> Step<'a> {
        if let Some(lowered) =
            restored.lowered_positions.iter().find(|it| it.topic.as_str() == TOPIC)
        {
            story::broken("no committed offset is ahead of the records", format!("{lowered:?}"));
        }
        let node = restored.node;
        Box::pin(self.check_all_offsets(Client::through(move || node), restored.began))
    }
}

impl Groups {
    fn history(&self, protocol: Protocol) -> RefMut<'_, GroupHistory> {
        self.histories[protocol as usize].borrow_mut()
    }

    /// Runs a member that sometimes leaves, crashes, or pauses for longer than its timeouts.
    async fn consume(&self, options: MemberOptions, mut chance: Chance) {
        let mut member = Member::new(options, Client::new(&self.cluster), chance.next_u64());
        let mut previous = Assignment::default();
        let mut current = Assignment::default();
        // The assignment whose revoked partitions the next heartbeat releases.
        let mut unreleased = Assignment::default();
        loop {
            let new = self.poll(&mut member, &current, &unreleased).await;
            unreleased = Assignment::default();
            if let Some((new, has_joined)) = new {
                previous = std::mem::replace(&mut current, new);
                if !has_joined {
                    unreleased = previous.clone();
                }
            }
            // Long pauses hold up the rebalances of all members.
            if chance.coin() {
                self.cluster.pause(&mut chance).await;
            } else {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            // An asynchronous commit can be overtaken by a heartbeat.
            let overtaken_one_in = if unreleased.partitions.is_empty() { 8 } else { 2 };
            if chance.below(overtaken_one_in) == 0 {
                let partitions = &previous.partitions & &current.partitions;
                self.process(&mut member, &Assignment { partitions, ..previous.clone() }).await;
            } else {
                self.process(&mut member, &current).await;
            }
            match chance.below(60) {
                0..=4 => member.leave().await,
                5 => member.restart(),
                _ => continue,
            }
            self.cluster.pause(&mut chance).await;
        }
    }

    /// Returns the member's assignment if that is new, and whether the member has joined to get it.
    async fn poll(
        &self,
        member: &mut Member,
        current: &Assignment,
        unreleased: &Assignment,
    ) -> Option<(Assignment, bool)> {
        let protocol = member.protocol();
        let requested_at = elapsed();
        let rival =
            [current, unreleased].iter().find_map(|held| self.history(protocol).successor_of(held));
        let has_joined = member.poll().await;
        report(ensure(
            rival.is_none() || has_joined || member.has_stray_request,
            ONE_OWNER,
            || format!("{rival:?}, while a member had {current:?} and {unreleased:?}"),
        ));
        let partitions = member.partitions();
        if !has_joined && member.epoch == current.epoch && partitions == current.partitions {
            return None;
        }
        let new = Assignment {
            member: member.id.clone(),
            instance: member.instance.clone(),
            epoch: member.epoch,
            partitions,
            requested_at,
            received_at: elapsed(),
        };
        report(self.history(protocol).assigned(protocol, &new));
        Some((new, has_joined))
    }

    /// Appends a record to each partition of the assignment, and commits all offsets in one request.
    async fn process(&self, member: &mut Member, assignment: &Assignment) {
        let protocol = member.protocol();
        let client = &mut member.client;
        let mut sender = assignment.clone();
        sender.partitions.retain(|partition| *partition < PARTITIONS);
        if sender.partitions.is_empty() {
            return;
        }
        self.check_offsets(client, protocol, elapsed()).await;
        let mut offsets = Vec::new();
        for &partition in &sender.partitions {
            let mut batch = BatchBuilder::new();
            batch.push(&Record::of_value("done", SystemClock::new().wall())).unwrap();
            let offset = 1 + client.produce(9, (TOPIC, partition), batch, None).await.unwrap();
            offsets.push((partition, offset));
            self.history(protocol).commits(partition).sent.insert(offset);
            self.history(protocol).commits(partition).in_flight.insert(offset);
        }
        client.has_lost = false;
        let outcome = self.commit(client, protocol, &sender, &offsets).await;
        story::count(FENCED, outcome.is_err().into());
        let mut history = self.history(protocol);
        for (partition, offset) in offsets {
            let commits = history.commits(partition);
            if outcome.is_ok() {
                commits.acknowledged.push((elapsed(), offset));
            }
            if !client.has_lost {
                commits.in_flight.remove(&offset);
            }
        }
    }

    /// Keeps trying to rewind the groups with outdated assignments.
    async fn commit_as_zombie(&self, mut chance: Chance) {
        let mut client = Client::new(&self.cluster);
        loop {
            self.cluster.pause(&mut chance).await;
            let protocol = pick(&mut chance, self.protocols);
            let age = chance.below(ZOMBIE_CHOICES as u64) as usize;
            let Some(sender) = self.history(protocol).outdated().nth(age).cloned() else {
                continue;
            };
            let offsets: Vec<_> =
                sender.partitions.iter().map(|partition| (*partition, 0)).collect();
            let outcome = self.commit(&mut client, protocol, &sender, &offsets).await;
            story::count(ZOMBIE_COMMITS, outcome.is_err().into());
        }
    }

    /// The commit must fail if another member has received one of the sender's partitions.
    async fn commit(
        &self,
        client: &mut Client,
        protocol: Protocol,
        sender: &Assignment,
        offsets: &[(usize, i64)],
    ) -> Answered {
        let successor = self.history(protocol).successor_of(sender);
        let outcome = offsets::commit(client, protocol.group(), sender, offsets).await;
        let detail = || format!("a commit of {sender:?} returned {outcome:?}, after {successor:?}");
        report(match outcome {
            Ok(()) => ensure(successor.is_none(), ONE_OWNER, detail),
            Err(code) => ensure(member::is_fenced(code), "no client is denied", detail),
        });
        outcome
    }

    async fn check_all_offsets(&self, mut client: Client, since: Duration) {
        for protocol in self.protocols {
            self.check_offsets(&mut client, *protocol, since).await;
        }
        self.deletions.check(&mut client, since).await;
    }

    /// The group must have all commits that were acknowledged before `since`.
    async fn check_offsets(&self, client: &mut Client, protocol: Protocol, since: Duration) {
        let offsets = offsets::fetch(client, protocol.group()).await;
        for (partition, offset) in offsets.into_iter().enumerate() {
            report(self.history(protocol).check_offset(partition, offset, since));
        }
    }
}
