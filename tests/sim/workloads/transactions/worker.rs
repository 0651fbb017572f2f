//! A worker: one processor after another on the same partition of the input. After an error it starts a new one.

use super::history::{History, OUTPUTS};
use super::processor::{Open, Processor};
use crate::cluster::Cluster;
use crate::kafka::{Answered, Client};
use duramen::testing::Chance;
use kafka_protocol::error::ResponseError as Code;
use std::cell::RefCell;
use std::rc::Rc;

/// What a processor may be answered once it has a successor, its transaction has timed out, or a request came late.
const FENCED: [Code; 6] = [
    Code::ProducerFenced,
    Code::InvalidProducerEpoch,
    Code::FencedInstanceId,
    Code::UnknownMemberId,
    Code::IllegalGeneration,
    Code::RebalanceInProgress,
];

pub struct Worker {
    pub number: usize,
    pub chance: Chance,
    /// A delayed answer stops its whole connection, so two workers that delay one would wait for each other.
    pub turn: Rc<tokio::sync::Mutex<()>>,
    /// The name of what it does now.
    pub script: &'static str,
    cluster: Rc<Cluster>,
    history: Rc<RefCell<History>>,
    processor: Option<Processor>,
    /// How many transactional ids it has had before the present one.
    ids: u32,
    /// The id of a processor that may leave a transaction open, besides the present id.
    pub predecessor: Option<String>,
}

impl Worker {
    pub fn new(
        number: usize,
        chance: Chance,
        turn: Rc<tokio::sync::Mutex<()>>,
        cluster: Rc<Cluster>,
        history: Rc<RefCell<History>>,
    ) -> Self {
        let processor = None;
        let predecessor = None;
        Self { number, chance, turn, script: "", cluster, history, processor, ids: 0, predecessor }
    }

    fn with_id(&self, id: String) -> Processor {
        Processor::new(Client::new(&self.cluster), &self.history, self.number, id)
    }

    /// A new processor with the present transactional id.
    pub fn successor(&self) -> Processor {
        self.with_id(format!("worker-{}-{}", self.number, self.ids))
    }

    /// Gives the next processors another transactional id, so that only the group fences the earlier ones.
    pub fn change_id(&mut self) {
        self.ids += 1;
    }

    /// The running processor, or a new one that has started.
    pub async fn take_processor(&mut self) -> Answered<Processor> {
        if let Some(processor) = self.processor.take() {
            return Ok(processor);
        }
        let mut processor = self.successor();
        processor.start().await?;
        Ok(processor)
    }

    /// Takes the end of a script: the processor that goes on, if any, or the error that ended it.
    pub async fn go_on(&mut self, ended: Answered<Option<Processor>>) {
        self.processor = ended.inspect_err(|code| self.note_error(*code)).unwrap_or_default();
        if let Some(id) = self.predecessor.take() {
            let aborted = self.with_id(id).init().await;
            aborted.unwrap_or_else(|code| self.note_error(code));
        }
    }

    pub fn note_error(&self, code: Code) {
        if !FENCED.contains(&code) {
            let denial = format!("worker {}, {}: {code}", self.number, self.script);
            self.history.borrow_mut().denials.push(denial);
        }
    }

    /// Counts that the script has done what it is for.
    pub fn note_effect(&self) {
        crate::story::count(self.script, 1);
    }

    pub fn note_fenced(&self, open: &Open) {
        self.history.borrow_mut().transactions[open.number].is_fenced = true;
    }

    /// An ordinary transaction, in some of the partitions. Returns whether it was committed.
    pub async fn transact(&mut self) -> bool {
        self.script = "ordinary";
        let count = 1 + self.chance.below(OUTPUTS as u64) as usize;
        let is_commit = self.chance.below(5) > 0;
        let ended = async {
            let mut processor = self.take_processor().await?;
            let open = processor.prepare(count, self.script).await?;
            processor.end(&open, is_commit).await.map(|()| Some(processor))
        };
        let ended = ended.await;
        let is_committed = is_commit && ended.is_ok();
        self.go_on(ended).await;
        is_committed
    }
}
