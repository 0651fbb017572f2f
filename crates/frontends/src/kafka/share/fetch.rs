//! `ShareFetch` and `ShareAcknowledge`.
//!
//! ```text
//! ┌─▶ exchange: acknowledgements and the partitions' ends, for locked offsets
//! │     ├─ some ─▶ read ─▶ exchange again, if there were holes or not all did fit ─▶ answer
//! └─────┴─ none ─▶ wait for a partition, or for the coordinator
//! ```
//!
//! Any node takes acknowledgements, because the locks are not with the partition's leader.

use super::read::{Found, Room};
use super::request::{Limits, Place, ShareRequest};
use super::response::{self, Head};
use super::sessions::{CLOSES, OPENS, Visit};
use crate::kafka::admin::KafkaError;
use crate::kafka::errors::{Code, of_denied, of_read};
use crate::kafka::fields::Unanswerable;
use crate::kafka::frame::{Answer, Request};
use crate::kafka::leader::{NO_EPOCH, check_leads};
use crate::kafka::redirect::{CurrentLeader, Redirects};
use crate::kafka::session::Session;
use bytes::Bytes;
use duramen_model::{NodeId, Offset, Timestamp, TopicId, TopicName};
use duramen_state::access::Action;
use duramen_state::api::groups::share::{
    AckError, Acquired, Begin, Exchange, Offer, PartitionExchange, PartitionOutcome, RelayError,
    Relayed, RelayedAnswer, Terms, Wait,
};
use duramen_state::api::partition::{Isolation, PartitionApi, ReadError};
use duramen_state::api::topics::TopicsApi;
use duramen_state::cluster::Flow;
use futures_util::stream::{FuturesUnordered, StreamExt};
use kafka_protocol::messages::ApiKey;
use std::collections::BTreeMap;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

/// Largest answer, unless it has one batch (unit: bytes).
const ANSWER_BYTES_MAX: usize = 16 << 20;
/// Exchanges of one fetch that may follow the end of its wait, for holes and for a group that begins by time.
const LATE_EXCHANGES_MAX: u32 = 4;

/// One partition of a request.
#[derive(Debug)]
pub struct Part {
    pub place: Place,
    pub fetched: Result<(), KafkaError>,
    /// `None`: it has no acknowledgements, or they are still to be sent.
    pub acked: Option<Result<(), KafkaError>>,
    pub batches: Vec<Bytes>,
    pub acquired: Vec<Acquired>,
    /// Set if the client has asked the wrong node.
    pub leader: Option<CurrentLeader>,
    /// What the next exchange is to say of it; `None` if the client may not ask.
    pending: Option<PartitionExchange>,
    is_fetched: bool,
    begin: Option<u64>,
}

/// A request in progress.
struct Fetch<'r> {
    group: &'r str,
    visit: Visit,
    parts: Vec<Part>,
    /// As the coordinator last told them.
    terms: Terms,
}

/// A partition that this node leads, as it was offered.
struct Led<P> {
    part: usize,
    here: P,
    offer: Offer,
    changes: watch::Receiver<Offset>,
}

fn refusal(code: Code) -> KafkaError {
    (code, code.to_string())
}

/// Answers either request.
pub async fn answer<T: TopicsApi>(
    session: &mut Session<T>,
    request: Request,
) -> Result<Option<Answer>, Unanswerable> {
    let is_fetch = request.key == ApiKey::ShareFetch as i16;
    let asked = ShareRequest::read(request.message(true)?, request.version, is_fetch)?;
    let (outcome, lock, mut parts) = match session.serve_share(asked).await {
        Ok((terms, parts)) => (Ok(()), terms.lock, parts),
        Err(refusal) => (Err(refusal), Default::default(), Vec::new()),
    };
    let has_records = parts.iter().any(|part| !part.batches.is_empty());
    let mut redirects = if has_records { Redirects::without_wait() } else { Redirects::default() };
    for part in &mut parts {
        if matches!(part.fetched, Err((Code::NotLeaderOrFollower, _)))
            && let Some(name) = session.app.name(part.place.0)
            && session.auth.may(Action::Consume, &name)
        {
            part.leader = redirects.leader(&session.route, &name, part.place.1).await;
        }
    }
    let bytes = || parts.iter().flat_map(|part| &part.batches).map(Bytes::len).sum();
    let throttle_ms = session.throttle(Flow::Read, bytes);
    let head = Head { is_fetch, throttle_ms, outcome, lock, redirects };
    Ok(Some(response::write(&request, &head, parts)))
}

