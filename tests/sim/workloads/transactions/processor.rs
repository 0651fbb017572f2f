//! One life of a worker: a transactional producer that is also the only member of its group. It reads the input from
//! the group's position on, and writes each transaction request by request, so that scripts can stop in between.

use super::history::{Commit, History, OUTPUTS, Output, Transaction};
use super::reader::{self, INPUT, Isolation, LOOK_INTERVAL, OUTPUT, group_of};
use crate::kafka::{Answered, Client, Target, group_id, subscription, topic_name};
use duramen::log::batch::BatchBuilder;
use duramen_model::{Clock, Record, SystemClock};
use kafka_protocol::error::ResponseError as Code;
use kafka_protocol::messages::*;
use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;

/// The longest session that a node grants: no member expires during a fault.
const SESSION_MS: i32 = 30 * 60 * 1000;
/// Records that are added to the input when it runs out.
const INPUTS_ADDED: usize = 30;
/// Long keys fill segments.
const KEY_BYTES: usize = 4000;

/// A transaction that has begun.
#[derive(Clone)]
pub struct Open {
    /// Its index in the history.
    pub number: usize,
    pub inputs: Range<i64>,
}

impl Open {
    pub fn outputs(&self) -> impl Iterator<Item = Output> + use<> {
        let transaction = self.number;
        self.inputs.clone().map(move |input| Output { transaction, input })
    }
}

pub struct Processor {
    pub client: Client,
    history: Rc<RefCell<History>>,
    worker: usize,
    /// Whether it speaks the protocol of KIP-890.
    pub is_new: bool,
    pub id: String,
    pub timeout_ms: i32,
    pub producer_id: i64,
    pub epoch: i16,
    /// Whether its records get the keys of committed ones. It then aborts, so compaction must keep the older records.
    pub reuses_keys: bool,
    sequences: [i32; OUTPUTS],
    /// Its generation and id in the group.
    member: (i32, String),
    position: i64,
    /// It has read the input up to here.
    read_until: i64,
}

fn record(value: String) -> Record {
    Record::of_value(value.into_bytes(), SystemClock::new().wall())
}

impl Processor {
    /// Sends nothing yet. Every second worker speaks the newer protocol.
    pub fn new(client: Client, history: &Rc<RefCell<History>>, worker: usize, id: String) -> Self {
        Self {
            client,
            history: Rc::clone(history),
            worker,
            is_new: worker % 2 == 1,
            id,
            // Longer than any wait of the test, so that a timeout hides no transaction that hangs.
            timeout_ms: SESSION_MS,
            producer_id: -1,
            epoch: -1,
            reuses_keys: false,
            sequences: [0; OUTPUTS],
            member: (-1, String::new()),
            position: 0,
            read_until: 0,
        }
    }

    pub fn coordinator(&self) -> Target {
        Target::Transaction(self.id.clone())
    }

    fn name(&self) -> TransactionalId {
        TransactionalId(self.id.clone().into())
    }

    /// The version of a request, for the older and the newer protocol.
    fn version(&self, older: i16, newer: i16) -> i16 {
        if self.is_new { newer } else { older }
    }

    fn set_producer(&mut self, id: ProducerId, epoch: i16) {
        self.producer_id = id.0;
        self.epoch = epoch;
        self.sequences = [0; OUTPUTS];
    }

