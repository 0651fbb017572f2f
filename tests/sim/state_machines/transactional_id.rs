//! Plays the producers of one transactional id, under both transaction protocols and with old epochs and late requests.
//! A model predicts which requests the coordinator accepts, when a transaction times out, and which markers are due.

use super::{Driver, ModelRun, expect, expect_equal, pick_recent};
use crate::plan::pick;
use duramen::testing::Chance;
use duramen_api::transactions::TransactionPhase::{
    Aborted, Aborting, Committed, Committing, Empty, Open,
};
use duramen_api::transactions::{
    AddTxnParticipantsRequest, EndTransactionRequest, EndTxnFencingMode, ProducerIdAndEpoch,
    TransactionClientIdentity, TransactionParticipant, TransactionPhase, TransactionRequest,
    TxnCoordinatorResponse,
};
use duramen_model::TopicId;
use duramen_model::batch::Marker;
use duramen_services::transactions::{
    PendingTransactionMarker, TransactionCoordinatorRequest as Request,
    TransactionCoordinatorResponse as Response, TransactionCoordinatorState,
};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const ID: &str = "id";
const SUBJECTS: [&str; 2] = ["ada", "bob"];
/// After this time, the markers of a decided transaction are overdue.
const TIME_STEP: Duration = Duration::from_secs(1);
const TIMEOUTS: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(3)];
const FOLLOWS_MODEL: &str = "a transactional id is in the state of its model";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Effect {
    Refused,
    WaitsForMarkers,
    AlreadyDone,
    Applied,
}

#[derive(Debug)]
struct Model {
    owner: &'static str,
    producer: ProducerIdAndEpoch,
    /// The epoch of a producer that may have missed the response with its new one.
    previous: Option<ProducerIdAndEpoch>,
    timeout: Duration,
    phase: TransactionPhase,
    participants: BTreeSet<TransactionParticipant>,
    /// The marker of the open or last transaction.
    marker: Marker,
    phase_after_markers: TransactionPhase,
    deadline: Duration,
    /// When the current coordinator learned that the transaction is open.
    open_since: Duration,
}

impl Model {
    fn predict(&self, request: &TransactionRequest) -> Effect {
        let unless_ending =
            if self.phase.is_ending() { Effect::WaitsForMarkers } else { Effect::Applied };
        match request {
            TransactionRequest::Init { current, .. } => match *current {
                Some(current) if Some(current) == self.previous => Effect::AlreadyDone,
                Some(current) if current != self.producer => Effect::Refused,
                _ => unless_ending,
            },
            TransactionRequest::Enlist(enlist) => match self.phase {
                _ if enlist.producer != self.producer => Effect::Refused,
                Open if enlist.participants.iter().all(|it| self.participants.contains(it)) => {
                    Effect::AlreadyDone
                }
                _ if enlist.adds => unless_ending,
                _ => Effect::Refused,
            },
            TransactionRequest::End(end) => self.predict_end(*end),
            TransactionRequest::Abort(number) => match self.phase {
                _ if number.is_some_and(|number| number != self.marker.number) => Effect::Refused,
                Open => Effect::Applied,
                Aborting => Effect::AlreadyDone,
                _ => Effect::Refused,
            },
        }
    }

    fn predict_end(&self, end: EndTransactionRequest) -> Effect {
        let raises_epoch = end.guard == EndTxnFencingMode::NewEpoch;
        let same_outcome =
            if end.is_commit { [Committing, Committed] } else { [Aborting, Aborted] };
        let as_retry =
            if same_outcome.contains(&self.phase) { Effect::AlreadyDone } else { Effect::Refused };
        let may_be_late = match end.guard {
            EndTxnFencingMode::Number(number) => number != self.marker.number,
            EndTxnFencingMode::NumberOrTime(number, at) => {
                number != self.marker.number && at <= self.open_since
            }
            EndTxnFencingMode::NewEpoch | EndTxnFencingMode::Off => false,
        };
        match self.phase {
            _ if Some(end.producer) == self.previous && (end.is_commit || raises_epoch) => as_retry,
            _ if end.producer != self.producer => Effect::Refused,
            Open if may_be_late => Effect::Refused,
            Open => Effect::Applied,
            _ if !raises_epoch => as_retry,
            Committing | Aborting => Effect::WaitsForMarkers,
            Aborted if end.is_commit && self.previous.is_none() => Effect::Refused,
            Empty | Committed | Aborted => Effect::Applied,
        }
    }