impl<T: TopicsApi> Session<T> {
    async fn serve_share(
        &mut self,
        mut asked: ShareRequest,
    ) -> Result<(Terms, Vec<Part>), KafkaError> {
        self.check_group(Action::Consume, &asked.group)?;
        let limits = asked.limits.filter(|it| it.records_max > 0 && asked.epoch != CLOSES);
        if asked.renews && limits.is_some() {
            return Err((Code::InvalidRequest, "a fetch that renews asks for no records".into()));
        }
        let (node, now) = (self.app.control.node(), self.app.late_ends.clock.wall());
        let principal = self.auth.caller().subject.clone();
        let visit = self.shares.visit(principal, &asked, (node.unwrap_or(NodeId(0)), now))?;
        let parts = self.share_parts(&mut asked, &visit);
        let mut fetch = Fetch { group: &asked.group, visit, parts, terms: Terms::default() };
        match limits {
            Some(limits) => self.collect_shared(&mut fetch, limits).await,
            None => _ = self.exchange(&mut fetch, 0).await,
        }
        let Fetch { visit, mut parts, terms, .. } = fetch;
        if asked.epoch == CLOSES {
            // If this fails, the locks end by their time.
            let _ = self.relay(&asked.group, Relayed::Close(visit.by)).await;
        }
        let has_news =
            |it: &Part| it.fetched.is_err() || it.acked.is_some() || !it.batches.is_empty();
        parts.retain(|part| asked.epoch == OPENS || has_news(part));
        Ok((terms, parts))
    }

    /// Ends the sessions that this connection has opened, so that their records go to other members at once.
    pub(in crate::kafka) async fn end_share_sessions(&mut self) {
        let ended = self.shares.end().into_iter();
        let closed = ended.map(async |(group, by)| self.relay(&group, Relayed::Close(by)).await);
        closed.collect::<FuturesUnordered<_>>().count().await;
    }

    /// The partitions of the session, and those that the request acknowledges.
    fn share_parts(&mut self, asked: &mut ShareRequest, visit: &Visit) -> Vec<Part> {
        let mut acks = BTreeMap::new();
        for (place, own) in asked.partitions.drain(..) {
            let twice = Err("a partition's acknowledgements stand in two places");
            if own.as_ref().map_or(true, |own| !own.is_empty()) {
                acks.entry(place).and_modify(|known| *known = twice).or_insert(own);
            }
        }
        let mut all: Vec<_> = visit.places.iter().map(|at| (*at, true, acks.remove(at))).collect();
        all.extend(acks.into_iter().map(|(place, acks)| (place, false, Some(acks))));
        let parts = all.into_iter().map(|(place, is_fetched, acks)| {
            let mut found = self.share_place(place).map_err(refusal);
            let acked = match (acks, &mut found) {
                (None, _) => None,
                (Some(_), Err(refused)) => Some(Err(refused.clone())),
                (Some(Err(rule)), _) => Some(Err((Code::InvalidRequest, rule.into()))),
                (Some(Ok(acks)), Ok(pending)) => {
                    pending.acks = acks;
                    None
                }
            };
            let fetched = found.as_ref().err().filter(|_| is_fetched).cloned().map_or(Ok(()), Err);
            let (batches, acquired, pending) = (Vec::new(), Vec::new(), found.ok());
            let (leader, begin) = (None, None);
            Part { place, fetched, acked, batches, acquired, leader, pending, is_fetched, begin }
        });
        parts.collect()
    }

    fn share_place(&mut self, (id, index): Place) -> Result<PartitionExchange, Code> {
        let (name, number) = self.app.named(id).ok_or(Code::UnknownTopicId)?;
        self.pass.check(Action::Consume, &name).map_err(|denied| of_denied(&denied))?;
        let unknown = Code::UnknownTopicOrPartition;
        let name = TopicName::new(&name).map_err(|_| unknown)?;
        Ok(PartitionExchange::new(name, TopicId(number), index.try_into().map_err(|_| unknown)?))
    }

    /// Tells the coordinator what is pending. Returns the outcome for each part that had something.
    async fn exchange(
        &self,
        fetch: &mut Fetch<'_>,
        records_max: u32,
    ) -> BTreeMap<usize, PartitionOutcome> {
        let (mut asked, mut partitions) = (Vec::new(), Vec::new());
        for (index, part) in fetch.parts.iter_mut().enumerate() {
            let Some(pending) = &mut part.pending else { continue };
            let nothing =
                PartitionExchange::new(pending.name.clone(), pending.topic, pending.partition);
            if *pending != nothing {
                asked.push((index, !pending.acks.is_empty(), pending.offer.is_some()));
                partitions.push(std::mem::replace(pending, nothing));
            }
        }
        if partitions.is_empty() {
            return BTreeMap::new();
        }
        let request = Exchange { by: fetch.visit.by.clone(), records_max, partitions };
        let (answer, is_repeated) = self.relay(fetch.group, Relayed::Exchange(request)).await;
        let Ok(RelayedAnswer::Exchanged(exchanged)) = answer else {
            let error = answer.err().unwrap_or(RelayError::Unavailable);
            for (index, has_acks, was_offered) in asked {
                fetch.parts[index].fail(&error, has_acks, was_offered);
            }
            return BTreeMap::new();
        };
        fetch.terms = exchanged.terms;
        let outcomes = asked.into_iter().map(|(index, ..)| index).zip(exchanged.partitions);
        let noted = outcomes.inspect(|(index, outcome)| {
            if let Some(acked) = outcome.acked {
                fetch.parts[*index].acked = Some(acked.map_err(|it| ack_refusal(it, is_repeated)));
            }
        });
        noted.collect()
    }

