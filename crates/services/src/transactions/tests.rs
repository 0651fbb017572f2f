//! Tests of the transaction coordinator, with an in-memory log and a manual clock.

use super::*;
use crate::recovery::RecoveryCorrections;
use TransactionError::{Fenced, NotOpen, Unconfirmed, UnknownProducer};
use duramen_api::transactions::{
    AddTxnParticipantsRequest, EndTransactionRequest, EndTxnFencingMode, PARTITIONS_MAX,
    ProducerIdAndEpoch, TIMEOUT_MAX,
};
use duramen_model::{Term, TopicId};

const TIMEOUT: Duration = Duration::from_secs(60);

type TransactionTestResult = Result<TxnCoordinatorResponse, TransactionError>;

struct TransactionHarness {
    service: TransactionCoordinatorState,
    now: Duration,
    /// The coordinator's log in compacted form, which holds the newest value of each key.
    log: BTreeMap<Bytes, Bytes>,
    appends: usize,
    /// The transaction markers delivered so far, each with the participants to which it was sent.
    delivered: Vec<(Marker, Vec<TransactionParticipant>)>,
    seed: u64,
}

impl TransactionHarness {
    fn new(seed: u64) -> Self {
        let service = TransactionCoordinatorState::new(seed, Arc::default());
        let now = Duration::ZERO;
        Self { service, now, log: BTreeMap::new(), appends: 0, delivered: Vec::new(), seed }
    }

    fn moment(&self) -> MonotonicAndWallTime {
        MonotonicAndWallTime {
            monotonic: self.now,
            wall: Timestamp(1_000 + self.now.as_millis() as i64),
        }
    }

    fn store(&mut self, changes: Vec<KeyValueUpdate>) {
        assert!(changes.len() <= TICK_CHANGES_MAX);
        self.appends += usize::from(!changes.is_empty());
        for KeyValueUpdate { key, value } in changes {
            assert_eq!(self.service.encoded(&key, &Bytes::new()), value);
            match value {
                Some(value) => self.log.insert(key, value),
                None => self.log.remove(&key),
            };
        }
    }

    fn send(&mut self, request: TransactionCoordinatorRequest) -> TransactionCoordinatorResponse {
        let mut step = self.service.handle(PendingRequestId(1), request, self.moment());
        self.store(step.changes);
        step.responses.remove(0).1
    }

    fn deliver(&mut self, delivery: PendingTransactionMarker) {
        self.delivered.push((delivery.marker, delivery.participants));
        self.send(TransactionCoordinatorRequest::MarkersStored(delivery.id, delivery.marker));
    }

    /// Sends a request to the coordinator, and delivers the resulting transaction markers as a real node would.
    fn ask_as(
        &mut self,
        id: &str,
        request: TransactionRequest,
        by: &TransactionClientIdentity,
    ) -> TransactionTestResult {
        loop {
            match self.send(TransactionCoordinatorRequest::Id(
                id.into(),
                request.clone(),
                by.clone(),
            )) {
                TransactionCoordinatorResponse::Granted(granted, delivery) => {
                    delivery.into_iter().for_each(|delivery| self.deliver(delivery));
                    return Ok(granted);
                }
                TransactionCoordinatorResponse::RetryAfterMarkers(delivery) => {
                    self.deliver(delivery)
                }
                TransactionCoordinatorResponse::Refused(error) => return Err(error),
                other => panic!("{other:?}"),
            }
        }
    }

    fn ask(&mut self, request: TransactionRequest) -> TransactionTestResult {
        self.ask_as("a", request, &TransactionClientIdentity::default())
    }

    /// Initializes a new producer, opens a transaction, and returns the producer.
    fn begin(&mut self) -> ProducerIdAndEpoch {
        let producer = self.ask(init(None)).unwrap().producer;
        self.ask(enlist(producer, 0, true)).unwrap();
        producer
    }

    /// Advances the clock by `time`, fires the coordinator's due timers, and delivers overdue transaction markers.
    fn pass(&mut self, time: Duration) {
        self.now += time;
        loop {
            while self.service.next_tick().is_some_and(|due| due <= self.now) {
                let step = self.service.tick(self.moment());
                self.store(step.changes);
            }
            match self.send(TransactionCoordinatorRequest::Poll) {
                TransactionCoordinatorResponse::Polled(due, _) if due.is_empty() => return,
                TransactionCoordinatorResponse::Polled(due, _) => {
                    due.into_iter().for_each(|one| self.deliver(one))
                }
                other => panic!("{other:?}"),
            }
        }
    }