    fn apply(
        &mut self,
        request: TransactionRequest,
        granted: TxnCoordinatorResponse,
        now: Duration,
    ) {
        match request {
            TransactionRequest::Init { timeout, current } => {
                self.raise_epoch(granted.producer);
                self.decide(Empty);
                self.previous = current;
                self.timeout = timeout;
            }
            TransactionRequest::Enlist(enlist) => {
                if self.phase != Open {
                    self.open(granted.transaction_number, now);
                }
                self.participants.extend(enlist.participants);
            }
            TransactionRequest::End(end) => {
                if end.guard == EndTxnFencingMode::NewEpoch {
                    self.raise_epoch(granted.producer);
                }
                self.decide(if end.is_commit { Committed } else { Aborted });
            }
            TransactionRequest::Abort(_) => {
                self.raise_epoch(granted.producer);
                self.decide(Aborted);
            }
        }
    }

    fn open(&mut self, number: u32, now: Duration) {
        let ProducerIdAndEpoch { id: producer_id, epoch } = self.producer;
        let is_new = producer_id != self.marker.producer_id || number > self.marker.number;
        expect("each transaction has a new number", is_new, &self);
        self.marker = Marker { producer_id, epoch, number, is_commit: false };
        self.phase = Open;
        self.previous = None;
        self.open_since = now;
        self.deadline = now + self.timeout;
    }

    fn raise_epoch(&mut self, new: ProducerIdAndEpoch) {
        let expected = if new.id == self.producer.id { self.producer.epoch + 1 } else { 0 };
        expect_equal("a producer is fenced by a new epoch", new.epoch, expected);
        if self.phase == Open {
            self.marker.epoch += 1;
        }
        self.previous = Some(std::mem::replace(&mut self.producer, new));
    }

    fn decide(&mut self, outcome: TransactionPhase) {
        if self.phase == Open {
            self.marker.is_commit = outcome == Committed;
            self.phase = if self.marker.is_commit { Committing } else { Aborting };
            self.phase_after_markers = outcome;
        } else {
            self.phase = outcome;
        }
    }

    fn check_due_marker(&self, found: Option<PendingTransactionMarker>) {
        let found = found.map(|due| (due.marker, BTreeSet::from_iter(due.participants)));
        let expected = self.phase.is_ending().then(|| (self.marker, self.participants.clone()));
        expect_equal("each participant gets the marker of the decision", found, expected);
    }
}

pub struct TransactionalIdRun {
    driver: Driver<TransactionCoordinatorState>,
    chance: Chance,
    model: Model,
    /// The epochs that were current during the requests so far.
    producers: Vec<ProducerIdAndEpoch>,
    sent: Vec<TransactionRequest>,
    delivered: Vec<Marker>,
}

impl ModelRun for TransactionalIdRun {
    fn new(chance: Chance) -> Self {
        let mut driver = Driver::new(|seed| TransactionCoordinatorState::new(seed, Arc::default()));
        let producer = init(&mut driver, SUBJECTS[0], None).producer;
        let model = Model {
            owner: SUBJECTS[0],
            producer,
            previous: None,
            timeout: TIMEOUTS[0],
            phase: Empty,
            participants: BTreeSet::new(),
            marker: Marker { producer_id: producer.id, epoch: 0, number: 0, is_commit: false },
            phase_after_markers: Empty,
            deadline: Duration::ZERO,
            open_since: Duration::ZERO,
        };
        Self {
            driver,
            chance,
            model,
            producers: Vec::new(),
            sent: Vec::new(),
            delivered: Vec::new(),
        }
    }

    fn step(&mut self) {
        match self.chance.below(20) {
            0..=2 => self.pass(),
            3 => self.fail_over(),
            4..=8 if self.model.phase.is_ending() => {
                self.delivered.push(self.model.marker);
                self.report_stored(self.model.marker);
            }
            9 => {
                if let Some(late) = pick_recent(&mut self.chance, &self.delivered) {
                    self.report_stored(late);
                }
            }
            10 | 11 => {
                if let Some(late) = pick_recent(&mut self.chance, &self.sent) {
                    self.send(late);
                }
            }
            _ => {
                let request = self.draw_request();
                self.sent.push(request.clone());
                self.send(request);
            }
        }
        let response = self.driver.query(Request::List(Default::default()));
        let Response::Listed(found) = response else { panic!("{response:?}") };
        expect_equal(FOLLOWS_MODEL, found[0].phase, self.model.phase);
    }
}

