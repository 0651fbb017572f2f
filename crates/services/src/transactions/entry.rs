//! The state of one transactional id: its producer, and its open or last transaction. A refused request changes
//! nothing.

use super::{PendingTransactionMarker, stored};
use crate::state_machine::KeyValueUpdate;
use duramen_api::groups::GROUP_ID_BYTES_MAX;
use duramen_api::transactions::{
    AddTxnParticipantsRequest, EndTransactionRequest, EndTxnFencingMode, GROUPS_MAX,
    PARTITIONS_MAX, ProducerIdAndEpoch, TIMEOUT_MAX, TransactionClientIdentity,
    TransactionDescription, TransactionError, TransactionParticipant, TransactionPhase,
};
use duramen_hooks::injected::{InjectedBug, is_injected};
use duramen_hooks::{coverage_point, knob};
use duramen_model::Timestamp;
use duramen_model::batch::Marker;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The highest transaction number that a marker can carry.
const NUMBER_MAX: u32 = i32::MAX as u32;
/// Once the transaction number has reached this value, the next epoch bump also assigns a new producer id. That
/// restarts the numbering at 1, well before `NUMBER_MAX`.
const NUMBER_RENEWED_FROM: u32 = 1 << 30;
/// The length at which a client id is truncated.
const CLIENT_CHARS_MAX: usize = 255;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct TransactionalIdState {
    pub producer: ProducerIdAndEpoch,
    /// The producer id and epoch from before the last epoch bump. They are kept until the client opens a transaction,
    /// because until then the client may not have learned the new epoch.
    pub previous: Option<ProducerIdAndEpoch>,
    /// The producer id and epoch that the markers of the open or last transaction carry.
    pub marker_producer: ProducerIdAndEpoch,
    /// The number of the open or last transaction, counted for each producer id.
    pub number: u32,
    pub phase: TransactionPhase,
    /// Whether the transaction is being aborted because a new producer has taken over the transactional id. If so, the
    /// phase after the abort is [`TransactionPhase::Empty`].
    pub is_replaced: bool,
    pub timeout: Duration,
    pub began: Timestamp,
    /// The time at which this state was last written to the log.
    pub updated_at: Timestamp,
    pub participants: BTreeSet<TransactionParticipant>,
    pub owner: String,
    pub client: String,
    pub host: String,
    /// The monotonic time at which this transactional id's timer is due. It is not stored in the log.
    pub timer_due: Option<Duration>,
    /// The monotonic time since which this coordinator has known that the transaction is open. It is not persisted.
    pub open_since: Duration,
}

/// The effect of a request on the state of its transactional id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TransactionTransitionOutcome {
    Changed,
    /// The request had already been applied.
    Repeated,
    /// Nothing changed, because the last transaction's markers must be delivered first.
    Blocked,
}

type TransactionEffectResult = Result<TransactionTransitionOutcome, TransactionError>;

pub(super) fn check_timeout(timeout: Duration) -> Result<(), TransactionError> {
    let is_valid = !timeout.is_zero() && timeout <= TIMEOUT_MAX;
    if is_valid { Ok(()) } else { Err(TransactionError::InvalidTimeout) }
}

impl TransactionalIdState {
    pub fn new(producer_id: i64) -> Self {
        let producer = ProducerIdAndEpoch { id: producer_id, epoch: 0 };
        Self {
            producer,
            previous: None,
            marker_producer: producer,
            number: 0,
            phase: TransactionPhase::Empty,
            is_replaced: false,
            timeout: Duration::ZERO,
            began: Timestamp(0),
            updated_at: Timestamp(0),
            participants: BTreeSet::new(),
            owner: String::new(),
            client: String::new(),
            host: String::new(),
            timer_due: None,
            open_since: Duration::MAX,
        }
    }

    pub fn check_owner(&self, by: &TransactionClientIdentity) -> Result<(), TransactionError> {
        let is_free = by.is_granted || by.subject.is_empty() || self.owner.is_empty();
        if is_free || self.owner == by.subject { Ok(()) } else { Err(TransactionError::NotOwner) }
    }

    /// Initializes a producer. Here and in the other methods, `fresh_producer_id` is the producer id to use if the current one has
    /// run out of epochs.
    pub fn init(
        &mut self,
        timeout: Duration,
        current: Option<ProducerIdAndEpoch>,
        is_new: bool,
        by: &TransactionClientIdentity,
        fresh_producer_id: i64,
    ) -> TransactionEffectResult {
        match current {
            _ if is_new => {}
            // The client still has the previous epoch, and the new one is unused. Either this is a retry, or the
            // producer is recovering from a timeout.
            Some(_) if current == self.previous => {
                return Ok(TransactionTransitionOutcome::Repeated);
            }
            Some(current) if current != self.producer => return Err(TransactionError::Fenced),
            _ if self.phase.is_ending() => return Ok(TransactionTransitionOutcome::Blocked),
            _ => self.bump_epoch(fresh_producer_id),
        }
        self.is_replaced = self.phase == TransactionPhase::Open;
        coverage_point!("transactions.aborted-by-new-producer", self.is_replaced);
        self.phase =
            if self.is_replaced { TransactionPhase::Aborting } else { TransactionPhase::Empty };
        self.previous = current;
        self.timeout = timeout;
        self.client = by.client.chars().take(CLIENT_CHARS_MAX).collect();
        self.host.clone_from(&by.host);
        Ok(TransactionTransitionOutcome::Changed)
    }

