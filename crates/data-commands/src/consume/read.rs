//! Fetches the records for `duramen consume`. Partitions are read one after another, or concurrently with `--follow`.

use super::print::FetchedRecordsToPrint;
use super::{ConsumeArgs, PartitionSelector};
use duramen_client::{
    ClientError, ClusterClient, Consistency, FetchFilter, FetchOptions, Position, Target,
};
use duramen_commands::{ClusterAddress, Failure, FailureClass};
use duramen_model::{DetailedReason, Offset, Timestamp};
use futures_util::stream::{self, FuturesUnordered};
use futures_util::{StreamExt, TryStreamExt};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::mpsc::Sender;
use tonic::Code;

/// The maximum time to retry while no node is reachable.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// The retry interval while no node knows the topic yet.
const METADATA_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The requested size of a fetch response, which is large enough to make the per-response overhead negligible.
const CHUNK_BYTES: u32 = 256 << 10;
/// The maximum number of partitions whose start offsets are looked up concurrently.
const CONCURRENT_LOOKUPS_MAX: usize = 16;
/// The maximum number of partitions followed over one connection. A node allows 128 calls per connection.
pub const FOLLOWED_PER_CONNECTION: usize = 100;
/// The maximum number of partitions that one command follows.
const FOLLOWED_MAX: usize = 500;
/// The interval between checks for new partitions, when following all partitions of a topic.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

pub struct ConsumeCommandState<'a> {
    address: &'a ClusterAddress,
    cluster: ClusterClient,
    topic: &'a str,
    partitions: Vec<u32>,
    /// Whether `partitions` holds all partitions of the topic.
    reads_all_partitions: bool,
    position: Position,
    until: Option<Timestamp>,
    follow: bool,
    consistency: Consistency,
    /// Whether a read fails unless the partition's leader confirms where it ends.
    needs_leader: bool,
    selection: FetchFilter,
    /// For each partition, the next offset after the records handed to the printer.
    delivered_offsets: RefCell<BTreeMap<u32, Offset>>,
    /// Whether the note about waiting for the object store has been printed.
    has_noted_store_outage: Cell<bool>,
}

/// A partition and the range of its records to read.
#[derive(Debug, Clone, Copy)]
pub struct PartitionReadRange {
    pub partition: u32,
    pub position: Position,
    /// The offset to stop before, or `None` to read to the end.
    pub end: Option<Offset>,
}

impl<'a> ConsumeCommandState<'a> {
    /// Connects, and determines which partitions to read.
    pub async fn begin(
        args: &'a ConsumeArgs,
        position: Position,
        until: Option<Timestamp>,
    ) -> Result<Self, Failure> {
        let cluster = args.cluster.connect(None).await?;
        let topic = &args.topic;
        let partitions = match (args.partition, position) {
            (Some(PartitionSelector::Number(number)), _) => vec![number],
            (None, Position::Offset(_)) => {
                if let Some(count) = cluster.partitions(topic).await.filter(|count| *count > 1) {
                    eprintln!(
                        "note: {topic} has {count} partitions, and an offset belongs to one of \
                         them: reading partition 0; --partition N chooses another"
                    );
                }
                vec![0]
            }
            _ => (0..count(&cluster, topic).await?).collect(),
        };
        let is_one = matches!(args.partition, Some(PartitionSelector::Number(_)));
        let are_all = !is_one && !matches!(position, Position::Offset(_));
        if args.follow && partitions.len() > FOLLOWED_MAX {
            let error = format!(
                "{topic} has {} partitions; one command can follow at most {FOLLOWED_MAX}",
                partitions.len()
            );
            return Err(
                Failure::new(FailureClass::BadInput, error).advice("--partition N chooses one")
            );
        }
        Ok(Self {
            address: &args.cluster,
            cluster,
            topic,
            partitions,
            reads_all_partitions: are_all,
            position,
            until,
            follow: args.follow,
            consistency: args.consistency.map_or(Consistency::Committed, Into::into),
            needs_leader: !args.stale && args.consistency.is_none(),
            selection: args.filter.selection(args.decode),
            delivered_offsets: RefCell::default(),
            has_noted_store_outage: Cell::default(),
        })
    }

