//! What clients asked, what the nodes answered, and in which order.

use std::collections::BTreeMap;

/// The topic of the producers and consumers, the topic of the jobs' results, and the namespace of the jobs.
pub const RECORDS: &str = "storm";
pub const RESULTS: &str = "results";
pub const NAMESPACE: &str = "jobs";
/// A queue that only grows until the end of the run.
pub const PARKED: &str = "parked";

/// A topic and one of its partitions.
pub type Partition = (&'static str, i32);

/// A consumer group, with the generation and id of its member if it has one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Group {
    pub name: String,
    pub member: Option<(i32, String)>,
}

/// One request to one node. Clients never repeat it by themselves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// Kafka's `Metadata`, of one topic or of all.
    Metadata {
        topic: Option<&'static str>,
    },
    Produce {
        partition: Partition,
        value: String,
    },
    Fetch {
        partition: Partition,
        offset: i64,
    },
    /// Kafka's `ListOffsets`, for the end.
    End {
        partition: Partition,
    },
    Coordinator {
        group: String,
    },
    /// `JoinGroup` and `SyncGroup`, as the only member.
    Join {
        group: String,
    },
    Commit {
        group: Group,
        position: i64,
    },
    Position {
        group: String,
    },
    ListGroups,
    /// An empty key is none.
    Enqueue {
        queue: String,
        key: &'static str,
    },
    Dequeue {
        queue: String,
        limit: u32,
    },
    Peek {
        queue: String,
    },
    /// How many jobs each queue has.
    Count,
    /// By gRPC, with the job's id as its result.
    Finish {
        ids: Vec<String>,
    },
    /// By HTTP, without a result.
    Ack {
        id: String,
    },
}

/// An answer that a client acts on. An error after which clients try again is none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// The nodes, and the leader of each partition of each topic.
    Metadata {
        brokers: Vec<usize>,
        leaders: BTreeMap<String, BTreeMap<i32, usize>>,
    },
    /// Of a stored record, an end, or a group's position (-1: it has none).
    Offset(i64),
    Records(Vec<(i64, String)>),
    OutOfRange,
    Node(usize),
    Joined {
        generation: i32,
        member: String,
    },
    Done,
    /// Of groups, or the ids of jobs.
    Names(Vec<String>),
    Enqueued {
        id: String,
        existed: bool,
    },
    Counts(BTreeMap<String, u64>),
    /// For each job, whether this request finished it.
    Finished(Vec<bool>),
    /// An error after which clients give up.
    Denied(String),
}

/// A request with its answer. Times are positions in the order of all events, not those of a clock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Call {
    pub node: usize,
    pub request: Request,
    pub began: u64,
    /// Without an answer, the request may take effect at any later time, or never.
    pub ended: Option<(u64, Answer)>,
}

#[derive(Debug, Clone, Default)]
pub struct History {
    pub calls: Vec<Call>,
    /// The time of the last event.
    pub now: u64,
}

impl History {
    /// Records a request before it is sent; returns its number.
    pub fn begin(&mut self, node: usize, request: Request) -> usize {
        self.now += 1;
        self.calls.push(Call { node, request, began: self.now, ended: None });
        self.calls.len() - 1
    }

    pub fn end(&mut self, call: usize, answer: Answer) {
        self.now += 1;
        self.calls[call].ended = Some((self.now, answer));
    }

    /// The calls that have an answer, each with its end.
    pub fn answered(&self) -> impl Iterator<Item = (&Call, u64, &Answer)> {
        self.calls.iter().filter_map(|call| call.ended.as_ref().map(|(at, it)| (call, *at, it)))
    }
}

/// All that the checks look at.
#[derive(Debug, Clone, Default)]
pub struct Run {
    pub nodes: usize,
    pub history: History,
    /// The values in each partition after the run, from offset 0.
    pub logs: BTreeMap<Partition, Vec<String>>,
}
