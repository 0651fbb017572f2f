//! Runs a service on one partition. Each replica folds the log; the leader's also answers requests.
//!
//! The leader works in rounds: it handles all requests that wait, stores their changes with one append, and
//! answers when that is committed. So each request sees the changes of those before it, and no answer shows
//! a change that could still be lost. A round without changes is answered when a majority has confirmed the leader.
//!
//! Requests, and the rounds that store something, are messages in the recorder of the actor that runs this.

use super::fold::{Change, LiveRecords, Moment, Service, Step, Ticket};
use bytes::Bytes;
use duramen_api::confirm::{Unconfirmed, confirm_leadership};
use duramen_api::partition::{Partition, PartitionApi, ProduceError, ReadError};
use duramen_api::readers::Reader;
use duramen_model::{Clock, Offset, Record, Term};
use duramen_observe::{Answer, Handled, MailLoad, Receipt, Recorder, Stamp};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};

/// Requests that may wait for one service.
const WAITING_MAX: usize = 10_000;
/// A round accepts no further request beyond this many …
const ROUND_REQUESTS_MAX: usize = 1_000;
/// … or once its changes have this many bytes.
const ROUND_BYTES_MAX: usize = 1 << 20;
/// Records read at a time while folding the log.
const READ_RECORDS_MAX: usize = 1_000;
/// About how many bytes are read at a time.
const READ_BYTES_MAX: usize = 1 << 20;
/// When to retry a failed read, if the error does not say.
const RETRY_AFTER: Duration = Duration::from_millis(100);
/// Records looked at at least when old ones are moved.
const MOVED_MAX: usize = 500;
/// About how many bytes are moved at a time.
const MOVED_BYTES_MAX: usize = 4 << 20;
/// How often an idle leader checks whether it still leads.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// Why a service did not answer. Nothing that the request would have changed is known to be stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NotServed {
    /// This replica does not lead, or stopped leading before the answer.
    #[error("this node does not lead the service: ask the node that does, or ask again")]
    NotLeader,
    /// Too many requests wait.
    #[error("{WAITING_MAX} requests wait for this service: ask again in a moment")]
    Busy,
}

enum Request<S: Service> {
    /// For the service.
    Ask(S::Request, Stamp, oneshot::Sender<S::Answer>),
    /// For the service, and the answer needs no confirmation of the leader.
    Hint(S::Request, Stamp, oneshot::Sender<S::Answer>),
    /// For the host: where the newest record of each key is.
    Locate(Vec<S::Key>, oneshot::Sender<Vec<Option<Offset>>>),
}

/// Sends requests to a service on this node. Callable from any thread.
pub struct ServiceHandle<S: Service>(mpsc::Sender<Request<S>>, Recording);

impl<S: Service> Clone for ServiceHandle<S> {
    fn clone(&self) -> Self {
        Self(self.0.clone(), self.1.clone())
    }
}

impl<S: Service> PartialEq for ServiceHandle<S> {
    fn eq(&self, other: &Self) -> bool {
        self.0.same_channel(&other.0)
    }
}

impl<S: Service> ServiceHandle<S> {
    /// Asks the service, and waits for the answer.
    ///
    /// # Errors
    /// [`NotServed`].
    pub async fn ask(&self, request: S::Request) -> Result<S::Answer, NotServed> {
        let (answer, answered) = oneshot::channel();
        self.send(Request::Ask(request, self.1.stamp(), answer))?;
        answered.await.map_err(|_| NotServed::NotLeader)
    }

    /// As [`ServiceHandle::ask`], but an answer that is given at once needs no confirmation of the leader: a deposed
    /// leader may give an old one. For metrics, whose polling would otherwise wake the partition's Raft group.
    ///
    /// # Errors
    /// [`NotServed`].
    pub async fn ask_hint(&self, request: S::Request) -> Result<S::Answer, NotServed> {
        let (answer, answered) = oneshot::channel();
        self.send(Request::Hint(request, self.1.stamp(), answer))?;
        answered.await.map_err(|_| NotServed::NotLeader)
    }