    pub fn enlist(
        &mut self,
        enlist: AddTxnParticipantsRequest,
        now: Timestamp,
    ) -> TransactionEffectResult {
        let AddTxnParticipantsRequest { producer, participants, adds } = enlist;
        self.check_producer(producer)?;
        let is_open = self.phase == TransactionPhase::Open;
        if is_open && participants.iter().all(|one| self.participants.contains(one)) {
            return Ok(TransactionTransitionOutcome::Repeated);
        }
        if !adds {
            return Err(TransactionError::NotOpen);
        }
        if self.phase.is_ending() {
            return Ok(TransactionTransitionOutcome::Blocked);
        }
        let mut all = self.participants.clone();
        all.extend(participants);
        check_participants(&all)?;
        if !is_open {
            let last = if self.marker_producer.id == producer.id { self.number } else { 0 };
            if last >= NUMBER_MAX {
                // Clients respond to this error by requesting a new epoch.
                return Err(TransactionError::UnknownProducer);
            }
            self.number = last + 1;
            self.marker_producer = producer;
            self.previous = None;
            self.phase = TransactionPhase::Open;
            self.began = now;
        }
        self.participants = all;
        Ok(TransactionTransitionOutcome::Changed)
    }

    pub fn end(
        &mut self,
        end: EndTransactionRequest,
        fresh_producer_id: i64,
    ) -> TransactionEffectResult {
        let EndTransactionRequest { producer, is_commit, guard } = end;
        let outcome = match self.phase {
            TransactionPhase::Committing | TransactionPhase::Committed => Some(true),
            TransactionPhase::Aborting | TransactionPhase::Aborted => Some(false),
            TransactionPhase::Empty | TransactionPhase::Open => None,
        };
        if Some(producer) == self.previous {
            // A repeated commit may succeed. A repeated abort may succeed only if its response carries the new epoch,
            // because the client would otherwise not learn that its epoch was fenced.
            let may_repeat = is_commit || guard == EndTxnFencingMode::NewEpoch;
            return match outcome {
                Some(true) if !is_commit => Err(TransactionError::NotOpen),
                Some(outcome) if outcome == is_commit && may_repeat => {
                    Ok(TransactionTransitionOutcome::Repeated)
                }
                _ => Err(TransactionError::Fenced),
            };
        }
        self.check_producer(producer)?;
        let keeps_epoch = guard != EndTxnFencingMode::NewEpoch;
        match self.phase {
            TransactionPhase::Open
                if self.may_be_late(guard) && !is_injected(InjectedBug::AcceptLateEnds) =>
            {
                return Err(TransactionError::Unconfirmed(self.number));
            }
            TransactionPhase::Open => {}
            _ if keeps_epoch && outcome == Some(is_commit) => {
                return Ok(TransactionTransitionOutcome::Repeated);
            }
            _ if keeps_epoch => return Err(TransactionError::NotOpen),
            TransactionPhase::Committing | TransactionPhase::Aborting => {
                return Ok(TransactionTransitionOutcome::Blocked);
            }
            // Reject the commit, because this epoch's transaction was aborted. Treating the request as the commit of an
            // empty transaction would report a false success.
            TransactionPhase::Aborted if is_commit && self.previous.is_none() => {
                return Err(TransactionError::NotOpen);
            }
            _ => {}
        }
        if !keeps_epoch {
            self.bump_epoch(fresh_producer_id);
        }
        self.phase = match (self.phase == TransactionPhase::Open, is_commit) {
            (true, true) => TransactionPhase::Committing,
            (true, false) => TransactionPhase::Aborting,
            (false, true) => TransactionPhase::Committed,
            (false, false) => TransactionPhase::Aborted,
        };
        Ok(TransactionTransitionOutcome::Changed)
    }

    /// Returns whether a commit or abort request may be a delayed one that was meant for an earlier transaction.
    fn may_be_late(&self, guard: EndTxnFencingMode) -> bool {
        match guard {
            EndTxnFencingMode::NewEpoch | EndTxnFencingMode::Off => false,
            EndTxnFencingMode::Number(number) => number != self.number,
            EndTxnFencingMode::NumberOrTime(number, at) => {
                number != self.number && at <= self.open_since
            }
        }
    }