impl TransactionalIdRun {
    fn pass(&mut self) {
        self.driver.pass(TIME_STEP);
        if self.model.phase == Open && self.model.deadline <= self.driver.now {
            let response = self.driver.query(Request::List(Default::default()));
            let is_aborted = matches!(&response, Response::Listed(it) if it[0].phase == Aborting);
            expect("a transaction is aborted at its timeout", is_aborted, response);
            let granted = init(&mut self.driver, self.model.owner, Some(self.model.producer));
            self.model.apply(TransactionRequest::Abort(None), granted, self.driver.now);
        }
        let response = self.driver.query(Request::Poll);
        let Response::Polled(mut due, _) = response else { panic!("{response:?}") };
        self.model.check_due_marker(due.pop());
    }

    fn fail_over(&mut self) {
        self.driver.fail_over();
        self.model.open_since = self.driver.now;
        // The last completion may not have been stored yet.
        if let Some(last) = self.delivered.last().copied() {
            self.report_stored(last);
        }
    }

    fn report_stored(&mut self, marker: Marker) {
        self.driver.call(Request::MarkersStored(ID.into(), marker));
        if self.model.phase.is_ending() && marker == self.model.marker {
            self.model.phase = self.model.phase_after_markers;
            self.model.participants.clear();
        }
    }

    fn draw_request(&mut self) -> TransactionRequest {
        use EndTxnFencingMode::{NewEpoch, Number, NumberOrTime, Off};
        let chance = &mut self.chance;
        let current = self.model.producer;
        self.producers.push(current);
        let recent = pick_recent(chance, &self.producers).unwrap_or(current);
        let producer = pick(chance, &[current, recent]);
        let number = self.model.marker.number.saturating_sub(pick(chance, &[0, 0, 1]));
        match chance.below(12) {
            0 | 1 => TransactionRequest::Init {
                timeout: pick(chance, &TIMEOUTS),
                current: chance.coin().then_some(recent),
            },
            2 => TransactionRequest::Abort(chance.coin().then_some(number)),
            3..=6 => {
                let guards = [
                    NewEpoch,
                    NewEpoch,
                    Number(number),
                    NumberOrTime(number, self.driver.now),
                    Off,
                ];
                let guard = pick(chance, &guards);
                TransactionRequest::End(EndTransactionRequest {
                    producer,
                    is_commit: chance.coin(),
                    guard,
                })
            }
            _ => {
                let mut participants =
                    vec![TransactionParticipant::Partition(TopicId(1), chance.below(3) as u32)];
                if chance.coin() {
                    participants.push(TransactionParticipant::Group("group".into()));
                }
                let adds = chance.below(5) > 0;
                TransactionRequest::Enlist(AddTxnParticipantsRequest {
                    producer,
                    participants,
                    adds,
                })
            }
        }
    }

    /// Mostly sends the request as the id's owner. Another client needs an ACL for the id, and then becomes its owner.
    fn send(&mut self, request: TransactionRequest) {
        let model = &mut self.model;
        let subject =
            if self.chance.below(4) == 0 { pick(&mut self.chance, &SUBJECTS) } else { model.owner };
        let is_granted = self.chance.below(4) == 0;
        let effect = if is_granted || subject == model.owner {
            model.predict(&request)
        } else {
            Effect::Refused
        };
        let by =
            TransactionClientIdentity { subject: subject.into(), is_granted, ..Default::default() };
        match (effect, self.driver.call(Request::Id(ID.into(), request.clone(), by))) {
            (Effect::Refused, Response::Refused(_)) => {}
            (Effect::WaitsForMarkers, Response::RetryAfterMarkers(due)) => {
                model.check_due_marker(Some(due))
            }
            (Effect::AlreadyDone | Effect::Applied, Response::Granted(granted, due)) => {
                if effect == Effect::Applied {
                    model.owner = subject;
                    model.apply(request, granted, self.driver.now);
                }
                expect_equal(FOLLOWS_MODEL, granted.producer, model.producer);
                model.check_due_marker(due);
            }
            (_, response) => crate::story::broken(
                FOLLOWS_MODEL,
                format!("{response:?} instead of {effect:?} in {model:?}"),
            ),
        }
    }
}

fn init(
    driver: &mut Driver<TransactionCoordinatorState>,
    subject: &str,
    current: Option<ProducerIdAndEpoch>,
) -> TxnCoordinatorResponse {
    let request = TransactionRequest::Init { timeout: TIMEOUTS[0], current };
    let by = TransactionClientIdentity { subject: subject.into(), ..Default::default() };
    match driver.call(Request::Id(ID.into(), request, by)) {
        Response::Granted(granted, _) => granted,
        other => panic!("{other:?}"),
    }
}