    /// The offset of the newest record of each key, for services that do not keep all of their state in memory.
    /// An offset holds until the record is moved or removed.
    ///
    /// # Errors
    /// [`NotServed`].
    pub async fn locate(&self, keys: Vec<S::Key>) -> Result<Vec<Option<Offset>>, NotServed> {
        let (answer, answered) = oneshot::channel();
        self.send(Request::Locate(keys, answer))?;
        answered.await.map_err(|_| NotServed::NotLeader)
    }

    fn send(&self, request: Request<S>) -> Result<(), NotServed> {
        self.0.try_send(request).map_err(|refused| match refused {
            mpsc::error::TrySendError::Full(_) => NotServed::Busy,
            mpsc::error::TrySendError::Closed(_) => NotServed::NotLeader,
        })
    }
}

/// The receiving end of a [`ServiceHandle`].
pub struct Requests<S: Service>(mpsc::Receiver<Request<S>>, Recording);

/// Connects front ends with a service.
#[must_use]
pub fn channel<S: Service>(recorder: Option<Arc<Recorder>>) -> (ServiceHandle<S>, Requests<S>) {
    let (sender, receiver) = mpsc::channel(WAITING_MAX);
    let recording = Recording(recorder);
    (ServiceHandle(sender, recording.clone()), Requests(receiver, recording))
}

/// Runs a service until its partition leaves this node or all handles are dropped. `create` makes an empty one:
/// at the start, and whenever its state must be read from the log again.
pub async fn run<S: Service>(
    partition: Partition,
    create: impl Fn() -> S,
    mut requests: Requests<S>,
    clock: Arc<dyn Clock>,
) {
    let mut first = None;
    loop {
        let mut replica = Replica {
            service: create(),
            live: LiveRecords::from(partition.start_offset()),
            reader: partition.reader(None, partition.start_offset()),
            committed: partition.watch(),
            partition: partition.clone(),
            clock: Arc::clone(&clock),
            recording: requests.1.clone(),
            round: None,
        };
        match replica.follow(&mut requests, first.take()).await {
            Followed::ToLead(term, request) => {
                replica.lead(term, request, &mut requests).await;
                // A full disk, for example, would make it read its log again for every request.
                tokio::time::sleep(RETRY_AFTER).await;
            }
            Followed::Overtaken(request) => first = request,
            Followed::Gone => return,
        }
    }
}

/// Why a replica stopped following.
enum Followed<S: Service> {
    /// A request came, and this replica leads.
    ToLead(Term, Request<S>),
    /// The log no longer has the record that would be next: the state has to be read again.
    Overtaken(Option<Request<S>>),
    /// The partition left this node, or nobody can ask any more.
    Gone,
}

/// How far folding the log came.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Folded {
    /// All records that were wanted.
    Done,
    /// The log no longer has the next record.
    Overtaken,
    /// It cannot be read now; try again after this time.
    Failed(Duration),
}

struct Replica<S: Service> {
    partition: Partition,
    service: S,
    live: LiveRecords<S::Key>,
    /// Shows the service among the partition's readers, and notices when the partition is gone.
    reader: Option<Reader>,
    committed: watch::Receiver<Offset>,
    clock: Arc<dyn Clock>,
    recording: Recording,
    /// The round whose answers are not sent yet, if it has stored anything.
    round: Option<Receipt>,
}

impl<S: Service> Replica<S> {
    /// Folds the log as it grows, until a request comes that this replica can serve.
    async fn follow(
        &mut self,
        requests: &mut Requests<S>,
        mut next: Option<Request<S>>,
    ) -> Followed<S> {
        loop {
            let end = *self.committed.borrow_and_update();
            if self.reader.as_ref().is_some_and(|reader| reader.gone().is_some()) {
                return Followed::Gone;
            }
            let mut folded = self.fold_up_to(end).await;
            if folded == Folded::Done
                && let Some(request) = next.take()
            {
                // Dropping the request answers its client that this replica does not lead.
                let Some(term) = self.partition.leads() else { continue };
                let Ok(end) = confirm_leadership(&self.partition, term).await else { continue };
                folded = self.fold_up_to(end).await;
                if folded == Folded::Done {
                    return Followed::ToLead(term, request);
                }
                next = Some(request);
            }
            match folded {
                Folded::Done => {}
                Folded::Overtaken => return Followed::Overtaken(next),
                Folded::Failed(pause) => {
                    // Clients are asked to try again: this can last.
                    next = None;
                    while requests.0.try_recv().is_ok() {}
                    tokio::time::sleep(pause.max(Duration::from_millis(1))).await;
                    continue;
                }
            }
            tokio::select! {
                moved = self.committed.changed() => if moved.is_err() { return Followed::Gone },
                request = requests.0.recv() => match request {
                    Some(request) => next = Some(request),
                    None => return Followed::Gone,
                },
            }
        }
    }