    fn fail_over(&mut self) {
        self.seed = Chance::new(self.seed).next_u64();
        self.service = TransactionCoordinatorState::new(self.seed, Arc::default());
        self.log.iter().for_each(|(key, value)| self.service.apply(key, Some(value)));
        self.service.become_leader(self.moment());
    }

    /// Continues from a survivor's log, as a recovered partition does.
    fn recover(&mut self, survivor: BTreeMap<Bytes, Bytes>) {
        let mut corrections = RecoveryCorrections::new(SERVICE, Term(1).after_restore());
        for (key, value) in &survivor {
            corrections.scan(key, Some(value));
        }
        self.log = survivor;
        for KeyValueUpdate { key, value } in corrections.into_updates() {
            self.log.remove(&key);
            self.log.extend(value.map(|value| (key, value)));
        }
        self.delivered.clear();
        self.fail_over();
    }

    fn entry(&mut self) -> &mut TransactionalIdState {
        self.service.entries.get_mut("a").unwrap()
    }

    /// Returns the epoch, transaction number and outcome of each delivered marker.
    fn markers(&self) -> Vec<(i16, u32, bool)> {
        self.delivered.iter().map(|(one, _)| (one.epoch, one.number, one.is_commit)).collect()
    }
}

fn init(current: Option<ProducerIdAndEpoch>) -> TransactionRequest {
    TransactionRequest::Init { timeout: TIMEOUT, current }
}

fn partition(number: u32) -> TransactionParticipant {
    TransactionParticipant::Partition(TopicId(1), number)
}

fn enlist(producer: ProducerIdAndEpoch, number: u32, adds: bool) -> TransactionRequest {
    TransactionRequest::Enlist(AddTxnParticipantsRequest {
        producer,
        participants: vec![partition(number)],
        adds,
    })
}

fn end(
    producer: ProducerIdAndEpoch,
    is_commit: bool,
    guard: EndTxnFencingMode,
) -> TransactionRequest {
    TransactionRequest::End(EndTransactionRequest { producer, is_commit, guard })
}

#[test]
fn a_transaction_costs_the_coordinator_two_appends_and_its_end_can_be_repeated() {
    let mut world = TransactionHarness::new(1);
    let first = world.begin();
    let next = world.ask(end(first, true, EndTxnFencingMode::NewEpoch)).unwrap();
    assert_eq!((next.producer.epoch, world.appends), (1, 3), "one is for the producer");
    world.fail_over();
    assert_eq!(world.ask(end(first, true, EndTxnFencingMode::NewEpoch)), Ok(next));
    assert_eq!(
        world.ask(end(first, true, EndTxnFencingMode::Number(0))),
        Ok(next),
        "as Flink resumes"
    );
    assert_eq!(world.ask(end(first, false, EndTxnFencingMode::NewEpoch)), Err(NotOpen));
    assert_eq!(world.markers(), [(1, 1, true); 2], "the new coordinator delivers them again");
    assert_eq!(world.ask(enlist(next.producer, 0, true)).unwrap().transaction_number, 2);
    assert_eq!(world.ask(end(first, true, EndTxnFencingMode::NewEpoch)), Err(Fenced), "it is late");
}

#[test]
fn a_time_counts_only_if_the_coordinator_knows_that_the_transaction_was_open_then() {
    let mut world = TransactionHarness::new(1);
    let second = Duration::from_secs(1);
    world.pass(second);
    let producer = world.begin();
    let end_at = |time| end(producer, true, EndTxnFencingMode::NumberOrTime(0, time));
    assert_eq!(world.ask(end_at(second)), Err(Unconfirmed(1)));
    world.pass(2 * second);
    world.ask(enlist(producer, 1, true)).unwrap();
    world.ask(end_at(2 * second)).unwrap();
    world.ask(enlist(producer, 0, true)).unwrap();
    world.fail_over();
    assert_eq!(world.ask(end_at(2 * second)), Err(Unconfirmed(2)));
    world.pass(2 * second);
    world.ask(end_at(4 * second)).unwrap();
}

