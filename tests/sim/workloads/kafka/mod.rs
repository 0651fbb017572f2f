//! Records by Kafka's protocol, groups' positions, and the queue. Some clients keep asking one node, whatever has become
//! of it. The clients of `roles` record a `history`, which `checks` judges.

mod caller;
mod checks;
mod history;
mod proof;
mod queue;
mod requests;
mod roles;

pub use proof::prove;

use super::{Kind, Step, Workload};
use crate::cluster::{Cluster, connect, unless_it_exists};
use crate::plan::pick;
use crate::rights::client_options;
use crate::story;
use caller::{Caller, Recorder, Router};
use duramen::testing::Chance;
use duramen_client::wire::pb::duramen::v1 as pb;
use futures_util::future::join_all;
use history::{Answer, Group, History, NAMESPACE, Partition, RECORDS, RESULTS, Request, Run};
use roles::Shared;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

pub const KIND: Kind = Kind {
    name: "kafka",
    fits: |_| true,
    needs_fixed_members: true,
    counters: &[ANSWERED],
    create: |cluster, mut chance| {
        let recorder =
            Arc::new(Recorder { nodes: cluster.shape.nodes, history: Default::default() });
        let pause = pick(&mut chance, &PAUSES);
        let wake = cluster.wake.clone();
        let shared = Shared { recorder, board: Arc::default(), pause, wake };
        Box::new(Clients { cluster, seed: chance.next_u64(), shared, groups: RefCell::default() })
    },
};

const ANSWERED: &str = "requests of Kafka, groups and the queue answered";
const PARTITIONS: [Partition; 2] = [(RECORDS, 0), (RECORDS, 1)];
/// Between two steps of a client. In the longer one, groups grow quiet.
const PAUSES: [Duration; 2] = [Duration::from_millis(700), Duration::from_secs(3)];
/// Each seed asks only some of the questions at each node.
const AUDITORS_PER_NODE: usize = 4;
const DRAIN_LIMIT: u32 = 500;

struct Clients {
    cluster: Rc<Cluster>,
    seed: u64,
    shared: Shared,
    groups: RefCell<Vec<Group>>,
}