    /// Whether the state in memory is the current one. Waits for as long as this replica leads: a leader without
    /// a majority steps down soon, and a slow one need not read its log again.
    async fn is_current(&self, term: Term) -> bool {
        loop {
            match confirm_leadership(&self.partition, term).await {
                Ok(end) => return end <= self.live.next(),
                Err(Unconfirmed::NotLeader) => return false,
                Err(Unconfirmed::NotYet) => tokio::time::sleep(RETRY_AFTER).await,
            }
        }
    }

    /// Folds the records before `end`.
    async fn fold_up_to(&mut self, end: Offset) -> Folded {
        while self.live.next() < end {
            let next = self.live.next();
            let read = self.partition.read_page(next, READ_RECORDS_MAX, READ_BYTES_MAX).await;
            match read {
                Ok(page) if page.next <= next => return Folded::Failed(RETRY_AFTER),
                Ok(page) => {
                    page.records.into_iter().for_each(|(offset, record)| self.fold(offset, record));
                    self.live.skip_to(page.next);
                }
                Err(ReadError::OutOfRange { .. }) => return Folded::Overtaken,
                Err(ReadError::Unavailable { retry_after, .. }) => {
                    return Folded::Failed(retry_after);
                }
                Err(error) => {
                    self.partition.service_failed(Some(&error.to_string()));
                    return Folded::Failed(RETRY_AFTER);
                }
            }
            // Records in the page cache are read without a wait, and others share this thread.
            tokio::task::yield_now().await;
        }
        self.partition.release_before(self.live.needed_from());
        Folded::Done
    }

    fn fold(&mut self, offset: Offset, record: Record) {
        let (key, value) = (record.key.unwrap_or_default().0, record.value);
        self.service.apply(&key, value.as_deref());
        self.live.note(offset, &key, value.is_none());
    }

    /// Serves requests in rounds until this replica no longer leads or a round cannot be stored. Requests that
    /// are not answered by then are dropped, and their clients are asked to try again.
    async fn lead(&mut self, term: Term, first: Request<S>, requests: &mut Requests<S>) {
        self.service.lead(self.now());
        let mut waiting =
            Waiting { next: 0, answers: HashMap::new(), recording: self.recording.clone() };
        let mut next = Some(first);
        let mut round = Step::default();
        loop {
            let (mut taken, mut bytes) = (0, round.bytes());
            let mut hints = Vec::new();
            while let Some(request) = next.take() {
                let is_hint = matches!(request, Request::Hint(..));
                match request {
                    Request::Ask(request, stamp, answer)
                    | Request::Hint(request, stamp, answer) => {
                        let (ticket, step) = self.handle(request, &stamp, answer, &mut waiting);
                        hints.extend(is_hint.then_some(ticket));
                        bytes += step.bytes();
                        round.add(step);
                    }
                    Request::Locate(keys, answer) => {
                        let offsets = keys.iter().map(|key| self.live.offset_of(key));
                        // A client that has gone needs no answer.
                        let _ = answer.send(offsets.collect());
                    }
                }
                taken += 1;
                if taken < ROUND_REQUESTS_MAX && bytes < ROUND_BYTES_MAX {
                    next = requests.0.try_recv().ok();
                }
            }
            let now = self.now();
            let is_due = self.service.next_tick().is_some_and(|due| due <= now.monotonic);
            // After a full round the timers get a round of their own.
            let is_tick_deferred = is_due && bytes >= ROUND_BYTES_MAX;
            if is_due && !is_tick_deferred {
                round.add(self.service.tick(now));
            }
            let Step { changes, answers } = round;
            let has_claims = !answers
                .iter()
                .all(|(ticket, answer)| S::is_hint(answer) || hints.contains(ticket));
            if !self.finish(term, changes, has_claims).await {
                return;
            }
            round = Step::default();
            for answer in waiting.answer(answers, self.round.take()) {
                round.add(self.service.take_back(answer, self.now()));
            }
            if is_tick_deferred || !round.changes.is_empty() || !round.answers.is_empty() {
                continue;
            }
            let due = self.service.next_tick().map(|due| due.saturating_sub(now.monotonic));
            let timer = tokio::time::sleep(due.unwrap_or(LOOK_INTERVAL).min(LOOK_INTERVAL));
            self.committed.mark_unchanged();
            tokio::select! {
                request = requests.0.recv() => match request {
                    Some(request) => next = Some(request),
                    None => return,
                },
                () = timer => {}
                // Another leader writes, or the partition is gone.
                _ = self.committed.changed() => {}
            }
        }
    }

