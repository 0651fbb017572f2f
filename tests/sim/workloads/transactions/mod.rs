//! Workers that read, process and write in Kafka's transactions, also into compacted and tiered topics.
//!
//! Between ordinary transactions they play `scripts`. They and a `reader` record a `history`, which `checks` judges.

mod checks;
mod history;
mod processor;
mod proof;
pub mod reader;
mod refusals;
mod scripts;
mod worker;

pub use proof::prove;

use super::{Kind, Restored, Step, Workload};
use crate::cluster::{ANSWER_MAX, Cluster, machine_of};
use crate::kafka::{Answered, Client};
use crate::plan::pick;
use crate::state_machines::committed_offsets::CommittedOffsetsRun;
use crate::state_machines::transactional_id::TransactionalIdRun;
use crate::{knobs, state_machines, story};
use duramen::testing::Chance;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_sim::elapsed;
use history::{Commit, History, OUTPUTS, Run};
use reader::{INPUT, OUTPUT, Reader};
use scripts::Script;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;
use tokio::time::timeout;
use worker::Worker;

pub const KIND: Kind = Kind {
    name: "transactions",
    fits: |_| true,
    needs_fixed_members: false,
    counters: &Script::NAMES,
    create: |cluster, mut chance| {
        let settings = match chance.below(3) {
            0 => COMPACTED,
            1 if cluster.shape.has_store => TIERED,
            _ => &[],
        };
        let (history, served_at, must_stop, stopped) = Default::default();
        let seed = chance.next_u64();
        let deletes_records = chance.below(3) == 0;
        Box::new(Transactions {
            cluster,
            seed,
            settings,
            deletes_records,
            history,
            served_at,
            must_stop,
            stopped,
        })
    },
};

/// One for each protocol.
const WORKERS: usize = 2;
type TopicSettings = &'static [(&'static str, &'static str)];
/// Each committed output has a key of its own, so compaction removes only aborted records. `DeleteRecords` needs
/// `delete`, and the topic has no retention limit.
const COMPACTED: TopicSettings = &[("cleanup", "compact,delete")];
const TIERED: TopicSettings = &[("segment_bytes_max", "64KiB"), ("local_retention_bytes", "64KiB")];
const COMPACTION_ONE_IN: u64 = 10;
const DELETION_ONE_IN: u64 = 5;
const REPLICA_READ_ONE_IN: u64 = 4;
const SCRIPTS_PER_WORKER: usize = 4;

struct Transactions {
    cluster: Rc<Cluster>,
    seed: u64,
    /// Of the output.
    settings: TopicSettings,
    deletes_records: bool,
    history: Rc<RefCell<History>>,
    /// When each worker's last committed transaction began.
    served_at: [Cell<Duration>; WORKERS],
    must_stop: Cell<bool>,
    stopped: Cell<usize>,
}

pub fn check_state_machines(seed: u64) {
    state_machines::check::<TransactionalIdRun>(seed);
    state_machines::check::<CommittedOffsetsRun>(seed);
}

impl Workload for Transactions {
    fn prepare(&self) -> Step<'_> {
        check_state_machines(self.seed);
        Box::pin(async {
            self.cluster.admit_application().await;
            self.cluster.create_topic(INPUT, WORKERS as u32, &[]).await;
            self.cluster.create_topic(OUTPUT, OUTPUTS as u32, self.settings).await;
        })
    }

    fn load(&self) -> Step<'_> {
        let mut seeds = Chance::new(self.seed);
        let mut chance = || Chance::new(seeds.next_u64());
        let turn = Rc::default();
        let [older, newer] = [0, 1].map(|number| {
            let cluster = Rc::clone(&self.cluster);
            let history = Rc::clone(&self.history);
            self.work(Worker::new(number, chance(), Rc::clone(&turn), cluster, history))
        });
        let watch = self.watch(chance());
        Box::pin(async { expect(tokio::join!(older, newer, watch).2).unwrap_or(()) })
    }

    fn progress(&self) -> Step<'_> {
        let served = self
            .served_at
            .each_ref()
            .map(|at| self.cluster.served_after_now("a worker commits", at));
        Box::pin(async { drop(futures_util::future::join_all(served).await) })
    }

    /// No transaction stays open, unless a node has forgotten it.
    fn finish(&self) -> Step<'_> {
        self.must_stop.set(true);
        let attempt =
            async || (self.stopped.get() == WORKERS).then_some(()).ok_or("not yet".into());
        Box::pin(self.cluster.retry("the workers stop", attempt))
    }

    fn check(&self) -> Step<'_> {
        Box::pin(async {
            let mut reader = Reader::new(Client::new(&self.cluster), &self.history.borrow());
            if expect(reader.catch_up(&self.history, &mut Chance::new(self.seed)).await).is_some() {
                self.read_all_replicas().await;
                let history = self.history.borrow().clone();
                self.judge(reader, history, "").await;
            }
        })
    }

    /// A commit that was confirmed after the backup began may be missing, but not in part.
    fn check_restored<'a>(&'a self, restored: &'a Restored) -> Step<'a> {
        let History { mut transactions, confirmed_at, deleted_before, .. } =
            self.history.borrow().clone();
        if deleted_before != [0; OUTPUTS] {
            // Deletions leave partial transactions, which cannot be told from those of a torn backup.
            return Box::pin(async {});
        }
        for (number, _) in confirmed_at.into_iter().filter(|(_, at)| *at >= restored.began) {
            transactions[number].commit = Commit::Unknown;
        }
        let node = restored.node;
        let history = History { transactions, ..History::default() };
        let reader = Reader::new(Client::through(move || node), &history);
        Box::pin(self.judge(reader, history, "in a backup, "))
    }
}

