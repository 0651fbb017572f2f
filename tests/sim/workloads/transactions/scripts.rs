//! What goes wrong for one worker now and then: a request that arrives late, or a processor that is replaced.

use super::history::OUTPUTS;
use super::processor::Processor;
use super::reader::OUTPUT;
use super::worker::Worker;
use crate::kafka::{Answered, Client, Reaction, Target};
use crate::knobs::is_shrunk;
use crate::plan::pick;
use duramen_sim::{DelayedTrafficDirection, InjectedTcpDelayGuard, elapsed};
use kafka_protocol::error::ResponseError as Code;
use kafka_protocol::messages::ApiKey;
use std::time::Duration;
use tokio::time::sleep;

/// The timeouts of abandoned transactions. The longer one leaves time for a failover of the coordinator.
const SHORT_TIMEOUTS_MS: [i32; 2] = [700, 2500];
/// How long a node gets to act on a late call.
const EFFECT_WITHIN: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Script {
    /// The client repeats this request, and the first one arrives in the next transaction.
    Late(ApiKey),
    /// The client aborts because of this request, which arrives before the next transaction or in it.
    GivenUp(ApiKey),
    /// The coordinator repeats a marker, and the first one arrives in the next transaction.
    LateMarker,
    /// A partition learns that it is enlisted after the transaction's marker.
    LateEnlisting,
    /// A processor goes on after a successor with its transactional id has begun a transaction.
    Zombie,
    /// A processor sets its position after a successor with another id has taken its place in the group.
    ZombieMember,
    /// A processor commits after such a successor has asked for the position.
    Handover,
    /// A processor stops until its transaction has timed out.
    Timeout,
    /// Another process, which knows the producer id and epoch, commits the transaction.
    CommitElsewhere,
    /// An operator aborts the transaction, and the processor then tries to commit it.
    OperatorAbort,
    /// A processor writes records that are not part of its open transaction.
    WriteOutside,
    /// A processor aborts a transaction that it has committed, or the reverse.
    OppositeEnd,
}

/// The processor that goes on.
pub type Ended = Answered<Option<Processor>>;

impl Script {
    pub const ALL: [(&str, Self); 18] = [
        ("late marker", Self::LateMarker),
        ("late enlisting", Self::LateEnlisting),
        ("zombie", Self::Zombie),
        ("handover", Self::Handover),
        ("late EndTxn", Self::Late(ApiKey::EndTxn)),
        ("timeout", Self::Timeout),
        ("late Produce", Self::Late(ApiKey::Produce)),
        ("late TxnOffsetCommit", Self::Late(ApiKey::TxnOffsetCommit)),
        ("zombie member", Self::ZombieMember),
        ("Produce given up", Self::GivenUp(ApiKey::Produce)),
        ("TxnOffsetCommit given up", Self::GivenUp(ApiKey::TxnOffsetCommit)),
        ("late InitProducerId", Self::Late(ApiKey::InitProducerId)),
        ("late AddPartitionsToTxn", Self::Late(ApiKey::AddPartitionsToTxn)),
        ("late AddOffsetsToTxn", Self::Late(ApiKey::AddOffsetsToTxn)),
        ("commit by another process", Self::CommitElsewhere),
        ("abort by an operator", Self::OperatorAbort),
        ("write outside the transaction", Self::WriteOutside),
        ("opposite EndTxn", Self::OppositeEnd),
    ];

    /// Each counts how often its script has taken effect.
    pub const NAMES: [&str; Self::ALL.len()] = {
        let mut names = [""; Self::ALL.len()];
        let mut at = 0;
        while at < names.len() {
            names[at] = Self::ALL[at].0;
            at += 1;
        }
        names
    };
}

/// Delays the next call between nodes for this producer. Its id is 63 random bits, which only `Peer.Enlist` and
/// `Peer.Mark` carry as a varint. With TLS no call is found.
fn delay_call(producer_id: i64, part: DelayedTrafficDirection) -> InjectedTcpDelayGuard {
    let mut pattern = Vec::new();
    prost::encoding::encode_varint(producer_id.cast_unsigned(), &mut pattern);
    InjectedTcpDelayGuard::new(pattern, part)
}

