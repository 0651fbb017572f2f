//! The clients. Writers and consumers find their nodes as real clients do. Auditors each put one question to one node
//! again and again, whatever has become of that node.

use super::caller::{Caller, Failure, Recorder, Router};
use super::history::{Answer, Group, PARKED, Partition, RECORDS, Request};
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// The pause of a writer or consumer after a step that failed.
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// An auditor asks often while its node starts, where wrong answers last for milliseconds, and then ever less.
const AUDIT_PAUSE_MIN: Duration = Duration::from_millis(20);
/// The queue of the jobs that all have the same unique key.
const KEYED: &str = "keyed";
const KEY: &str = "only";

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Writer {
    Producer(Partition),
    Committer(Group),
    /// Finishes the job that has the unique key, and parks another.
    Worker,
    /// Prepares a job for the auditor of this node and step, whenever that has none.
    Supplier(usize, JobStep),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Question {
    /// The same request each time.
    Fixed(Request),
    /// A fetch at the newest offset that is known to be valid.
    Tail(Partition),
    /// At a former coordinator, a member repeats its last commit there. The node sees no need to store that.
    Recommit(Group),
    /// A request about a job that a supplier has prepared for this auditor alone.
    Job(JobStep),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum JobStep {
    Dequeue,
    Finish,
    Ack,
}

const JOB_STEPS: [JobStep; 3] = [JobStep::Dequeue, JobStep::Finish, JobStep::Ack];

/// What the clients tell each other and the workload. The checks use none of it.
#[derive(Debug, Default)]
pub struct Board {
    /// When the last successful step of each writer and consumer began.
    pub served: BTreeMap<String, u64>,
    counter: u64,
    ends: HashMap<Partition, i64>,
    /// The last position of a group that a node confirmed, or that any did.
    confirmed: HashMap<(String, Option<usize>), i64>,
    jobs: HashMap<(usize, JobStep), Request>,
}

impl Board {
    /// A number that is higher than all before: a time, a position or a unique name.
    pub fn next(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }

    fn note(&mut self, name: &str, began: u64, is_served: bool) {
        let served = self.served.entry(name.into()).or_default();
        if is_served {
            *served = began;
        }
    }
}

#[derive(Clone)]
pub struct Shared {
    pub recorder: Arc<Recorder>,
    pub board: Arc<Mutex<Board>>,
    /// The pause between two steps of a client: the load is for concurrency, not for throughput.
    pub pause: Duration,
    /// Ends the pauses of all clients.
    pub wake: watch::Sender<()>,
}

pub fn writers(partitions: &[Partition], groups: &[Group], nodes: usize) -> Vec<Writer> {
    let mut all = vec![Writer::Worker];
    all.extend(partitions.iter().copied().map(Writer::Producer));
    all.extend(groups.iter().cloned().map(Writer::Committer));
    all.extend((0..nodes).flat_map(|node| JOB_STEPS.map(|step| Writer::Supplier(node, step))));
    all
}

pub fn questions(partitions: &[Partition], groups: &[Group]) -> Vec<Question> {
    let mut fixed = vec![
        Request::Metadata { topic: None },
        Request::Metadata { topic: Some(RECORDS) },
        Request::ListGroups,
        Request::Count,
        Request::Peek { queue: KEYED.into() },
        Request::Enqueue { queue: KEYED.into(), key: KEY },
    ];
    fixed.extend(partitions.iter().map(|partition| Request::End { partition: *partition }));
    fixed.extend(groups.iter().map(|group| Request::Position { group: group.name.clone() }));
    let members = groups.iter().filter(|group| group.member.is_some());
    let tails = partitions.iter().copied().map(Question::Tail);
    let all = tails.chain(fixed.into_iter().map(Question::Fixed));
    all.chain(members.cloned().map(Question::Recommit))
        .chain(JOB_STEPS.map(Question::Job))
        .collect()
}

impl Shared {
    pub fn board(&self) -> MutexGuard<'_, Board> {
        self.board.lock().unwrap()
    }

    pub async fn write(self, name: String, writer: Writer, mut router: Router) {
        let mut wake = self.wake.subscribe();
        loop {
            let began = self.board().next();
            let done = match &writer {
                Writer::Producer(partition) => self.produce(&mut router, *partition).await,
                Writer::Committer(group) => self.commit(&mut router, group).await,
                Writer::Worker => work(&mut router).await,
                Writer::Supplier(node, step) => self.supply(&mut router, *node, *step).await,
            };
            self.board().note(&name, began, done.is_some());
            rest(&mut wake, if done.is_some() { self.pause } else { RETRY_PAUSE }).await;
        }
    }

    async fn produce(&self, router: &mut Router, partition: Partition) -> Option<()> {
        let value = self.board().next().to_string();
        let Answer::Offset(at) = router.call(Request::Produce { partition, value }).await? else {
            return None;
        };
        self.board().ends.insert(partition, at + 1);
        Some(())
    }

    async fn commit(&self, router: &mut Router, group: &Group) -> Option<()> {
        let position = self.board().next() as i64;
        router.call(Request::Commit { group: group.clone(), position }).await?;
        for node in [router.node(), None] {
            self.board().confirmed.insert((group.name.clone(), node), position);
        }
        Some(())
    }

    async fn supply(&self, router: &mut Router, node: usize, step: JobStep) -> Option<()> {
        if self.board().jobs.contains_key(&(node, step)) {
            return Some(());
        }
        // In a queue of its own, no other worker finishes the job in the auditor's place.
        let queue = format!("q{}", self.board().next());
        router.call(Request::Enqueue { queue: queue.clone(), key: "" }).await?;
        let request = match step {
            JobStep::Dequeue => Request::Dequeue { queue, limit: 1 },
            JobStep::Finish => Request::Finish { ids: dequeue(router, &queue, 1).await? },
            JobStep::Ack => Request::Ack { id: dequeue(router, &queue, 1).await?.remove(0) },
        };
        self.board().jobs.insert((node, step), request);
        Some(())
    }

    /// Reads a partition from its start. A step is successful if it reaches what was acknowledged before it.
    pub async fn consume(self, name: String, partition: Partition, mut router: Router) {
        let mut offset = 0;
        let mut wake = self.wake.subscribe();
        loop {
            let began = self.board().next();
            let end = self.board().ends.get(&partition).copied().unwrap_or(0);
            let answer = router.call(Request::Fetch { partition, offset }).await;
            if let Some(Answer::Records(records)) = &answer {
                offset += records.len() as i64;
            }
            let is_served = answer.is_some() && offset >= end;
            self.board().note(&name, began, is_served);
            rest(&mut wake, if is_served { self.pause } else { RETRY_PAUSE }).await;
        }
    }

    pub async fn audit(self, question: Question, node: usize) {
        let mut caller = Caller::patient(&self.recorder);
        let mut pause = self.pause;
        let mut wake = self.wake.subscribe();
        loop {
            let Some(request) = self.request(&question, node) else {
                rest(&mut wake, self.pause).await;
                continue;
            };
            let outcome = caller.call(node, request).await;
            let is_sent = !matches!(outcome, Err(Failure::Unreachable));
            // Only the first dequeue can be checked: it may have taken the job, whatever it answered.
            if let Question::Job(step) = &question
                && (outcome.is_ok() || is_sent && *step == JobStep::Dequeue)
            {
                self.board().jobs.remove(&(node, *step));
            }
            pause = if is_sent { self.pause.min(pause * 2) } else { AUDIT_PAUSE_MIN };
            rest(&mut wake, pause).await;
        }
    }

    /// `None`: there is nothing to ask now.
    fn request(&self, question: &Question, node: usize) -> Option<Request> {
        let board = self.board();
        match question {
            Question::Fixed(request) => Some(request.clone()),
            Question::Tail(partition) => {
                Some(Request::Fetch { partition: *partition, offset: *board.ends.get(partition)? })
            }
            Question::Recommit(group) => {
                let confirmed = |node| board.confirmed.get(&(group.name.clone(), node));
                let position =
                    *confirmed(Some(node)).filter(|here| Some(*here) != confirmed(None))?;
                Some(Request::Commit { group: group.clone(), position })
            }
            Question::Job(step) => board.jobs.get(&(node, *step)).cloned(),
        }
    }
}

async fn rest(wake: &mut watch::Receiver<()>, pause: Duration) {
    let _ = timeout(pause, wake.changed()).await;
}

async fn work(router: &mut Router) -> Option<()> {
    router.call(Request::Enqueue { queue: KEYED.into(), key: KEY }).await?;
    let ids = dequeue(router, KEYED, 1).await?;
    router.call(Request::Finish { ids }).await?;
    router.call(Request::Enqueue { queue: PARKED.into(), key: "" }).await.map(drop)
}

/// The ids of one or more leased jobs.
pub async fn dequeue(router: &mut Router, queue: &str, limit: u32) -> Option<Vec<String>> {
    match router.call(Request::Dequeue { queue: queue.into(), limit }).await? {
        Answer::Names(ids) if !ids.is_empty() => Some(ids),
        _ => None,
    }
}