    /// Asks, reads and waits until the answer can be sent.
    async fn collect_shared(&mut self, fetch: &mut Fetch<'_>, limits: Limits) {
        let until = Instant::now() + limits.wait.min(self.app.limits.request_deadline);
        let mut late = 0;
        loop {
            let led = self.offers(fetch);
            let outcomes = self.exchange(fetch, limits.records_max).await;
            let has_begun = self.find_begins(fetch, &led, &outcomes).await;
            let has_passed = self.read_locked(fetch, &led, &outcomes, limits).await;
            let is_ready = |part: &Part| part.fetched.is_err() || !part.batches.is_empty();
            late += u32::from(Instant::now() >= until);
            if fetch.parts.iter().any(is_ready) || late > LATE_EXCHANGES_MAX || led.is_empty() {
                return;
            }
            if !(has_begun || has_passed) {
                let has_locked = outcomes.values().any(|outcome| !outcome.acquired.is_empty());
                if late > 0 || has_locked || !self.wait_shared(fetch, led, &outcomes, until).await {
                    return;
                }
            }
            if !self.shares.is_open(&fetch.visit)
                || self.check_group(Action::Consume, fetch.group).is_err()
            {
                return;
            }
        }
    }

    /// Notes for the next exchange what the partitions hold that this node leads.
    fn offers(&mut self, fetch: &mut Fetch<'_>) -> Vec<Led<T::Partition>> {
        let mut led = Vec::new();
        for (index, part) in fetch.parts.iter_mut().enumerate().filter(|(_, it)| it.is_fetched) {
            let Some(pending) = &mut part.pending else { continue };
            match self.offer(pending, index, part.begin) {
                Ok(one) => {
                    pending.offer = Some(one.offer);
                    led.push(one);
                }
                Err(code) => part.fetched = Err(refusal(code)),
            }
        }
        led
    }

    fn offer(
        &mut self,
        of: &PartitionExchange,
        part: usize,
        begin: Option<u64>,
    ) -> Result<Led<T::Partition>, Code> {
        let here = self.replica_here(of.name.as_str(), of.partition.cast_signed())?;
        check_leads(&here, NO_EPOCH)?;
        // The replica may belong to an earlier or a later topic of this name.
        let number = self.app.topics.topic_id(of.name.as_str(), of.partition);
        let term =
            here.leads().filter(|_| number == of.topic.0).ok_or(Code::NotLeaderOrFollower)?.0;
        // Before its ends are read: a change after that must wake the request.
        let mut changes = here.watch();
        changes.mark_unchanged();
        let start = here.known_start().map_err(|error| of_read(&error))?.0;
        let (stable, end) = (here.stable_offset().0, here.high_watermark().0);
        Ok(Led { part, offer: Offer { term, start, stable, end, begin }, here, changes })
    }

    /// Looks up where a group that begins by time does so. Returns whether that was needed.
    async fn find_begins(
        &self,
        fetch: &mut Fetch<'_>,
        led: &[Led<T::Partition>],
        outcomes: &BTreeMap<usize, PartitionOutcome>,
    ) -> bool {
        let Begin::Ago(ago) = fetch.terms.begin else { return false };
        let ago = i64::try_from(ago.as_millis()).unwrap_or(i64::MAX);
        let at = Timestamp(self.app.late_ends.clock.wall().0.saturating_sub(ago).max(0));
        let mut is_needed = false;
        for one in led.iter().filter(|it| outcomes.get(&it.part).is_some_and(|it| it.needs_begin)) {
            match one.here.find_time(at).await {
                Ok(Offset(found)) => fetch.parts[one.part].begin = Some(found),
                Err(error) => fetch.parts[one.part].fetched = Err(read_refusal(&error)),
            }
            is_needed = true;
        }
        is_needed
    }

