//! Consumes as a member of a consumer group.
//!
//! Offsets are committed only after their records have been written to standard output, so no record is ever skipped,
//! and few are read twice.

use super::print::{FetchedRecordsToPrint, PrintedOffsets};
use super::read::{ConsumeCommandState, FOLLOWED_PER_CONNECTION, PartitionReadRange};
use duramen_client::{ClientError, ClusterClient, GroupEvent, GroupMember, Position, Target};
use duramen_commands::Failure;
use duramen_model::Offset;
use duramen_ops::signals::{StopSignal, wait_for_stop_signal};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::Sender;
use tokio::sync::watch;
use tonic::Code;

/// The maximum time to retry while no node is reachable.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval at which offsets are committed. If the command is killed, the records of about one interval are read
/// again.
const COMMIT_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum time that a partition's reader waits for the other assigned partitions to resolve their initial offsets.
const INITIAL_OFFSETS_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum time, on exit, for printing the last records and committing their offsets.
const FINAL_COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The futures that read the partitions assigned to this group member, one for each partition.
type PartitionReadFutures<'r> =
    FuturesUnordered<Pin<Box<dyn Future<Output = Result<(), Failure>> + 'r>>>;

pub struct ConsumerGroupReader<'r> {
    session: &'r ConsumeCommandState<'r>,
    member: GroupMember,
    to_print: Sender<FetchedRecordsToPrint>,
    printed: PrintedOffsets,
    /// The group's committed offsets for the assigned partitions.
    committed_offsets: BTreeMap<u32, Offset>,
    /// The offsets of the commit in flight, which may not be stored yet.
    commit_in_flight: Option<BTreeMap<u32, Offset>>,
}

impl<'r> ConsumerGroupReader<'r> {
    pub fn new(
        session: &'r ConsumeCommandState<'r>,
        group: &str,
        to_print: Sender<FetchedRecordsToPrint>,
        printed: PrintedOffsets,
    ) -> Self {
        let topics = vec![session.topic().to_owned()];
        let member = session.cluster().member(group, topics, "duramen-consume", RETRY_TIMEOUT);
        let stored = BTreeMap::new();
        let sent = None;
        Self {
            session,
            member,
            to_print,
            printed,
            committed_offsets: stored,
            commit_in_flight: sent,
        }
    }

    /// Consumes until the requested records have been printed or a stop signal arrives. Then commits the offsets and
    /// leaves the consumer group. Returns the signal, if there was one.
    pub async fn run(mut self, follow: bool) -> Result<Option<StopSignal>, Failure> {
        let ended = tokio::select! {
            signal = wait_for_stop_signal() => Ok(Some(signal)),
            ended = self.run_as_member(follow) => ended.map(|()| None),
        };
        // Commit whatever has been printed, regardless of why consuming stopped.
        let _ = tokio::time::timeout(FINAL_COMMIT_TIMEOUT, self.commit_last()).await;
        self.member.leave().await;
        ended
    }

    async fn run_as_member(&mut self, follow: bool) -> Result<(), Failure> {
        let mut commits = tokio::time::interval(COMMIT_INTERVAL);
        let mut reads = PartitionReadFutures::new();
        let to_print = self.to_print.clone();
        loop {
            tokio::select! {
                () = to_print.closed() => return Ok(()),
                event = self.member.next() => match event.map_err(membership_failure)? {
                    GroupEvent::Assigned(partitions) => {
                        reads.clear();
                        self.until_printed().await;
                        reads = self.begin(partitions).await?;
                        if reads.is_empty() && !follow {
                            eprintln!("note: the group has no partition for this member");
                            return Ok(());
                        }
                    }
                    GroupEvent::Revoked => {
                        reads.clear();
                        self.until_printed().await;
                        self.commit().await;
                        self.member.release().await;
                        self.printed.send_modify(BTreeMap::clear);
                    }
                    GroupEvent::Committed(outcome) => self.handle_commit_result(outcome),
                },
                Some(ended) = reads.next() => {
                    ended?;
                    if reads.is_empty() {
                        return Ok(());
                    }
                }
                _ = commits.tick() => if self.commit_in_flight.is_none() { self.commit().await },
            }
        }
    }