    fn handle(
        &mut self,
        request: S::Request,
        stamp: &Stamp,
        answer: oneshot::Sender<S::Answer>,
        waiting: &mut Waiting<S::Answer>,
    ) -> (Ticket, Step<S::Answer>) {
        let handled = S::describe(&request).and_then(|(name, subject)| {
            let show =
                || if subject.is_empty() { name.into() } else { format!("{name}({subject:?})") };
            self.recording.begin(stamp, name, MailLoad::default(), show)
        });
        let ticket = waiting.add(answer, handled.as_ref().map(|_| Receipt::of_current()));
        (ticket, self.service.handle(ticket, request, self.now()))
    }

    fn now(&self) -> Moment {
        Moment { monotonic: self.clock.monotonic(), wall: self.clock.wall() }
    }

    /// Stores the changes of a round, or confirms leadership if there are none. Returns whether the round's answers
    /// may be sent.
    async fn finish(&mut self, term: Term, changes: Vec<Change>, has_claims: bool) -> bool {
        if self.partition.leads() != Some(term) {
            return false;
        }
        let stores = !changes.is_empty();
        self.store(changes).await && (stores || !has_claims || self.is_current(term).await)
    }

    /// Stores changes, and moves old records to the end of a log that has grown long.
    async fn store(&mut self, mut changes: Vec<Change>) -> bool {
        if self.live.is_long() {
            let wanted = MOVED_MAX.max(2 * changes.len());
            // Together they could exceed the limit of an append.
            let is_large = changes.iter().map(Change::bytes).sum::<usize>() >= ROUND_BYTES_MAX;
            if is_large && !self.append(std::mem::take(&mut changes)).await {
                return false;
            }
            if !self.add_moved(&mut changes, wanted).await {
                return false;
            }
        }
        self.append(changes).await
    }

    async fn append(&mut self, changes: Vec<Change>) -> bool {
        if changes.is_empty() {
            return true;
        }
        let at = self.clock.wall();
        let records = changes.iter().map(|change| change.record(at)).collect();
        let (round, proposed) = {
            let bytes = changes.iter().map(Change::bytes).sum::<usize>() as u64;
            let load = MailLoad { items: changes.len() as u32, bytes };
            let show = || format!("Round({} changes, {bytes}B)", changes.len());
            let handled = self.recording.begin(&self.recording.stamp(), "Round", load, show);
            (
                handled.as_ref().map(|_| Receipt::of_current()),
                self.partition.propose_records(records),
            )
        };
        let stored = async { proposed?.await }.await;
        self.recording.answered(round, if stored.is_ok() { Answer::Ok } else { Answer::Unknown });
        self.round = round;
        let ack = match stored {
            Ok(ack) if ack.base_offset >= self.live.next() => ack,
            Ok(_) | Err(ProduceError::NotLeader { .. } | ProduceError::Stopped { .. }) => {
                return false;
            }
            Err(error) => {
                self.partition.service_failed(Some(&error.to_string()));
                return false;
            }
        };
        self.partition.service_failed(None);
        for (number, change) in (0..).zip(&changes) {
            self.live.note(ack.base_offset.plus(number), &change.key, change.value.is_none());
        }
        self.partition.release_before(self.live.needed_from());
        true
    }