    /// Reads what was locked, and tells the coordinator what is not delivered. Returns whether a hole was passed.
    async fn read_locked(
        &self,
        fetch: &mut Fetch<'_>,
        led: &[Led<T::Partition>],
        outcomes: &BTreeMap<usize, PartitionOutcome>,
        limits: Limits,
    ) -> bool {
        let isolation = match fetch.terms.reads_committed {
            true => Isolation::CommittedWithMarkers,
            false => Isolation::Everything,
        };
        let mut room = Room { used: 0, max: limits.bytes_max.min(ANSWER_BYTES_MAX) };
        let (mut all, mut has_holes) = (Vec::new(), false);
        for Led { part: index, here, .. } in led {
            let locked = outcomes.get(index).map_or(&[][..], |outcome| &outcome.acquired);
            let part = &mut fetch.parts[*index];
            let (Some(pending), false) = (&mut part.pending, locked.is_empty()) else { continue };
            let mut found = Found::read(here, locked, isolation, &mut room).await;
            has_holes |= !found.holes.is_empty();
            (pending.holes, pending.unsent_from) =
                (std::mem::take(&mut found.holes), found.unsent_from);
            pending.rest_of_batch = found.rest_of_batch(locked).filter(|_| !limits.is_strict);
            match found.error.take().filter(|_| found.batches.is_empty()) {
                // Retention has just removed it: the next fetch begins later.
                None | Some(ReadError::OutOfRange { .. }) => {}
                Some(error) => part.fetched = Err(read_refusal(&error)),
            }
            all.push((*index, locked, found));
        }
        let later = self.exchange(fetch, 0).await;
        for (index, locked, found) in all {
            let part = &mut fetch.parts[index];
            part.acquired = found.within(later.get(&index).map_or(locked, |it| &it.acquired));
            if !part.acquired.is_empty() {
                part.batches = found.batches.into_iter().map(|(_, bytes)| bytes).collect();
            }
        }
        has_holes
    }

    /// Waits for a reason to ask again. Returns false if the answer is due.
    async fn wait_shared(
        &mut self,
        fetch: &Fetch<'_>,
        mut led: Vec<Led<T::Partition>>,
        outcomes: &BTreeMap<usize, PartitionOutcome>,
        until: Instant,
    ) -> bool {
        let partitions = led.iter().filter_map(|one| {
            let of = fetch.parts[one.part].pending.as_ref()?;
            Some((of.topic, of.partition, one.offer.end_for(&fetch.terms)))
        });
        let (by, at_most) =
            (fetch.visit.by.clone(), until.saturating_duration_since(Instant::now()));
        let wait = Relayed::Wait(Wait { by, partitions: partitions.collect(), at_most });
        let asked = self.app.groups.relay(fetch.group, wait);
        let released = async {
            if asked.await.is_err() {
                sleep(super::RETRY_PAUSE).await;
            }
        };
        // At the limit of locks, new records change nothing.
        led.retain(|one| outcomes.get(&one.part).is_none_or(|outcome| !outcome.is_full));
        let mut changes: FuturesUnordered<_> =
            led.iter_mut().map(|it| it.changes.changed()).collect();
        let has_changes = !changes.is_empty();
        tokio::select! {
            biased;
            () = sleep_until(until) => false,
            () = self.shares.is_gone().notified() => false,
            () = self.app.drain.clone().begun() => false,
            changed = changes.next(), if has_changes => matches!(changed, Some(Ok(()))),
            () = released => true,
        }
    }
}

impl Part {
    /// Notes that an exchange has failed.
    fn fail(&mut self, error: &RelayError, has_acks: bool, was_offered: bool) {
        // Clients take codes that they do not expect here for bugs.
        let (of_acks, of_fetch) = match error {
            RelayError::Unavailable => (Code::RequestTimedOut, Code::NotLeaderOrFollower),
            RelayError::UnknownGroup => {
                (Code::UnknownTopicOrPartition, Code::UnknownTopicOrPartition)
            }
            _ => (Code::UnknownServerError, Code::UnknownServerError),
        };
        if has_acks {
            self.acked = Some(Err((of_acks, error.to_string())));
        }
        if was_offered {
            self.fetched = Err((of_fetch, error.to_string()));
        }
    }
}

fn ack_refusal(error: AckError, is_repeated: bool) -> KafkaError {
    match error {
        AckError::NotLocked if is_repeated => {
            let why =
                "the coordinator has failed meanwhile; the acknowledgements may have been stored";
            (Code::RequestTimedOut, why.into())
        }
        AckError::NotLocked | AckError::MayNotRenew => {
            (Code::InvalidRecordState, error.to_string())
        }
        AckError::NotDelivered => (Code::InvalidRequest, error.to_string()),
        AckError::TooMany => (Code::RequestTimedOut, error.to_string()),
    }
}

fn read_refusal(error: &ReadError) -> KafkaError {
    (of_read(error), error.to_string())
}