fn expect<T>(answered: Answered<T>) -> Option<T> {
    answered.map_err(|code| story::broken(checks::DENIED, format!("the reader: {code}"))).ok()
}

impl Transactions {
    /// Each seed plays only some of the scripts, and those often. It ends with a commit.
    async fn work(&self, mut worker: Worker) {
        let scripts = [(); SCRIPTS_PER_WORKER].map(|()| pick(&mut worker.chance, &Script::ALL));
        loop {
            let began = elapsed();
            let must_stop = self.must_stop.get();
            if !must_stop && worker.chance.below(3) == 0 {
                let script = pick(&mut worker.chance, &scripts);
                worker.play(script).await;
            } else if worker.transact().await {
                self.served_at[worker.number].set(began);
                if must_stop {
                    return self.stopped.set(self.stopped.get() + 1);
                }
            }
            self.cluster.pause(&mut worker.chance).await;
        }
    }

    /// Reads records and positions, in turn.
    async fn watch(&self, mut chance: Chance) -> Answered {
        let mut reader = Reader::new(Client::new(&self.cluster), &self.history.borrow());
        for turn in 0.. {
            let partition = turn % OUTPUTS;
            reader.read_on(&self.history, partition).await?;
            if chance.below(REPLICA_READ_ONE_IN) == 0 {
                let node = pick(&mut chance, &self.cluster.nodes());
                let from = reader.earlier_offset(&self.history.borrow(), partition, &mut chance);
                if let Ok(Ok(read)) =
                    timeout(ANSWER_MAX, reader::read_replica(node, partition, from)).await
                {
                    self.history.borrow_mut().reads.push(read);
                }
            }
            if self.deletes_records && chance.below(DELETION_ONE_IN) == 0 {
                reader.delete_consumed(&self.history, partition, &mut chance).await?;
            }
            reader::position(&mut reader.client, &self.history, turn % WORKERS, false).await?;
            if self.settings == COMPACTED && chance.below(COMPACTION_ONE_IN) == 0 {
                let request = pb::CompactTopicRequest { name: OUTPUT.into() };
                let pass =
                    async { self.cluster.admin().await.ok()?.compact_topic(request).await.ok() };
                let _ = timeout(ANSWER_MAX, pass).await;
            }
            self.cluster.pause(&mut chance).await;
        }
        Ok(())
    }

    /// Each replica has its own list of open and aborted transactions, which it restores after a restart or a snapshot.
    async fn read_all_replicas(&self) {
        let status = self.cluster.until_whole().await;
        let topic = status.topics.iter().find(|topic| topic.name == OUTPUT).unwrap();
        for (partition, placement) in topic.partitions[..OUTPUTS].iter().enumerate() {
            let start = self.history.borrow().deleted_before[partition];
            let end = self
                .history
                .borrow()
                .reads
                .iter()
                .filter(|read| read.partition == partition)
                .map(|read| read.offsets.end)
                .max();
            for replica in &placement.replicas {
                let node = machine_of(&status, replica.node);
                let attempt = async || {
                    let read = reader::read_replica(node, partition, start).await?;
                    if Some(read.offsets.end) < end {
                        return Err(format!(
                            "n{node} has {:?} of {OUTPUT}/{partition}",
                            read.offsets
                        ));
                    }
                    Ok(read)
                };
                let read = self
                    .cluster
                    .retry("each replica's stable offset reaches the end", attempt)
                    .await;
                self.history.borrow_mut().reads.push(read);
            }
        }
    }

    async fn judge(&self, mut reader: Reader, history: History, place: &str) {
        let history = RefCell::new(history);
        let Some(mut run) = expect(read(&mut reader, &history).await) else { return };
        run.history = history.into_inner();
        // Compaction and uploads leave out aborted records.
        let keeps_aborted =
            self.settings.is_empty() && !knobs::is_shrunk("transactions.aborted-purge-threshold");
        let deleted_before = run.history.deleted_before;
        run.history.stored.retain(|(offset, output)| {
            let partition = output.partition();
            let is_committed = run.logs[partition].committed.iter().any(|(_, it)| it == output);
            is_committed || keeps_aborted && *offset >= deleted_before[partition]
        });
        for (rule, found) in checks::check(&run).0 {
            story::broken(&format!("{place}{rule}"), &found[0]);
        }
    }
}

/// Reads the logs and the positions.
async fn read(reader: &mut Reader, history: &RefCell<History>) -> Answered<Run> {
    let mut run = Run::default();
    for partition in 0..OUTPUTS {
        run.logs.push(reader.log(history, partition).await?);
    }
    for worker in 0..WORKERS {
        run.positions.push(reader::position(&mut reader.client, history, worker, false).await?);
    }
    Ok(run)
}
