//! The load generator's clients: producers that give every record a unique name, and consumers that tail the log.

use super::ledger::{Ledger, LoadRecordId};
use super::{LoadGeneratorTarget, LoadPlan};
use bytes::Bytes;
use duramen_client::{
    Client, ClientError, ClientOptions, Consistency, FetchOptions, Position, Refusal, Target,
};
use duramen_log::batch::{self, BatchBuilder, BatchLimits};
use duramen_model::{Clock, Offset, SystemClock, Timestamp};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::watch;

/// How long a client waits for a response before it records the request's outcome as unknown.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// The delay before a retry, unless the node's error specifies one.
const PAUSE: Duration = Duration::from_millis(2);
/// The longest retry delay, even if the node asks for a longer one.
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// The state shared by the test, the load's clients, and the thread that runs those clients.
pub(super) struct LoadGeneratorSharedState {
    target: LoadGeneratorTarget,
    /// A connection counter, used to rotate through the nodes.
    connection_count: AtomicUsize,
    plan: LoadPlan,
    /// An id that distinguishes this load generator's records from those of other load generators.
    run_id: u64,
    pub(super) stop: AtomicBool,
    /// Whether the test has dropped the load without calling `finish`, in which case no ledger is needed.
    pub(super) is_abandoned: AtomicBool,
    pub(super) acknowledged: AtomicU64,
    pub(super) consumed: AtomicU64,
    pub(super) errors: AtomicU64,
    ledger: Mutex<Ledger>,
}

impl LoadGeneratorSharedState {
    pub(super) fn new(target: LoadGeneratorTarget, plan: LoadPlan) -> Self {
        static RUNS: AtomicU64 = AtomicU64::new(1);
        Self {
            target,
            connection_count: AtomicUsize::new(0),
            plan,
            run_id: RUNS.fetch_add(1, Ordering::Relaxed),
            stop: AtomicBool::new(false),
            is_abandoned: AtomicBool::new(false),
            acknowledged: AtomicU64::new(0),
            consumed: AtomicU64::new(0),
            errors: AtomicU64::new(0),
            ledger: Mutex::default(),
        }
    }

    pub(super) fn errors_by_kind(&self) -> BTreeMap<String, u64> {
        self.ledger().errors.clone()
    }

    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts a consumer's error of the given kind.
    fn count_consumer_error(&self, kind: String) {
        *self.ledger().consumer_errors.entry(kind).or_default() += 1;
        self.errors.fetch_add(1, Ordering::AcqRel);
    }

    fn is_stopping(&self) -> bool {
        self.stop.load(Ordering::Acquire)
    }

    /// Whether there is another node to connect to.
    fn has_other_nodes(&self) -> bool {
        self.target.addresses.read().unwrap_or_else(PoisonError::into_inner).len() > 1
    }

    async fn connect(&self) -> Result<Client, ClientError> {
        let connection_number = self.connection_count.fetch_add(1, Ordering::Relaxed);
        let address = {
            let addresses = self.target.addresses.read().unwrap_or_else(PoisonError::into_inner);
            addresses[connection_number % addresses.len()].clone()
        };
        Client::connect(&address, ClientOptions::default()).await
    }
}

/// Runs all producers and consumers to completion. Then reads the log back, and returns the ledger of the results.
#[allow(clippy::disallowed_methods, reason = "a client of a test, which is awaited")]
pub(super) async fn run(shared: Arc<LoadGeneratorSharedState>, wait_timeout: Duration) -> Ledger {
    let (goal, goals) = watch::channel(None);
    let Ok(begin) = tokio::time::timeout(wait_timeout, end_of_log(&shared)).await else {
        panic!(
            "the log's end was not reported within {wait_timeout:?}: {:?}",
            shared.ledger().consumer_errors
        )
    };
    let consumers: Vec<_> = (0..shared.plan.consumers)
        .map(|_| tokio::spawn(consume(Arc::clone(&shared), begin, goals.clone())))
        .collect();
    let producers: Vec<_> = (0..shared.plan.producers)
        .map(|number| tokio::spawn(produce(Arc::clone(&shared), number as u32)))
        .collect();
    for producer in producers {
        producer.await.expect("a producer ends by itself");
    }
    if shared.is_abandoned.load(Ordering::Acquire) {
        return Ledger::default();
    }
    let read = async {
        let mut found = Vec::new();
        let all = read_back(&shared, begin, &mut found).await;
        goal.send_replace(Some(all.next));
        let mut misread = Vec::new();
        for (number, consumer) in consumers.into_iter().enumerate() {
            let consumer = consumer.await.expect("a consumer ends by itself");
            // A consumer's digest is comparable with that of the final read-back only if both stopped at the same
            // offset. A consumer that read further has also hashed records that other clients appended later.
            let is_same = consumer.next != all.next || consumer.digest == all.digest;
            if !is_same || consumer.gap.is_some() {
                misread.push(number);
            }
        }
        (found, all, misread)
    };
    let read = tokio::time::timeout(2 * wait_timeout, read).await;
    let mut ledger = std::mem::take(&mut *shared.ledger());
    let Ok((found, all, misread)) = read else {
        panic!(
            "the log was not read to its end in {:?}: {:?}",
            2 * wait_timeout,
            ledger.consumer_errors
        )
    };
    ledger.others = all.next - begin - found.len() as u64;
    ledger.gap = all.gap;
    ledger.found = found;
    ledger.misread = misread;
    ledger
}