impl Worker {
    pub async fn play(&mut self, (name, script): (&'static str, Script)) {
        self.script = name;
        crate::story::say(format!("worker {}: {name}", self.number));
        let ended = async {
            let processor = self.take_processor().await?;
            match script {
                Script::Late(ApiKey::InitProducerId) => self.late_init().await,
                Script::Late(key) => self.late(processor, key).await,
                Script::GivenUp(key) => self.given_up(processor, key).await,
                // Holding back a frame would cut the link between the nodes, which is a fault and not a script.
                Script::LateMarker | Script::LateEnlisting if !is_shrunk("peers.frame-calls") => {
                    Ok(Some(processor))
                }
                Script::LateMarker => self.late_marker(processor).await,
                Script::LateEnlisting => self.late_enlisting(processor).await,
                Script::Zombie => self.zombie(processor).await,
                Script::ZombieMember => self.zombie_member(processor).await,
                Script::Handover => self.handover(processor).await,
                Script::Timeout => self.time_out().await,
                Script::CommitElsewhere => self.commit_elsewhere(processor).await,
                Script::OperatorAbort => self.operator_abort(processor).await,
                Script::WriteOutside => self.write_outside(processor).await,
                Script::OppositeEnd => self.opposite_end(processor).await,
            }
        };
        let ended = ended.await;
        self.go_on(ended).await;
    }

    /// Delivers the request that was held back. Returns false if it may still be under way.
    async fn deliver(&self, processor: &mut Processor) -> bool {
        processor.client.hold = None;
        let Some(held) = processor.client.held.take() else { return true };
        self.note_effect();
        let is_answered = held.deliver().await;
        processor.client.has_lost |= !is_answered;
        is_answered
    }

    /// The next transaction, in the middle of which the request arrives.
    async fn deliver_in_next(&self, mut processor: Processor, is_commit: bool) -> Ended {
        let open = processor.begin(OUTPUTS, self.script).await?;
        processor.write_all(open.outputs()).await?;
        let mut is_commit = is_commit;
        if processor.is_new {
            processor.set_position(&open).await?;
            self.deliver(&mut processor).await;
        } else {
            // In the older protocol a late position joins the transaction, so the right one must follow it.
            processor.add_group().await?;
            is_commit &= self.deliver(&mut processor).await;
            processor.set_position(&open).await?;
        }
        processor.end(&open, is_commit).await.map(|()| Some(processor))
    }

    /// The two transactions have different outcomes, so a request that affects the wrong one shows.
    async fn late(&mut self, mut processor: Processor, key: ApiKey) -> Ended {
        let open = processor.begin(OUTPUTS, self.script).await?;
        let is_commit = self.chance.coin();
        processor.client.hold = Some((key, Reaction::Repeat));
        processor.write_all(open.outputs()).await?;
        processor.set_position(&open).await?;
        processor.end(&open, is_commit).await?;
        processor.client.hold = None;
        self.deliver_in_next(processor, !is_commit).await
    }

    /// The late request fences the processor that sent it.
    async fn late_init(&self) -> Ended {
        let mut processor = self.successor();
        processor.client.hold = Some((ApiKey::InitProducerId, Reaction::Repeat));
        processor.start().await?;
        self.deliver_in_next(processor, true).await
    }

    async fn given_up(&mut self, mut processor: Processor, key: ApiKey) -> Ended {
        let open = processor.begin(OUTPUTS, self.script).await?;
        processor.client.hold = Some((key, Reaction::GiveUp));
        let written = async {
            processor.write_all(open.outputs()).await?;
            processor.set_position(&open).await
        };
        match written.await {
            Ok(()) | Err(Code::RequestTimedOut) => processor.end(&open, false).await?,
            Err(code) => return Err(code),
        }
        if self.chance.coin() {
            self.deliver(&mut processor).await;
            // Later transactions of this id would end one that the request has opened.
            self.change_id();
            return Ok(None);
        }
        if !processor.is_new {
            processor.init().await?;
        }
        self.deliver_in_next(processor, true).await
    }

    async fn late_marker(&mut self, mut processor: Processor) -> Ended {
        let open = processor.prepare(OUTPUTS, self.script).await?;
        let is_commit = self.chance.coin();
        let delay = delay_call(processor.producer_id, DelayedTrafficDirection::Request);
        processor.end(&open, is_commit).await?;
        // If all participants are on the coordinator's node, the delay must not catch a later call.
        let delay = Some(delay).filter(InjectedTcpDelayGuard::is_holding);
        let open = processor.prepare(OUTPUTS, self.script).await?;
        if let Some(delay) = delay {
            drop(delay);
            sleep(EFFECT_WITHIN).await;
            self.note_effect();
        }
        processor.end(&open, !is_commit).await.map(|()| Some(processor))
    }

    async fn late_enlisting(&mut self, mut processor: Processor) -> Ended {
        let open = processor.begin(OUTPUTS, self.script).await?;
        let coordinator = processor.client.node_of(&processor.coordinator()).await;
        let mut elsewhere = None;
        for output in open.outputs() {
            let leader =
                processor.client.node_of(&Target::Partition(OUTPUT, output.partition())).await;
            elsewhere = elsewhere.or((leader != coordinator).then_some(output));
        }
        let Some(output) = elsewhere else { return Ok(Some(processor)) };
        processor.client.hold = Some((ApiKey::Produce, Reaction::GiveUp));
        let written = processor.write(output).await;
        let Some(held) = processor.client.held.take() else { return written.map(|()| None) };
        let turn = std::rc::Rc::clone(&self.turn);
        let _turn = turn.lock().await;
        let delay = delay_call(processor.producer_id, DelayedTrafficDirection::Response);
        let mut delivery = std::pin::pin!(held.deliver());
        let caught = async {
            while !delay.is_holding() {
                sleep(Duration::from_millis(5)).await;
            }
        };
        let is_caught = tokio::select! {
            () = caught => true,
            _ = &mut delivery => false,
        };
        processor.end(&open, false).await?;
        drop(delay);
        if is_caught && delivery.await {
            self.note_effect();
        }
        // Later transactions of this id would end one that the batch has opened.
        self.change_id();
        Ok(None)
    }

    /// The zombie ignores its errors. The successor's transaction is open, and not whole, when the zombie commits.
    async fn zombie(&mut self, mut zombie: Processor) -> Ended {
        let stale = zombie.begin(OUTPUTS, self.script).await?;
        let written = self.chance.below(OUTPUTS as u64 + 1) as usize;
        zombie.write_all(stale.outputs().take(written)).await?;
        if written == OUTPUTS {
            zombie.set_position(&stale).await?;
        }
        let mut successor = self.successor();
        successor.start().await?;
        self.note_fenced(&stale);
        let open = successor.begin(OUTPUTS, self.script).await?;
        successor.write_all(open.outputs().take(1)).await?;
        let errors = [
            zombie.write_all(stale.outputs().skip(written)).await,
            zombie.set_position(&stale).await,
            zombie.end(&stale, true).await,
        ];
        errors.into_iter().filter_map(Result::err).for_each(|code| self.note_error(code));
        self.note_effect();
        successor.write_all(open.outputs().skip(1)).await?;
        successor.set_position(&open).await?;
        successor.end(&open, true).await.map(|()| Some(successor))
    }

    /// A processor with another id that has taken the place of this one in the group.
    async fn replace_in_group(&mut self, processor: &Processor) -> Answered<Processor> {
        self.retire_id(processor);
        let mut successor = self.successor();
        successor.init().await?;
        successor.join().await.map(|()| successor)
    }

    async fn zombie_member(&mut self, mut zombie: Processor) -> Ended {
        let stale = zombie.begin(OUTPUTS, self.script).await?;
        zombie.write_all(stale.outputs()).await?;
        let mut successor = self.replace_in_group(&zombie).await?;
        successor.await_position().await?;
        self.note_fenced(&stale);
        let open = successor.prepare(OUTPUTS, self.script).await?;
        successor.end(&open, true).await?;
        let is_accepted = zombie.set_position(&stale).await.map_err(|code| self.note_error(code));
        self.note_effect();
        zombie.end(&stale, is_accepted.is_ok()).await.map(|()| Some(successor))
    }

    async fn handover(&mut self, mut processor: Processor) -> Ended {
        let last = processor.prepare(OUTPUTS, self.script).await?;
        let mut successor = self.replace_in_group(&processor).await?;
        let has_position = successor.try_position().await?;
        processor.end(&last, true).await?;
        self.note_effect();
        if !has_position {
            successor.await_position().await?;
        }
        let open = successor.prepare(OUTPUTS, self.script).await?;
        successor.end(&open, true).await.map(|()| Some(successor))
    }

    async fn commit_elsewhere(&mut self, mut processor: Processor) -> Ended {
        let open = processor.prepare(OUTPUTS, self.script).await?;
        let has_lost = processor.client.has_lost;
        processor.client = Client::new(&self.cluster);
        processor.client.has_lost = has_lost;
        self.cluster.pause(&mut self.chance).await;
        processor.end(&open, true).await?;
        self.note_effect();
        Ok(Some(processor))
    }

    /// No request ends the transaction: the successor has another id, and waits for the position.
    async fn time_out(&mut self) -> Ended {
        let mut sleeper = self.successor();
        sleeper.timeout_ms = pick(&mut self.chance, &SHORT_TIMEOUTS_MS);
        sleeper.start().await?;
        let began = elapsed();
        let prepared = sleeper.prepare(2, self.script).await;
        // Under faults the time is over before the position is set, and the sleeper gets the error.
        self.note_effect();
        if prepared.is_ok() {
            self.change_id();
        }
        let stale = prepared?;
        let successor = self.take_processor().await?;
        let age_max = elapsed() - began + 2 * self.cluster.history.clock_error_max();
        if age_max.as_millis() < sleeper.timeout_ms as u128 && !self.may_be_fenced(&sleeper.id) {
            let detail = format!("that of {} has ended after {age_max:?}", sleeper.id);
            crate::story::broken("a transaction stays open until its timeout", detail);
        }
        self.note_fenced(&stale);
        sleeper.end(&stale, true).await.unwrap_or_else(|code| self.note_error(code));
        Ok(Some(successor))
    }
}
