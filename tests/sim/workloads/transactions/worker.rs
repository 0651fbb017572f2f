//! A worker: one processor after another on the same partition of the input. After an error it starts a new one.

use super::history::{History, OUTPUTS};
use super::processor::{Open, Processor};
use crate::cluster::Cluster;
use crate::kafka::{Answered, Client};
use crate::knobs;
use crate::plan::pick;
use duramen::testing::Chance;
use kafka_protocol::error::ResponseError as Code;
use std::cell::RefCell;
use std::rc::Rc;

/// The numbers of records in an ordinary transaction.
const TRANSACTION_SIZES: [usize; 6] = [1, 1, 2, OUTPUTS, OUTPUTS, 2 * OUTPUTS + 1];

/// The errors of a processor whose place in the group was taken by a successor, or by a late request of its own.
const REPLACED_IN_GROUP: [Code; 4] = [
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
    pub cluster: Rc<Cluster>,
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
        self.with_id(self.current_id())
    }

    fn current_id(&self) -> String {
        format!("worker-{}-{}", self.number, self.ids)
    }

    /// Gives the next processors another transactional id, so that only the group fences the earlier ones.
    pub fn change_id(&mut self) {
        self.ids += 1;
    }

    /// Like [`Self::change_id`], and aborts the processor's transaction if it is still open at the end of the script.
    pub fn retire_id(&mut self, processor: &Processor) {
        self.predecessor = Some(processor.id.clone());
        self.change_id();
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
        if !is_fencing(code) && !REPLACED_IN_GROUP.contains(&code) {
            self.note_denial(code);
        }
    }

    fn note_denial(&self, code: Code) {
        let denial = format!("worker {}, {}: {code}", self.number, self.script);
        crate::story::say(&denial);
        self.history.borrow_mut().denials.push(denial);
    }

    /// Returns whether a late request can fence the producer with this transactional id.
    pub fn may_be_fenced(&self, id: &str) -> bool {
        self.history.borrow().ids_with_lost_init.contains(id)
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
        let count = pick(&mut self.chance, &TRANSACTION_SIZES);
        let is_commit = self.chance.below(4) > 0;
        let ended = async {
            let mut processor = self.take_processor().await?;
            processor.reuses_keys = !is_commit;
            let open = processor.prepare(count, self.script).await?;
            processor.reuses_keys = false;
            if self.chance.below(3) == 0 {
                // Faults, compaction and uploads must also meet open transactions.
                self.cluster.pause(&mut self.chance).await;
            }
            processor.end(&open, is_commit).await.map(|()| Some(processor))
        };
        let ended = ended.await;
        if let Err(code) = ended
            && is_fencing(code)
            && !self.may_be_fenced(&self.current_id())
        {
            self.note_denial(code);
        }
        let is_committed = is_commit && ended.is_ok();
        self.go_on(ended).await;
        is_committed
    }
}

/// Returns whether an error means that the transactional id has a newer epoch or producer id.
fn is_fencing(code: Code) -> bool {
    match code {
        Code::ProducerFenced | Code::InvalidProducerEpoch => true,
        Code::InvalidProducerIdMapping => knobs::is_shrunk("transactions.number-renewed-from"),
        _ => false,
    }
}