    /// Starts reading the assigned partitions from the group's committed offsets.
    async fn begin(
        &mut self,
        partitions: Vec<(Target, Option<Offset>)>,
    ) -> Result<PartitionReadFutures<'r>, Failure> {
        let stored = partitions.iter().filter_map(|(at, next)| Some((at.partition, (*next)?)));
        self.committed_offsets = stored.collect();
        self.commit_in_flight = None;
        let is_assigned = |partition| partitions.iter().any(|(at, _)| at.partition == partition);
        self.printed.send_modify(|printed| printed.retain(|partition, _| is_assigned(*partition)));
        let reads = PartitionReadFutures::new();
        let mut cluster = self.session.cluster().clone();
        let unresolved = partitions.iter().filter(|(_, stored)| stored.is_none()).count();
        let unresolved = watch::Sender::new(unresolved);
        for (count, (at, stored)) in (1..).zip(partitions) {
            // After a lost connection, the printed offset may be ahead of the committed offset, so continue from the
            // larger one.
            let next = stored.max(self.printed.borrow().get(&at.partition).copied());
            let session = self.session;
            let client = cluster.clone();
            let or = session.position_in(at.partition);
            let printed = Arc::clone(&self.printed);
            let to_print = self.to_print.clone();
            let unresolved = unresolved.clone();
            let read = async move {
                let partition = at.partition;
                let first = first_offset_to_read(&client, at, next, or).await?;
                // Record the initial offset, so that it is committed even if no record arrives.
                printed.send_if_modified(|printed| {
                    printed.entry(partition).or_insert(first);
                    false
                });
                // Wait until all assigned partitions have an initial offset. With `--count`, the first partition may
                // supply all records and make the command exit. The other partitions would then have no committed
                // offset, and would not count towards the group's lag.
                unresolved.send_modify(|count| *count -= usize::from(stored.is_none()));
                let mut others = unresolved.subscribe();
                let _ = tokio::time::timeout(
                    INITIAL_OFFSETS_TIMEOUT,
                    others.wait_for(|count| *count == 0),
                )
                .await;
                let part =
                    PartitionReadRange { partition, position: Position::Offset(first), end: None };
                session.read(&client, part, &to_print).await
            };
            reads.push(Box::pin(read) as Pin<Box<_>>);
            if count % FOLLOWED_PER_CONNECTION == 0 {
                cluster = self.session.connect().await?;
            }
        }
        Ok(reads)
    }

    /// Waits until everything that was read has been printed, or the printer has stopped.
    async fn until_printed(&self) {
        let delivered = self.session.take_delivered_offsets();
        let is_printed = |printed: &BTreeMap<u32, Offset>| {
            delivered.iter().all(|(partition, next)| printed.get(partition) >= Some(next))
        };
        let mut printed = self.printed.subscribe();
        tokio::select! {
            _ = printed.wait_for(is_printed) => {}
            () = self.to_print.closed() => {}
        }
    }

    /// Sends a commit for the offsets that were printed but not yet committed.
    async fn commit(&mut self) {
        let is_news = |at: &(u32, Offset)| self.committed_offsets.get(&at.0) < Some(&at.1);
        let printed = self.printed.borrow().clone();
        let uncommitted: BTreeMap<u32, Offset> = printed.into_iter().filter(is_news).collect();
        if uncommitted.is_empty() {
            return;
        }
        let topic = self.session.topic();
        let target = |partition| Target { topic: topic.to_owned(), partition };
        let offsets = uncommitted.iter().map(|(partition, next)| (target(*partition), *next));
        if self.member.commit(offsets.collect()).await {
            self.commit_in_flight = Some(uncommitted);
        }
    }

    fn handle_commit_result(&mut self, outcome: Result<(), String>) {
        // If the commit failed, `committed_offsets` stays unchanged, so the next commit includes these offsets again.
        if let (Some(sent), Ok(())) = (self.commit_in_flight.take(), outcome) {
            self.committed_offsets.extend(sent);
        }
    }

    /// Commits the offsets of all printed records, and waits for the response. If an earlier commit is still in flight,
    /// waits for that one first.
    async fn commit_last(&mut self) {
        self.until_printed().await;
        for _ in 0..2 {
            if self.commit_in_flight.is_none() {
                self.commit().await;
            }
            while self.commit_in_flight.is_some() {
                match self.member.next().await {
                    Ok(GroupEvent::Committed(outcome)) => self.handle_commit_result(outcome),
                    Ok(_) => {}
                    Err(_) => return,
                }
            }
        }
    }
}

/// Returns the first offset to read in a partition. This is `next`, where the consumer group left off, or the log's
/// start offset if that record has been deleted. If `next` is `None`, the fallback position `or` is used.
async fn first_offset_to_read(
    cluster: &ClusterClient,
    at: Target,
    next: Option<Offset>,
    or: Position,
) -> Result<Offset, Failure> {
    let Some(next) = next else { return Ok(cluster.offset_of(&at, or, RETRY_TIMEOUT).await?) };
    let start = cluster.offset_of(&at, Position::Start, RETRY_TIMEOUT).await?;
    if next < start {
        let Target { topic, partition } = at;
        eprintln!(
            "note: {topic}/{partition}: the group has not read the records from {next} on, and those \
             before {start} are deleted"
        );
    }
    Ok(next.max(start))
}

/// Converts an error in consumer group membership to the `Failure` with which the command exits.
fn membership_failure(error: ClientError) -> Failure {
    let code = error.code();
    let failure = Failure::from(error);
    match code {
        Some(Code::InvalidArgument) => Failure { advice: None, ..failure },
        Some(Code::FailedPrecondition) => {
            failure.advice("`duramen group list` and `duramen group describe NAME` show the group")
        }
        _ => failure,
    }
}