#[test]
fn an_older_client_ends_only_the_transaction_that_its_connection_was_used_in() {
    let mut world = TransactionHarness::new(1);
    let producer = world.begin();
    assert_eq!(world.ask(enlist(producer, 1, false)), Err(NotOpen), "it was not added");
    assert_eq!(
        world.ask(end(producer, false, EndTxnFencingMode::Number(1))).unwrap().producer,
        producer
    );
    assert_eq!(world.ask(enlist(producer, 0, false)), Err(NotOpen), "a late batch");
    for guard in [EndTxnFencingMode::Number(1), EndTxnFencingMode::NewEpoch] {
        assert_eq!(world.ask(end(producer, true, guard)), Err(NotOpen), "it is aborted");
    }
    world.ask(enlist(producer, 0, true)).unwrap();
    assert_eq!(world.ask(end(producer, false, EndTxnFencingMode::Number(1))), Err(Unconfirmed(2)));
    world.ask(end(producer, true, EndTxnFencingMode::Number(2))).unwrap();
    assert_eq!(world.markers(), [(0, 1, false), (0, 2, true)]);
}

#[test]
fn a_new_producer_aborts_and_fences_and_a_retry_is_recognised() {
    let mut world = TransactionHarness::new(1);
    let old = world.begin();
    let new = world.ask(init(None)).unwrap().producer;
    assert_eq!(
        (world.markers(), world.entry().phase),
        (vec![(1, 1, false)], TransactionPhase::Empty)
    );
    for request in
        [enlist(old, 0, true), end(old, true, EndTxnFencingMode::Number(1)), init(Some(old))]
    {
        assert_eq!(world.ask(request), Err(Fenced));
    }
    let raised = world.ask(init(Some(new))).unwrap();
    assert_eq!((raised.producer.epoch, world.ask(init(Some(new)))), (2, Ok(raised)));
    assert_eq!(
        world.ask(enlist(ProducerIdAndEpoch { id: 7, epoch: 2 }, 0, true)),
        Err(UnknownProducer)
    );
}

#[test]
fn a_timeout_counts_from_the_first_participant_across_a_failover() {
    let mut world = TransactionHarness::new(1);
    let producer = world.begin();
    world.pass(TIMEOUT / 2);
    world.ask(enlist(producer, 1, true)).unwrap();
    world.fail_over();
    world.pass(TIMEOUT / 2 - Duration::from_millis(1));
    assert_eq!(world.markers(), []);
    world.pass(Duration::from_millis(1));
    assert_eq!((world.markers(), world.delivered[0].1.len()), (vec![(1, 1, false)], 2));
    assert_eq!(world.ask(end(producer, true, EndTxnFencingMode::NewEpoch)), Err(Fenced));
    assert_eq!(world.ask(end(producer, false, EndTxnFencingMode::Number(1))), Err(Fenced));
    assert_eq!(world.ask(init(Some(producer))).unwrap().producer.epoch, 1, "it recovers");
}

#[test]
fn used_up_epochs_and_numbers_give_a_new_producer_id() {
    for (epoch, number) in [(i16::MAX - 1, 5), (3, 1 << 30)] {
        let mut world = TransactionHarness::new(1);
        let old = ProducerIdAndEpoch { epoch, ..world.begin() };
        let entry = world.entry();
        entry.producer = old;
        entry.marker_producer = old;
        entry.number = number;
        let new = world.ask(end(old, true, EndTxnFencingMode::NewEpoch)).unwrap().producer;
        assert_eq!(world.markers(), [(epoch + 1, number, true)]);
        assert!(world.delivered[0].0.producer_id == old.id && new.id != old.id && new.epoch == 0);
        assert_eq!(world.ask(end(old, true, EndTxnFencingMode::NewEpoch)).unwrap().producer, new);
        assert_eq!(world.ask(enlist(new, 0, true)).unwrap().transaction_number, 1);
    }
}

#[test]
fn an_id_belongs_to_its_first_subject_unless_a_rule_gives_it_to_another() {
    let mut world = TransactionHarness::new(1);
    let by = |name: &str| TransactionClientIdentity {
        subject: name.into(),
        ..TransactionClientIdentity::default()
    };
    let producer = world.ask_as("a", init(None), &by("alice")).unwrap().producer;
    for request in
        [init(None), enlist(producer, 0, true), end(producer, false, EndTxnFencingMode::NewEpoch)]
    {
        assert_eq!(world.ask_as("a", request, &by("bob")), Err(TransactionError::NotOwner));
    }
    world
        .ask_as("a", init(None), &TransactionClientIdentity { is_granted: true, ..by("bob") })
        .unwrap();
}