/// Fetches the log's current end offset, and retries until it succeeds.
async fn end_of_log(shared: &LoadGeneratorSharedState) -> u64 {
    loop {
        let described = async { shared.connect().await?.describe(&shared.target.topic).await };
        match described.await {
            Ok(status) => match status.partitions.first() {
                Some(partition) => return partition.high_watermark,
                None => shared.count_consumer_error("describe names no partition".into()),
            },
            Err(error) => shared.count_consumer_error(kind_of(&error)),
        }
        tokio::time::sleep(PAUSE).await;
    }
}

async fn produce(shared: Arc<LoadGeneratorSharedState>, producer: u32) {
    let target = Target::topic(&shared.target.topic);
    let mut builder = BatchBuilder::new();
    let now = SystemClock::new().wall();
    let mut client = None;
    let mut number = 0;
    while !shared.is_stopping() {
        let names: Vec<LoadRecordId> =
            (number..number + u64::from(shared.plan.records)).map(|n| (producer, n)).collect();
        let body = encode(&mut builder, shared.run_id, &names, shared.plan.value_bytes, now);
        let sent = async {
            let client = match &mut client {
                Some(client) => client,
                none => none.insert(shared.connect().await?),
            };
            client.produce_once(&target, body).await
        };
        let pause = match tokio::time::timeout(RESPONSE_TIMEOUT, sent).await {
            Ok(Ok(ack)) => {
                let base = ack.base_offset.0;
                let placed = names.iter().enumerate();
                let placed = placed.map(|(at, name)| (*name, base + at as u64));
                shared.ledger().acknowledged.extend(placed);
                shared.acknowledged.fetch_add(names.len() as u64, Ordering::AcqRel);
                None
            }
            Ok(Err(error)) => {
                let mut ledger = shared.ledger();
                if is_definite(&error) {
                    ledger.refused.extend(names.iter().copied());
                } else {
                    ledger.unknown += names.len() as u64;
                }
                *ledger.errors.entry(kind_of(&error)).or_default() += 1;
                drop(ledger);
                if shared.has_other_nodes() {
                    client = None;
                }
                Some(pause_after(&error))
            }
            Err(_) => {
                let mut ledger = shared.ledger();
                ledger.unknown += names.len() as u64;
                *ledger.errors.entry(format!("no answer in {RESPONSE_TIMEOUT:?}")).or_default() +=
                    1;
                client = None;
                Some(PAUSE)
            }
        };
        number += u64::from(shared.plan.records);
        if let Some(pause) = pause {
            shared.errors.fetch_add(1, Ordering::AcqRel);
            tokio::time::sleep(pause).await;
        }
    }
}

/// Tails the log until the final end offset is known and reached. Returns how far the consumer read, and the digest of
/// the records.
async fn consume(
    shared: Arc<LoadGeneratorSharedState>,
    begin: u64,
    mut goals: watch::Receiver<Option<u64>>,
) -> ReadPositionWithDigest {
    let mut reader = ReadPositionWithDigest::at(begin);
    loop {
        let next = reader.next;
        let mut goal = goals.clone();
        tokio::select! {
            () = wait_until_goal_reached(&mut goals, next) => return reader,
            followed = follow(&shared, &mut reader, &mut goal) => match followed {
                Ok(()) => return reader,
                Err(error) => {
                    shared.count_consumer_error(kind_of(&error));
                    tokio::time::sleep(pause_after(&error)).await;
                }
            }
        }
    }
}

/// Waits until the offset up to which consumers must read is known, and `next` has reached it.
async fn wait_until_goal_reached(goals: &mut watch::Receiver<Option<u64>>, next: u64) {
    // The wait fails if the load was abandoned, and the consumer should stop in that case too.
    drop(goals.wait_for(|goal| goal.is_some_and(|goal| next >= goal)).await.map(drop));
}

async fn follow(
    shared: &LoadGeneratorSharedState,
    reader: &mut ReadPositionWithDigest,
    goals: &mut watch::Receiver<Option<u64>>,
) -> Result<(), ClientError> {
    let mut client = shared.connect().await?;
    let options = fetch_from(reader.next, true);
    let mut chunks = client.fetch(&Target::topic(&shared.target.topic), options).await?;
    loop {
        let next = reader.next;
        tokio::select! {
            () = wait_until_goal_reached(goals, next) => return Ok(()),
            chunk = chunks.next() => match chunk? {
                Some(chunk) => {
                    let read = reader.take(chunk.batches, |_, _| {});
                    shared.consumed.fetch_add(read, Ordering::AcqRel);
                }
                None => return Err(stream_ended_error()),
            },
        }
    }
}