    /// Adds the oldest live records to the changes, with the current state of their keys. Looks at `wanted` records:
    /// more than the round appends, so that the log becomes shorter.
    async fn add_moved(&mut self, changes: &mut Vec<Change>, wanted: usize) -> bool {
        let changed: HashSet<Bytes> = changes.iter().map(|change| change.key.clone()).collect();
        let (mut next, mut left) = (self.live.needed_from(), wanted);
        let mut bytes = 0;
        while left > 0 && next < self.live.next() && bytes < MOVED_BYTES_MAX {
            let read = self.partition.read_records(next, left, READ_BYTES_MAX).await;
            let read =
                read.inspect_err(|error| self.partition.service_failed(Some(&error.to_string())));
            let Ok(records) = read else { return false };
            let Some((last, _)) = records.last() else { break };
            (next, left) = (last.next(), left.saturating_sub(records.len()));
            for (offset, record) in records {
                let key = record.key.unwrap_or_default().0;
                let is_live = self.live.offset_of(&key[..].into()) == Some(offset);
                if is_live && !changed.contains(&key) {
                    let value = self.service.encoded(&key, &record.value.unwrap_or_default().0);
                    bytes += value.as_ref().map_or(0, Bytes::len);
                    changes.push(Change { key, value });
                }
            }
        }
        true
    }
}

impl<A> Step<A> {
    fn add(&mut self, other: Self) {
        self.changes.extend(other.changes);
        self.answers.extend(other.answers);
    }

    fn bytes(&self) -> usize {
        self.changes.iter().map(Change::bytes).sum()
    }
}

impl Change {
    fn bytes(&self) -> usize {
        self.key.len() + self.value.as_ref().map_or(0, Bytes::len)
    }
}

/// Where the messages of a service are recorded, if anywhere.
#[derive(Clone)]
struct Recording(Option<Arc<Recorder>>);

impl Recording {
    fn stamp(&self) -> Stamp {
        self.0.as_ref().map(|recorder| Stamp::now(&**recorder.clock())).unwrap_or_default()
    }

    /// # Panics
    /// If a test injected a panic.
    fn begin(
        &self,
        stamp: &Stamp,
        name: &'static str,
        load: MailLoad,
        show: impl FnOnce() -> String,
    ) -> Option<Handled<'_>> {
        Some(self.0.as_ref()?.begin_work(stamp, name, load, show))
    }

    fn answered(&self, receipts: impl IntoIterator<Item = Receipt>, answer: Answer) {
        if let Some(recorder) = &self.0 {
            let answers = receipts.into_iter().map(|receipt| (receipt, answer));
            recorder.answered(recorder.clock().monotonic(), answers);
        }
    }
}

/// Requests that a service has seen and not answered yet.
struct Waiting<A> {
    next: u64,
    answers: HashMap<Ticket, (oneshot::Sender<A>, Option<Receipt>)>,
    recording: Recording,
}

impl<A> Waiting<A> {
    fn add(&mut self, answer: oneshot::Sender<A>, receipt: Option<Receipt>) -> Ticket {
        self.next += 1;
        self.answers.insert(Ticket(self.next), (answer, receipt));
        Ticket(self.next)
    }

    /// Sends the answers. Returns those whose clients have gone.
    fn answer(&mut self, answers: Vec<(Ticket, A)>, round: Option<Receipt>) -> Vec<A> {
        let receipts = answers.iter().filter_map(|(ticket, _)| self.answers.get(ticket)?.1);
        if let Some((recorder, first)) = self.recording.0.as_ref().zip(receipts.clone().next()) {
            recorder.answer_after(round.unwrap_or(first), receipts.map(|it| (it, Answer::Ok)));
        }
        let sent = answers.into_iter().filter_map(|(ticket, answer)| {
            self.answers.remove(&ticket).and_then(|(waiting, _)| waiting.send(answer).err())
        });
        sent.collect()
    }
}

impl<A> Drop for Waiting<A> {
    fn drop(&mut self) {
        let receipts = self.answers.values().filter_map(|(_, receipt)| *receipt);
        self.recording.answered(receipts, Answer::Unknown);
    }
}