#[test]
fn what_is_beyond_a_limit_is_refused_and_stores_nothing() {
    let mut world = TransactionHarness::new(1);
    let long = TransactionRequest::Init { timeout: 2 * TIMEOUT_MAX, current: None };
    assert_eq!(world.ask(long), Err(TransactionError::InvalidTimeout));
    let id = "x".repeat(ID_BYTES_MAX + 1);
    assert!(world.ask_as(&id, init(None), &TransactionClientIdentity::default()).is_err());
    assert!(world.log.is_empty() && world.service.entries.is_empty());
    let producer = world.begin();
    let many = (0..=PARTITIONS_MAX as u32).map(partition).collect();
    for participants in [many, vec![TransactionParticipant::Group(String::new())]] {
        let request = TransactionRequest::Enlist(AddTxnParticipantsRequest {
            producer,
            participants,
            adds: true,
        });
        assert!(world.ask(request).is_err());
    }
    assert_eq!((world.appends, world.entry().participants.len()), (2, 1));
}

#[test]
fn idle_ids_expire_in_steps_and_leave_nothing() {
    let mut world = TransactionHarness::new(1);
    for number in 0..2 * TICK_CHANGES_MAX + 1 {
        world
            .ask_as(&number.to_string(), init(None), &TransactionClientIdentity::default())
            .unwrap();
    }
    world.pass(IDLE_MAX / 2);
    let producer = world.begin();
    world.pass(IDLE_MAX / 2);
    assert_eq!((world.log.len(), world.service.entries.len()), (1, 1));
    world.pass(SAVED_AFTER);
    world.pass(IDLE_MAX);
    assert!(world.log.is_empty() && world.service.next_tick().is_none());
    assert_eq!(world.ask(enlist(producer, 0, true)), Err(UnknownProducer));
}

#[test]
fn a_damaged_record_is_read_consistently_and_a_newer_one_is_kept() {
    let mut world = TransactionHarness::new(1);
    world.begin();
    world.entry().participants.insert(TransactionParticipant::Group("billing".into()));
    let key = stored::key("a");
    let value = stored::encode_entry(world.entry());
    assert_eq!(
        stored::read(&value),
        Some(TransactionalIdState {
            timer_due: None,
            open_since: Duration::MAX,
            ..world.entry().clone()
        })
    );
    let mut rng = Chance::new(5);
    for _ in 0..5_000 {
        let mut damaged = value[..=rng.below(value.len() as u64) as usize].to_vec();
        let at = rng.below(damaged.len() as u64) as usize;
        damaged[at] = rng.next_u64() as u8;
        let again = reencode(&damaged);
        assert_eq!(again.as_deref().and_then(stored::read), stored::read(&damaged));
    }
    world.log.insert(key.clone(), Bytes::from_static(&[2]));
    world.fail_over();
    assert_eq!(world.ask(init(None)), Err(TransactionError::Newer));
    assert_eq!(world.service.encoded(&key, &Bytes::new()).as_deref(), Some(&[2][..]));
}

/// A producer id and a transaction number.
type Transaction = (i64, u32);

/// The requests that clients have made, and the responses that they have seen.
#[derive(Default)]
struct ClientRequestHistory {
    enlisted: BTreeMap<Transaction, BTreeSet<TransactionParticipant>>,
    /// For each transaction, the outcome that its client requested, and whether that request succeeded.
    ends: BTreeMap<Transaction, (bool, bool)>,
    /// The commit and abort requests sent so far. The test may replay any of them at any time.
    sent: Vec<TransactionRequest>,
}

/// A simulated producer that retries each request until it gets a response. All clients share one transactional id.
#[derive(Default, Clone, Copy)]
struct SimulatedTransactionalProducer {
    producer: Option<ProducerIdAndEpoch>,
    open: Option<u32>,
    ends_with: Option<bool>,
}