/// Reads the log from offset `begin`, and adds this load generator's records to `found`. Retries after any error.
async fn read_back(
    shared: &LoadGeneratorSharedState,
    begin: u64,
    found: &mut Vec<(u64, LoadRecordId)>,
) -> ReadPositionWithDigest {
    let mut reader = ReadPositionWithDigest::at(begin);
    loop {
        match read_on(shared, &mut reader, found).await {
            Ok(()) => return reader,
            Err(error) => {
                shared.count_consumer_error(kind_of(&error));
                tokio::time::sleep(pause_after(&error)).await;
            }
        }
    }
}

async fn read_on(
    shared: &LoadGeneratorSharedState,
    reader: &mut ReadPositionWithDigest,
    found: &mut Vec<(u64, LoadRecordId)>,
) -> Result<(), ClientError> {
    let mut client = shared.connect().await?;
    let mut options = fetch_from(reader.next, false);
    // Read linearizably, because this node may lag behind the node that acknowledged the records.
    options.consistency = Consistency::Linearizable;
    let mut chunks = client.fetch(&Target::topic(&shared.target.topic), options).await?;
    while let Some(chunk) = chunks.next().await? {
        reader.take(chunk.batches, |offset, value| {
            found.extend(name_of(value, shared.run_id).map(|name| (offset, name)));
        });
    }
    Ok(())
}

fn fetch_from(next: u64, follow: bool) -> FetchOptions {
    let position = Position::Offset(Offset(next));
    let consistency = Consistency::Committed;
    FetchOptions { position, chunk_bytes_max: 0, records_max: None, follow, consistency }
}

/// A resumable read position, with a digest of the records read so far.
#[derive(Debug, Default)]
struct ReadPositionWithDigest {
    next: u64,
    digest: u64,
    /// The first offset that was missing or could not be read.
    gap: Option<u64>,
}

impl ReadPositionWithDigest {
    fn at(next: u64) -> Self {
        Self { next, ..Self::default() }
    }

    /// Adds each new record in `batches` to the digest, and passes it to `on_record`. Records that were already read
    /// are skipped. Returns the number of new records.
    fn take(&mut self, batches: Bytes, mut on_record: impl FnMut(u64, &[u8])) -> u64 {
        let first = self.next;
        for item in batch::records(batches, BatchLimits::default()) {
            let Ok((offset, record)) = item else {
                self.gap.get_or_insert(self.next);
                break;
            };
            if offset.0 < self.next {
                continue;
            }
            if offset.0 > self.next {
                self.gap.get_or_insert(self.next);
            }
            let value = record.value.as_deref().unwrap_or_default();
            on_record(offset.0, value);
            let seen = (offset.0 << 32) ^ u64::from(crc32c::crc32c(value));
            self.digest = self.digest.wrapping_mul(0x0000_0100_0000_01B3) ^ seen;
            self.next = offset.0 + 1;
        }
        self.next - first
    }
}

fn encode(
    builder: &mut BatchBuilder,
    run: u64,
    names: &[LoadRecordId],
    value_bytes: usize,
    now: Timestamp,
) -> Bytes {
    for (producer, number) in names {
        let mut value = format!("{run}:{producer}:{number}:").into_bytes();
        value.resize(value.len().max(value_bytes), b'.');
        let none = std::iter::empty::<(&str, Option<&[u8]>)>();
        let pushed = builder.push_parts(None, Some(&value), none, now);
        pushed.expect("a request of a load is within the limits of a batch");
    }
    let batch = builder.finish().expect("a request holds a record");
    batch.stamped(Offset(0), 0).into_bytes()
}

fn name_of(value: &[u8], run: u64) -> Option<LoadRecordId> {
    let mut parts = std::str::from_utf8(value).ok()?.split(':');
    if parts.next()?.parse() != Ok(run) {
        return None;
    }
    Some((parts.next()?.parse().ok()?, parts.next()?.parse().ok()?))
}

/// Returns whether the error guarantees that nothing was stored.
fn is_definite(error: &ClientError) -> bool {
    error.is_definite()
}

/// Returns the label under which `error` is counted. The label gives the kind of error, and the path of any actor or
/// partition that the error message mentions.
fn kind_of(error: &ClientError) -> String {
    match error {
        ClientError::Refused(Refusal { code, message, definite, .. }) => {
            let outcome = if *definite { "nothing done" } else { "outcome unknown" };
            let named = message.split_whitespace().find(|word| word.starts_with("node/"));
            let named = named.map(|path| format!(" by {}", path.trim_end_matches(':')));
            format!("refused{}: {code:?}, {outcome}", named.unwrap_or_default())
        }
        ClientError::Unavailable { .. } => "no connection".into(),
        ClientError::Address { .. } => "no address".into(),
        ClientError::Lost { .. } => "connection lost".into(),
        ClientError::Deadline { .. } => "no answer in time".into(),
        ClientError::Protocol { what } => format!("protocol: {what}"),
    }
}

fn pause_after(error: &ClientError) -> Duration {
    match error {
        ClientError::Refused(Refusal { retry_after: Some(after), .. }) => (*after).min(PAUSE_MAX),
        _ => PAUSE,
    }
}

fn stream_ended_error() -> ClientError {
    let source = "a read that follows has ended".into();
    ClientError::Lost { address: String::new(), source }
}