    /// Connects to the cluster in order to read the partitions that a consumer group will assign.
    pub async fn of_group(args: &'a ConsumeArgs, position: Position) -> Result<Self, Failure> {
        let cluster = args.cluster.connect(None).await?;
        let partitions = (0..count(&cluster, &args.topic).await?).collect();
        Ok(Self {
            address: &args.cluster,
            cluster,
            topic: &args.topic,
            partitions,
            reads_all_partitions: false,
            position,
            until: None,
            follow: args.follow,
            consistency: args.consistency.map_or(Consistency::Committed, Into::into),
            needs_leader: !args.stale && args.consistency.is_none(),
            selection: args.filter.selection(args.decode),
            delivered_offsets: RefCell::default(),
            has_noted_store_outage: Cell::default(),
        })
    }

    /// Reads the selected partitions until they have no more records or the printer stops. With `--follow`, waits for
    /// new records instead of stopping at the end of the log.
    pub async fn run(self, to_print: &Sender<FetchedRecordsToPrint>) -> Result<(), Failure> {
        if self.follow { self.follow(to_print).await } else { self.read_through(to_print).await }
    }

    /// Reads the partitions one after another. The offset ranges of all partitions are resolved before reading begins.
    async fn read_through(&self, to_print: &Sender<FetchedRecordsToPrint>) -> Result<(), Failure> {
        let parts = stream::iter(&self.partitions).map(|partition| self.locate(*partition));
        let parts: Vec<PartitionReadRange> =
            parts.buffered(CONCURRENT_LOOKUPS_MAX).try_collect().await?;
        for part in parts {
            self.read(&self.cluster, part, to_print).await?;
        }
        Ok(())
    }

    async fn locate(&self, partition: u32) -> Result<PartitionReadRange, Failure> {
        let offset_of = async |position| {
            let target = self.target(partition);
            let located = self.cluster.offset_of(&target, position, RETRY_TIMEOUT).await;
            located.map_err(|error| self.partition_failure(partition, error))
        };
        let position = match self.position {
            // With a single partition, no offset lookup is needed, because the fetch resolves the start position.
            position if self.partitions.len() == 1 => position,
            position @ (Position::Start | Position::Offset(_)) => position,
            position => Position::Offset(offset_of(position).await?),
        };
        let end = match self.until {
            Some(until) => Some(offset_of(Position::Time(until)).await?),
            None => None,
        };
        Ok(PartitionReadRange { partition, position, end })
    }

    /// Follows all partitions concurrently, including those that are added later.
    async fn follow(&self, to_print: &Sender<FetchedRecordsToPrint>) -> Result<(), Failure> {
        let mut clients = vec![self.cluster.clone()];
        let mut readers = FuturesUnordered::new();
        let mut position = self.position;
        let mut count = 0;
        let mut partitions = self.partitions.clone();
        loop {
            for partition in partitions.drain(..) {
                if count / FOLLOWED_PER_CONNECTION == clients.len() {
                    clients.push(self.connect().await?);
                }
                let client = clients[count / FOLLOWED_PER_CONNECTION].clone();
                let part = PartitionReadRange { partition, position, end: None };
                readers.push(async move { self.read(&client, part, to_print).await });
                count += 1;
            }
            tokio::select! {
                Some(ended) = readers.next() => return ended,
                () = tokio::time::sleep(POLL_INTERVAL), if self.reads_all_partitions => {
                    let now = self.cluster.partitions_now(self.topic).await.unwrap_or(0);
                    let now = now.min(FOLLOWED_MAX as u32);
                    partitions.extend(count as u32..now);
                    // Read new partitions from the start, because all their records were added after this command
                    // began.
                    position = Position::Start;
                }
            }
        }
    }