/// Sends a request, and randomly makes the coordinator fail before it stores the change or before it responds. Returns
/// `None` if the client gets no response.
fn ask_unreliably(
    world: &mut TransactionHarness,
    rng: &mut Chance,
    asked: TransactionRequest,
) -> Option<TransactionTestResult> {
    let request = TransactionCoordinatorRequest::Id(
        "a".into(),
        asked.clone(),
        TransactionClientIdentity::default(),
    );
    match rng.below(12) {
        0 => drop(world.service.handle(PendingRequestId(1), request, world.moment())),
        1 => drop(world.send(request)),
        // Lose the response without a failover. The node's background task must then deliver the transaction markers.
        2 => {
            world.send(request);
            return None;
        }
        _ => return Some(world.ask(asked)),
    }
    world.fail_over();
    None
}

impl SimulatedTransactionalProducer {
    fn step(
        &mut self,
        raises: bool,
        world: &mut TransactionHarness,
        rng: &mut Chance,
        seen: &mut ClientRequestHistory,
    ) {
        let Some(producer) = self.producer else {
            // Initializing a producer fences the other client, so do it rarely enough for that client to make progress.
            let response = (rng.below(8) == 0).then(|| ask_unreliably(world, rng, init(None)));
            self.producer = response.flatten().map(|granted| granted.unwrap().producer);
            return;
        };
        if self.open.is_some() && rng.coin() {
            self.ends_with = self.ends_with.or(Some(rng.coin()));
        }
        let Some((number, is_commit)) = self.open.zip(self.ends_with) else {
            let at = rng.below(4) as u32;
            match ask_unreliably(world, rng, enlist(producer, at, true)) {
                Some(Ok(TxnCoordinatorResponse { transaction_number: number, .. })) => {
                    assert_eq!(*self.open.get_or_insert(number), number, "it is torn");
                    seen.enlisted.entry((producer.id, number)).or_default().insert(partition(at));
                }
                Some(Err(Fenced)) => *self = Self::default(),
                Some(Err(error)) => panic!("{error:?}"),
                None => {}
            }
            return;
        };
        let guard =
            if raises { EndTxnFencingMode::NewEpoch } else { EndTxnFencingMode::Number(number) };
        let request = end(producer, is_commit, guard);
        seen.sent.push(request.clone());
        let response = ask_unreliably(world, rng, request);
        seen.ends.insert((producer.id, number), (is_commit, matches!(response, Some(Ok(_)))));
        if let Some(response) = response {
            *self = Self { producer: response.ok().map(|next| next.producer), ..Self::default() };
        }
    }
}

#[test]
fn under_failovers_and_late_requests_each_transaction_ends_once_and_as_its_client_said() {
    let mut committed = 0;
    for seed in 0..100 {
        let mut world = TransactionHarness::new(seed);
        let mut rng = Chance::new(seed);
        let mut seen = ClientRequestHistory::default();
        let mut clients = [SimulatedTransactionalProducer::default(); 2];
        for _ in 0..300 {
            match rng.below(20) {
                0 => world.pass(Duration::from_secs(rng.below(45))),
                1..4 if !seen.sent.is_empty() => {
                    let late = seen.sent[seen.sent.len().saturating_sub(1 + rng.below(4) as usize)]
                        .clone();
                    ask_unreliably(&mut world, &mut rng, late);
                }
                turn => {
                    let which = turn as usize % 2;
                    clients[which].step(which == 0, &mut world, &mut rng, &mut seen);
                }
            }
        }
        world.pass(TIMEOUT);
        assert!(world.service.unfinished.is_empty(), "seed {seed}");
        let mut outcomes = BTreeMap::new();
        for (Marker { producer_id, number, is_commit, .. }, participants) in &world.delivered {
            let transaction = (*producer_id, *number);
            assert_eq!(outcomes.entry(transaction).or_insert(*is_commit), is_commit, "seed {seed}");
            let mut enlisted = seen.enlisted.get(&transaction).into_iter().flatten();
            assert!(enlisted.all(|one| participants.contains(one)), "seed {seed}");
            let is_wanted = seen.ends.get(&transaction).is_some_and(|(commits, _)| *commits);
            assert!(!is_commit || is_wanted, "seed {seed}: {transaction:?} was not to commit");
        }
        assert!(seen.enlisted.keys().all(|one| outcomes.contains_key(one)), "seed {seed}");
        for (transaction, (is_commit, _)) in seen.ends.iter().filter(|(_, (_, is_ok))| *is_ok) {
            assert_eq!(outcomes[transaction], *is_commit, "seed {seed}");
            committed += usize::from(*is_commit);
        }
    }
    assert!(committed > 500, "only {committed} commits were answered");
}