impl Workload for Clients {
    fn prepare(&self) -> Step<'_> {
        Box::pin(async {
            self.cluster.admit_application().await;
            self.cluster.until_whole().await;
            let shards = pick(&mut Chance::new(self.seed), &[1, 1, 2]);
            self.cluster.create_topic(RECORDS, PARTITIONS.len() as u32, &[]).await;
            self.cluster.create_topic(RESULTS, 1, &[]).await;
            let create = async || {
                let mut queue = connect(self.cluster.next_node(), client_options()).await?.queue();
                let request = pb::CreateNamespaceRequest { name: NAMESPACE.into(), shards };
                unless_it_exists(queue.create_namespace(request).await)
                    .map_err(|error| error.to_string())
            };
            self.cluster.retry("the namespace is created", create).await;
            let joined = self
                .cluster
                .retry("a member joins a group", async || self.join_group().await)
                .await;
            *self.groups.borrow_mut() = vec![Group { name: "plain".into(), member: None }, joined];
            // The checks demand that every node knows what was created.
            for node in 0..self.cluster.shape.nodes {
                let mut caller = Caller::patient(&self.shared.recorder);
                let count = async || {
                    caller.call(node, Request::Count).await.map_err(|it| format!("{it:?}"))
                };
                self.cluster.retry("every node knows the namespace", count).await;
            }
            *self.shared.recorder.history.lock().unwrap() = History::default();
        })
    }

    fn load(&self) -> Step<'_> {
        let nodes = self.cluster.shape.nodes;
        let groups = self.groups.borrow();
        let chance = &mut Chance::new(self.seed);
        let mut clients: Vec<Step<'_>> = Vec::new();
        let shared = || self.shared.clone();
        for writer in roles::writers(&PARTITIONS, &groups, nodes) {
            clients.push(Box::pin(shared().write(format!("{writer:?}"), writer, self.router())));
        }
        for partition in PARTITIONS {
            clients.push(Box::pin(shared().consume(
                format!("Consumer({partition:?})"),
                partition,
                self.router(),
            )));
        }
        let questions = roles::questions(&PARTITIONS, &groups);
        for node in 0..nodes {
            // Two auditors of one job would spoil each other's check.
            let mut left = questions.clone();
            for _ in 0..AUDITORS_PER_NODE {
                let question = left.swap_remove(chance.below(left.len() as u64) as usize);
                clients.push(Box::pin(shared().audit(question, node)));
            }
        }
        Box::pin(async move { drop(join_all(clients).await) })
    }

    fn progress(&self) -> Step<'_> {
        let since = self.shared.board().next();
        let attempt = async move || {
            let board = self.shared.board();
            let waiting = board.served.iter().find(|(_, served)| **served <= since);
            waiting.map_or(Ok(()), |(name, _)| Err(name.clone()))
        };
        Box::pin(self.cluster.retry("all writers and consumers are served", attempt))
    }

    fn check(&self) -> Step<'_> {
        Box::pin(async {
            let mut router = self.router();
            while !self
                .cluster
                .retry("the queues are emptied", async || {
                    drain(&mut router).await.ok_or("no answer".into())
                })
                .await
            {
                tokio::time::sleep(PAUSES[0]).await;
            }
            let history = self.shared.recorder.history.lock().unwrap().clone();
            let mut logs = BTreeMap::new();
            // Results appear a little after the answer.
            let due = checks::results_due(&history);
            for partition in PARTITIONS.into_iter().chain([(RESULTS, 0)]) {
                let mut router = self.router();
                let attempt = async || {
                    let log = read(&mut router, partition).await.ok_or("no answer")?;
                    let missing = due.iter().find(|id| partition.0 == RESULTS && !log.contains(id));
                    missing.map_or(Ok(log), |id| Err(format!("job {id} has no result")))
                };
                logs.insert(
                    partition,
                    self.cluster.retry(&format!("{partition:?} is read"), attempt).await,
                );
            }
            story::count(ANSWERED, history.answered().count() as u64);
            for (rule, found) in
                checks::check(&Run { nodes: self.cluster.shape.nodes, history, logs }).0
            {
                story::broken(rule, &found[0]);
            }
        })
    }
}

impl Clients {
    fn router(&self) -> Router {
        Router::new(&self.shared.recorder, self.cluster.next_node())
    }

    /// Each attempt takes a new group: an unanswered one may leave a second member behind.
    async fn join_group(&self) -> Result<Group, String> {
        let name = format!("joined-{}", self.shared.board().next());
        match self.router().call(Request::Join { group: name.clone() }).await {
            Some(Answer::Joined { generation, member }) => {
                Ok(Group { name, member: Some((generation, member)) })
            }
            other => Err(format!("{other:?}")),
        }
    }
}

/// Finishes the jobs that are ready, and returns whether the queues were empty.
async fn drain(router: &mut Router) -> Option<bool> {
    let Answer::Counts(counts) = router.call(Request::Count).await? else { return None };
    for queue in counts.keys() {
        if let Some(ids) = roles::dequeue(router, queue, DRAIN_LIMIT).await {
            router.call(Request::Finish { ids }).await?;
        }
    }
    Some(counts.is_empty())
}

async fn read(router: &mut Router, partition: Partition) -> Option<Vec<String>> {
    let Answer::Offset(end) = router.call(Request::End { partition }).await? else { return None };
    let mut log = Vec::new();
    while (log.len() as i64) < end {
        let request = Request::Fetch { partition, offset: log.len() as i64 };
        let Answer::Records(records) = router.call(request).await? else { return None };
        log.extend(records.into_iter().map(|(_, value)| value));
    }
    Some(log)
}