    /// Reads one partition.
    pub async fn read(
        &self,
        cluster: &ClusterClient,
        part: PartitionReadRange,
        to_print: &Sender<FetchedRecordsToPrint>,
    ) -> Result<(), Failure> {
        let PartitionReadRange { partition, position, end } = part;
        let failed = |error| self.partition_failure(partition, error);
        let options = FetchOptions {
            position,
            chunk_bytes_max: CHUNK_BYTES,
            // The printer applies `--count`. The node cannot, because it would also count the records of the first
            // batch that precede the start offset.
            records_max: None,
            follow: self.follow,
            consistency: self.consistency,
        };
        let mut chunks = loop {
            let target = self.target(partition);
            let selection = self.selection.clone();
            let fetched = if self.needs_leader {
                cluster.fetch_all_selected(&target, options, RETRY_TIMEOUT, selection).await
            } else {
                cluster.fetch_selected(&target, options, RETRY_TIMEOUT, selection).await
            };
            match fetched {
                Err(error) if self.should_retry(&error) => {}
                fetched => break fetched.map_err(failed)?,
            }
        };
        let first = chunks.first().unwrap_or_default();
        let end = end.unwrap_or(Offset(u64::MAX));
        let mut next = first;
        while next < end {
            let chunk = match chunks.next().await {
                Err(error) if self.should_retry(&error) => continue,
                received => received.map_err(failed)?,
            };
            let Some(chunk) = chunk else { break };
            next = chunk.next;
            if to_print.send(FetchedRecordsToPrint { partition, first, end, chunk }).await.is_err()
            {
                break;
            }
            self.delivered_offsets.borrow_mut().insert(partition, next);
        }
        Ok(())
    }

    /// Returns whether to retry after this error. With `--follow`, the command keeps retrying while the object store is
    /// unavailable, and prints a note the first time.
    fn should_retry(&self, error: &ClientError) -> bool {
        let waits = self.follow && error.waits_for_store();
        if waits && !self.has_noted_store_outage.replace(true) {
            eprintln!(
                "note: waiting for the object store, which has old records of {0}; \
                 `duramen describe {0}` shows its error",
                self.topic
            );
        }
        waits
    }

    /// Returns the first connection to the cluster.
    pub fn cluster(&self) -> &ClusterClient {
        &self.cluster
    }

    /// Opens another connection, because a node limits the number of calls per connection.
    pub async fn connect(&self) -> Result<ClusterClient, Failure> {
        self.address.connect(None).await
    }

    /// Returns the position at which to start in a partition. A new partition is read from its start, because all its
    /// records were added after this command began.
    pub fn position_in(&self, partition: u32) -> Position {
        if self.partitions.contains(&partition) { self.position } else { Position::Start }
    }

    /// Returns the topic.
    pub fn topic(&self) -> &str {
        self.topic
    }

    /// Returns, for each partition, the offset after the last record passed to the printer. Only partitions that have
    /// delivered records since the previous call are included.
    pub fn take_delivered_offsets(&self) -> BTreeMap<u32, Offset> {
        self.delivered_offsets.take()
    }

    fn target(&self, partition: u32) -> Target {
        Target { topic: self.topic.to_owned(), partition }
    }

    fn partition_failure(&self, partition: u32, error: ClientError) -> Failure {
        let is_deleted =
            error.code() == Some(Code::NotFound) && error.has_reason(DetailedReason::TopicDeleted);
        let mut failure = Failure::from(error);
        if is_deleted {
            failure.error = format!("{} was deleted while it was read", self.topic);
            failure.cause = None;
            return failure.advice(
                "`duramen topic list` shows whether a new topic has this name; repeat the command \
                 to read that one",
            );
        }
        if self.partitions.len() > 1 {
            failure.error = format!("partition {partition}: {}", failure.error);
        }
        failure
    }
}

/// Returns the number of partitions of a topic.
async fn count(cluster: &ClusterClient, topic: &str) -> Result<u32, Failure> {
    if let Some(count) = cluster.partitions(topic).await {
        return Ok(count);
    }
    // Either the topic does not exist, or a new node does not know it yet. Tell the two cases apart with an offset
    // lookup, which fails if the topic does not exist.
    cluster.offset_of(&Target::topic(topic), Position::Start, RETRY_TIMEOUT).await?;
    let described = async {
        loop {
            if let Some(count) = cluster.partitions_now(topic).await {
                return count;
            }
            tokio::time::sleep(METADATA_RETRY_INTERVAL).await;
        }
    };
    tokio::time::timeout(RETRY_TIMEOUT, described).await.map_err(|_| {
        Failure::new(
            FailureClass::Temporary,
            format!("no node knows how many partitions {topic} has"),
        )
        .advice("retry a little later, or read --partition 0")
    })
}