#[test]
fn after_a_long_outage_producers_have_time_to_return() {
    let mut world = TransactionHarness::new(1);
    world.ask(init(None)).unwrap();
    world.now += 2 * IDLE_MAX;
    world.fail_over();
    world.pass(EXPIRY_INTERVAL / 2);
    assert_eq!(world.log.len(), 1);
    world.pass(EXPIRY_INTERVAL / 2);
    assert!(world.log.is_empty());
}

#[test]
fn without_memory_unused_ids_expire_after_a_day() {
    let mut world = TransactionHarness::new(1);
    world.ask(init(None)).unwrap();
    world.now += 2 * CROWDED_IDLE_MAX;
    world.pass(EXPIRY_INTERVAL);
    assert_eq!(world.log.len(), 1);
    world.service.set_room(RoomToGrow::OnlyReserve(Default::default()));
    world.pass(EXPIRY_INTERVAL);
    assert!(world.log.is_empty());
}

#[test]
fn without_memory_old_ids_give_way_to_new_ones_except_just_after_an_election() {
    let mut world = TransactionHarness::new(1);
    let admits = |world: &mut TransactionHarness, id: &str| {
        world.ask_as(id, init(None), &TransactionClientIdentity::default()).is_ok()
    };
    assert!(admits(&mut world, "a") && admits(&mut world, "b"));
    world.now += CROWDED_IDLE_MAX;
    assert!(admits(&mut world, "c"));
    world.fail_over();
    world.service.set_room(RoomToGrow::OnlyReserve(Default::default()));
    assert!(!admits(&mut world, "d"), "the old ids' producers have time to return");

    // No timer fires here.
    world.now += EXPIRY_INTERVAL;
    assert_eq!(["d", "e", "f"].map(|id| admits(&mut world, id)), [true, true, false]);
    assert_eq!(Vec::from_iter(world.log.into_keys()), ["c", "d", "e"].map(stored::key));
}

#[test]
fn without_memory_rejected_ids_do_not_each_cause_a_scan() {
    let mut world = TransactionHarness::new(1);
    let by = TransactionClientIdentity::default();
    world.ask(init(None)).unwrap();
    world.service.set_room(RoomToGrow::OnlyReserve(Default::default()));
    world.now += CROWDED_IDLE_MAX - EARLY_EXPIRY_INTERVAL / 2;
    for _ in 0..2 {
        assert_eq!(world.ask_as("b", init(None), &by), Err(TransactionError::TooManyIds));
        world.now += EARLY_EXPIRY_INTERVAL / 2;
    }
    world.ask_as("b", init(None), &by).unwrap();
}

#[test]
fn without_memory_only_known_ids_are_initialized() {
    let mut world = TransactionHarness::new(1);
    world.ask(init(None)).unwrap();
    world.service.set_room(RoomToGrow::Exhausted(Default::default()));
    world.ask(init(None)).unwrap();
    let new = world.ask_as("b", init(None), &TransactionClientIdentity::default());
    assert!(matches!(new, Err(TransactionError::TooManyIds)));
}

#[test]
fn a_recovered_coordinator_forgets_an_open_transaction_and_its_producer_id() {
    let mut world = TransactionHarness::new(1);
    let producer = world.begin();
    world.recover(world.log.clone());
    assert_eq!(world.ask(end(producer, true, EndTxnFencingMode::Off)), Err(UnknownProducer));
    assert_ne!(world.ask(init(Some(producer))).unwrap().producer.id, producer.id);
}

#[test]
fn a_recovered_coordinator_delivers_a_decided_commit_and_retires_its_producer_id() {
    for guard in [EndTxnFencingMode::Off, EndTxnFencingMode::NewEpoch] {
        let mut world = TransactionHarness::new(1);
        let first = world.begin();
        let second = world.ask(end(first, true, guard)).unwrap().producer;
        let survivor = world.log.clone();
        world.ask(enlist(second, 0, true)).unwrap();
        world.recover(survivor);
        world.pass(Duration::ZERO);
        assert_eq!(world.markers(), [(second.epoch, 1, true)]);
        assert_eq!(world.ask(end(second, true, guard)), Err(Fenced), "its transaction was lost");
        assert_eq!(world.ask(enlist(second, 0, true)), Err(Fenced));
        assert_ne!(world.begin().id, first.id);
    }
}