    /// Gets a new epoch: at first that fences the predecessor, later its own lost requests.
    pub async fn init(&mut self) -> Answered {
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(self.name()))
            .with_transaction_timeout_ms(self.timeout_ms)
            .with_producer_id(self.producer_id.into())
            .with_producer_epoch(self.epoch);
        self.client.has_lost = false;
        let response =
            self.client.ask(&self.coordinator(), (4, request), |it| it.error_code).await?;
        // A request that names the current epoch takes effect only once.
        if self.producer_id < 0 && (self.client.has_lost || self.client.held.is_some()) {
            self.history.borrow_mut().ids_with_lost_init.insert(self.id.clone());
        }
        self.set_producer(response.producer_id, response.producer_epoch);
        Ok(())
    }

    /// Takes the predecessor's place in the group, as a static member.
    pub async fn join(&mut self) -> Answered {
        let group = group_of(self.worker);
        let target = Target::Group(group.clone());
        let instance = Some(group.clone().into());
        let protocol = join_group_request::JoinGroupRequestProtocol::default();
        let protocol = protocol.with_name("range".into()).with_metadata(subscription(INPUT));
        let request = JoinGroupRequest::default()
            .with_group_id(group_id(&group))
            .with_group_instance_id(Option::clone(&instance))
            .with_session_timeout_ms(SESSION_MS)
            .with_rebalance_timeout_ms(SESSION_MS)
            .with_protocol_type("consumer".into())
            .with_protocols(vec![protocol]);
        let joined = self.client.ask(&target, (5, request), |it| it.error_code).await?;
        self.member = (joined.generation_id, joined.member_id.to_string());
        let assignment = sync_group_request::SyncGroupRequestAssignment::default();
        let request = SyncGroupRequest::default()
            .with_group_id(group_id(&group))
            .with_group_instance_id(instance)
            .with_generation_id(joined.generation_id)
            .with_assignments(vec![assignment.with_member_id(joined.member_id.clone())])
            .with_member_id(joined.member_id);
        self.client.ask(&target, (3, request), |it| it.error_code).await.map(drop)
    }

    /// Asks for the group's position. Returns false while a transaction sets it.
    pub async fn try_position(&mut self) -> Answered<bool> {
        match reader::position(&mut self.client, &self.history, self.worker, true).await {
            Ok(position) => self.position = position,
            Err(Code::UnstableOffsetCommit) => return Ok(false),
            Err(code) => return Err(code),
        }
        Ok(true)
    }

    pub async fn await_position(&mut self) -> Answered {
        while !self.try_position().await? {
            tokio::time::sleep(LOOK_INTERVAL).await;
        }
        Ok(())
    }

    pub async fn start(&mut self) -> Answered {
        self.init().await?;
        self.join().await?;
        self.await_position().await
    }

    /// Reads the next inputs, and adds some if there are too few.
    pub async fn begin(&mut self, count: usize, script: &str) -> Answered<Open> {
        let inputs = self.position..self.position + count as i64;
        let from = (INPUT, self.worker);
        while self.read_until < inputs.end {
            let at = self.read_until.max(inputs.start);
            let fetched = reader::fetch(&mut self.client, from, at, Isolation::Committed);
            self.read_until = fetched.await?.1;
            if self.read_until == at {
                let mut batch = BatchBuilder::new();
                (0..INPUTS_ADDED).for_each(|_| batch.push(&record("work".into())).unwrap());
                self.client.produce(9, from, batch, None).await?;
            }
        }
        let transactions = &mut self.history.borrow_mut().transactions;
        transactions.push(Transaction {
            worker: self.worker,
            origin: format!("{}, {script}", self.id),
            inputs: inputs.clone(),
            commit: Commit::NotAsked,
            is_fenced: false,
        });
        Ok(Open { number: transactions.len() - 1, inputs })
    }

    async fn add_partition(&mut self, index: usize) -> Answered {
        let of = add_partitions_to_txn_request::AddPartitionsToTxnTopic::default();
        let of = of.with_name(topic_name(OUTPUT)).with_partitions(vec![index as i32]);
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(self.name())
            .with_v3_and_below_producer_id(self.producer_id.into())
            .with_v3_and_below_producer_epoch(self.epoch)
            .with_v3_and_below_topics(vec![of]);
        self.client
            .ask(&self.coordinator(), (3, request), |it| {
                it.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code
            })
            .await
            .map(drop)
    }

    pub async fn write(&mut self, output: Output) -> Answered {
        if !self.is_new {
            self.add_partition(output.partition()).await?;
        }
        self.produce(output, true).await
    }

    /// Sends only the `Produce` request for a record.
    pub async fn produce(&mut self, output: Output, is_transactional: bool) -> Answered {
        let index = output.partition();
        let mut batch =
            BatchBuilder::new().with_producer(self.producer_id, self.epoch, self.sequences[index]);
        if is_transactional {
            batch = batch.transactional();
        }
        let reused =
            if self.reuses_keys { self.history.borrow().last_committed(index) } else { None };
        let key =
            Some(format!("{:KEY_BYTES$}", reused.unwrap_or(output).text()).into_bytes().into());
        batch.push(&Record { key, ..record(output.text()) }).unwrap();
        let version = self.version(9, 12);
        let name = is_transactional.then(|| self.name());
        let offset = self.client.produce(version, (OUTPUT, index), batch, name).await?;
        self.sequences[index] += 1;
        self.history.borrow_mut().stored.push((offset, output));
        Ok(())
    }

    pub async fn write_all(&mut self, outputs: impl Iterator<Item = Output>) -> Answered {
        for output in outputs {
            self.write(output).await?;
        }
        Ok(())
    }

    /// Only the older protocol has a request for this.
    pub async fn add_group(&mut self) -> Answered {
        if self.is_new {
            return Ok(());
        }
        let request = AddOffsetsToTxnRequest::default()
            .with_transactional_id(self.name())
            .with_producer_id(self.producer_id.into())
            .with_producer_epoch(self.epoch)
            .with_group_id(group_id(&group_of(self.worker)));
        self.client.ask(&self.coordinator(), (3, request), |it| it.error_code).await.map(drop)
    }

    /// The position's note names the transaction.
    pub async fn set_position(&mut self, open: &Open) -> Answered {
        self.add_group().await?;
        let group = group_of(self.worker);
        let part = txn_offset_commit_request::TxnOffsetCommitRequestPartition::default()
            .with_partition_index(self.worker as i32)
            .with_committed_offset(open.inputs.end)
            .with_committed_metadata(Some(open.number.to_string().into()));
        let of = txn_offset_commit_request::TxnOffsetCommitRequestTopic::default();
        let request = TxnOffsetCommitRequest::default()
            .with_transactional_id(self.name())
            .with_producer_id(self.producer_id.into())
            .with_producer_epoch(self.epoch)
            .with_group_id(group_id(&group))
            .with_group_instance_id(Some(group.clone().into()))
            .with_generation_id_or_member_epoch(self.member.0)
            .with_member_id(self.member.1.clone().into())
            .with_topics(vec![of.with_name(topic_name(INPUT)).with_partitions(vec![part])]);
        let target = Target::Group(group);
        let request = (self.version(3, 5), request);
        self.client
            .ask(&target, request, |it| it.topics[0].partitions[0].error_code)
            .await
            .map(drop)
    }

    /// All of a transaction but its end.
    pub async fn prepare(&mut self, count: usize, script: &str) -> Answered<Open> {
        let open = self.begin(count, script).await?;
        self.write_all(open.outputs()).await?;
        self.set_position(&open).await?;
        Ok(open)
    }

    /// Sends `EndTxn`, and changes neither the history nor the processor.
    pub async fn send_end(&mut self, is_commit: bool) -> Answered<EndTxnResponse> {
        let request = EndTxnRequest::default()
            .with_transactional_id(self.name())
            .with_producer_id(self.producer_id.into())
            .with_producer_epoch(self.epoch);
        let request = (self.version(3, 5), request.with_committed(is_commit));
        self.client.ask(&self.coordinator(), request, |it| it.error_code).await
    }

    pub async fn end(&mut self, open: &Open, is_commit: bool) -> Answered {
        let history = Rc::clone(&self.history);
        let note = |commit| history.borrow_mut().transactions[open.number].commit = commit;
        if is_commit {
            note(Commit::Unknown);
        }
        let response = self.send_end(is_commit).await?;
        if is_commit {
            note(Commit::Confirmed);
            history.borrow_mut().confirmed_at.insert(open.number, duramen_sim::elapsed());
            self.position = open.inputs.end;
        }
        if self.is_new {
            self.set_producer(response.producer_id, response.producer_epoch);
        } else if self.client.has_lost {
            // In the older protocol, lost records and positions could join the next transaction.
            self.init().await?;
        }
        Ok(())
    }
}
