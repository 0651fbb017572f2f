//! Workers that read, process and write in Kafka's transactions, also into compacted and tiered topics.
//!
//! Between ordinary transactions they play `scripts`. They and a `reader` record a `history`, which `checks` judges.

mod checks;
mod history;
mod processor;
mod proof;
mod reader;
mod scripts;
mod worker;

pub use proof::prove;

use super::{Kind, Restored, Step, Workload};
use crate::cluster::Cluster;
use crate::kafka::{Answered, Client};
use crate::plan::pick;
use crate::story;
use duramen::testing::Chance;
use duramen::wire::pb::duramen::v1 as pb;
use duramen_sim::elapsed;
use history::{Commit, History, OUTPUTS, Run};
use reader::{INPUT, OUTPUT, Reader};
use scripts::Script;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;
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
        Box::new(Transactions { cluster, seed, settings, history, served_at, must_stop, stopped })
    },
};

/// One for each protocol.
const WORKERS: usize = 2;
type TopicSettings = &'static [(&'static str, &'static str)];
/// Each output has a key of its own, so a pass removes only what was aborted.
const COMPACTED: TopicSettings = &[("cleanup", "compact")];
const TIERED: TopicSettings = &[("segment_bytes_max", "64KiB"), ("local_retention_bytes", "64KiB")];
const PASS_ONE_IN: u64 = 10;

struct Transactions {
    cluster: Rc<Cluster>,
    seed: u64,
    /// Of the output.
    settings: TopicSettings,
    history: Rc<RefCell<History>>,
    /// When each worker's last committed transaction began.
    served_at: [Cell<Duration>; WORKERS],
    must_stop: Cell<bool>,
    stopped: Cell<usize>,
}

impl Workload for Transactions {
    fn prepare(&self) -> Step<'_> {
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
            let mut reader = Reader::new(Client::new(&self.cluster));
            if expect(reader.catch_up(&self.history, &mut Chance::new(self.seed)).await).is_some() {
                let history = self.history.borrow().clone();
                self.judge(reader, history, "").await;
            }
        })
    }

    /// A commit that was confirmed after the backup began may be missing, but not in part.
    fn check_restored<'a>(&'a self, restored: &'a Restored) -> Step<'a> {
        let History { mut transactions, confirmed_at, .. } = self.history.borrow().clone();
        for (number, _) in confirmed_at.into_iter().filter(|(_, at)| *at >= restored.began) {
            transactions[number].commit = Commit::Unknown;
        }
        let node = restored.node;
        let reader = Reader::new(Client::through(move || node));
        Box::pin(self.judge(
            reader,
            History { transactions, ..History::default() },
            "in a backup, ",
        ))
    }
}

fn expect<T>(answered: Answered<T>) -> Option<T> {
    answered.map_err(|code| story::broken(checks::DENIED, format!("the reader: {code}"))).ok()
}

impl Transactions {
    /// Each seed plays only some of the scripts, and those often. It ends with a commit.
    async fn work(&self, mut worker: Worker) {
        let scripts = [(); 3].map(|()| pick(&mut worker.chance, &Script::ALL));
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
        let mut reader = Reader::new(Client::new(&self.cluster));
        for turn in 0.. {
            reader.read_on(&self.history, turn % OUTPUTS).await?;
            reader::position(&mut reader.client, &self.history, turn % WORKERS, false).await?;
            if self.settings == COMPACTED && chance.below(PASS_ONE_IN) == 0 {
                let request = pb::CompactTopicRequest { name: OUTPUT.into() };
                let pass =
                    async { self.cluster.admin().await.ok()?.compact_topic(request).await.ok() };
                let _ = tokio::time::timeout(crate::cluster::ANSWER_MAX, pass).await;
            }
            self.cluster.pause(&mut chance).await;
        }
        Ok(())
    }

    async fn judge(&self, mut reader: Reader, history: History, place: &str) {
        let history = RefCell::new(history);
        let Some(mut run) = expect(read(&mut reader, &history).await) else { return };
        run.history = history.into_inner();
        if !self.settings.is_empty() {
            // Passes and uploads leave out what was aborted.
            let committed = |(_, output): &(i64, history::Output)| {
                run.logs[output.partition()].committed.iter().any(|(_, it)| it == output)
            };
            run.history.stored.retain(committed);
        }
        for (rule, found) in checks::check(&run).0 {
            story::broken(&format!("{place}{rule}"), &found[0]);
        }
    }
}

/// Reads the logs and the positions.
async fn read(reader: &mut Reader, history: &RefCell<History>) -> Answered<Run> {
    let mut run = Run::default();
    for partition in 0..OUTPUTS {
        run.logs.push(reader.log(partition).await?);
    }
    for worker in 0..WORKERS {
        run.positions.push(reader::position(&mut reader.client, history, worker, false).await?);
    }
    Ok(run)
}