    /// Aborts the transaction without a request from its producer. If the producer later tries to continue the
    /// transaction, it is fenced.
    pub fn abort(
        &mut self,
        number: Option<u32>,
        fresh_producer_id: i64,
    ) -> TransactionEffectResult {
        match self.phase {
            _ if number.is_some_and(|number| number != self.number) => {
                Err(TransactionError::NotOpen)
            }
            TransactionPhase::Open => {
                self.bump_epoch(fresh_producer_id);
                self.phase = TransactionPhase::Aborting;
                Ok(TransactionTransitionOutcome::Changed)
            }
            TransactionPhase::Aborting => Ok(TransactionTransitionOutcome::Repeated),
            _ => Err(TransactionError::NotOpen),
        }
    }

    /// Records that all participants have stored this marker. Returns whether that completes the transaction.
    pub fn finish(&mut self, marker: Marker) -> bool {
        let is_its = self.marker() == Some(marker);
        if is_its {
            self.phase = if marker.is_commit {
                TransactionPhase::Committed
            } else if self.is_replaced {
                TransactionPhase::Empty
            } else {
                TransactionPhase::Aborted
            };
            self.is_replaced = false;
            self.participants.clear();
        }
        is_its
    }

    fn check_producer(&self, producer: ProducerIdAndEpoch) -> Result<(), TransactionError> {
        let known = [Some(self.producer), self.previous, Some(self.marker_producer)];
        if !known.iter().flatten().any(|known| known.id == producer.id) {
            return Err(TransactionError::UnknownProducer);
        }
        if producer == self.producer || is_injected(InjectedBug::IgnoreEpochs) {
            Ok(())
        } else {
            Err(TransactionError::Fenced)
        }
    }

    /// Increments the producer epoch. If a transaction is open, its markers will carry the new epoch. The highest
    /// possible epoch is reserved for such markers, so a producer that reaches it gets the id `fresh_producer_id` instead.
    fn bump_epoch(&mut self, fresh_producer_id: i64) {
        let raised =
            ProducerIdAndEpoch { epoch: self.producer.epoch.saturating_add(1), ..self.producer };
        if self.phase == TransactionPhase::Open {
            self.marker_producer = raised;
        }
        let renewed_from = knob!("transactions.number-renewed-from", NUMBER_RENEWED_FROM, [3, 10]);
        let has_high_number = self.marker_producer.id == raised.id && self.number >= renewed_from;
        let is_used_up = raised.epoch == i16::MAX || has_high_number;
        coverage_point!("transactions.producer-id-renewed", is_used_up);
        self.previous = Some(self.producer);
        self.producer = if is_used_up {
            ProducerIdAndEpoch { id: fresh_producer_id, epoch: 0 }
        } else {
            raised
        };
    }

    fn marker(&self) -> Option<Marker> {
        let ProducerIdAndEpoch { id: producer_id, epoch } = self.marker_producer;
        let number = self.number;
        let is_commit = self.phase == TransactionPhase::Committing;
        self.phase.is_ending().then_some(Marker { producer_id, epoch, number, is_commit })
    }

    /// Returns the markers that must be delivered, if the transaction is ending.
    pub fn delivery(&self, id: &Arc<str>) -> Option<PendingTransactionMarker> {
        let marker = self.marker()?;
        let participants = self.participants.iter().cloned().collect();
        Some(PendingTransactionMarker { id: Arc::clone(id), marker, participants })
    }

    /// Updates the modification time, and returns the key-value update that persists this transactional id's state.
    pub fn change(&mut self, id: &str, now: Timestamp) -> KeyValueUpdate {
        self.updated_at = now;
        KeyValueUpdate { key: stored::key(id), value: Some(stored::encode_entry(self)) }
    }

    /// Returns the time since the transaction began. This uses the wall clock, because the transaction may have begun
    /// on another coordinator, and monotonic times cannot be compared between nodes.
    pub fn age(&self, now: Timestamp) -> Duration {
        Duration::from_millis(u64::try_from(now.0.saturating_sub(self.began.0)).unwrap_or(0))
    }

    pub fn to_description(&self, id: &str, now: Timestamp) -> TransactionDescription {
        TransactionDescription {
            id: id.into(),
            phase: self.phase,
            producer: if self.phase.is_ending() { self.marker_producer } else { self.producer },
            transaction_number: self.number,
            timeout: self.timeout,
            began: TransactionPhase::UNFINISHED
                .contains(&self.phase)
                .then(|| (self.began, self.age(now))),
            participants: self.participants.iter().cloned().collect(),
            owner: self.owner.clone(),
            client: self.client.clone(),
            host: self.host.clone(),
        }
    }
}

fn check_participants(all: &BTreeSet<TransactionParticipant>) -> Result<(), TransactionError> {
    let mut groups = 0;
    for participant in all {
        if let TransactionParticipant::Group(group) = participant {
            if group.is_empty() || group.len() > GROUP_ID_BYTES_MAX {
                return Err(TransactionError::InvalidGroup);
            }
            groups += 1;
        }
    }
    let fits = groups <= GROUPS_MAX && all.len() - groups <= PARTITIONS_MAX;
    if fits { Ok(()) } else { Err(TransactionError::TooLarge) }
}
