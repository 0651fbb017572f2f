//! Overlapping transactions, plain writes and offset commits on an ordinary topic, a tiered topic and a table.
//!
//! One task plays all clients in turn, so every read has exactly one correct result. This finds the bugs that need a
//! certain order of steps or a combination of features, whereas `transactions` and `keys` find races between clients.
//! The workload `backups` takes the same steps between its backups.

mod driver;
mod model;
mod offsets;
mod producer;
mod reads;
mod stores;

pub use driver::Driver;
pub use model::{Model, TopicNames};
pub use producer::{END_VERSION, Producer};
pub use reads::{check_all, probe};
pub use stores::{check_backup, check_tier};

use super::{Kind, Step, Workload};
use crate::cluster::Cluster;
use crate::kafka::Client;
use bytes::Bytes;
use duramen::testing::Chance;
use duramen_sim::elapsed;
use std::cell::Cell;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::Mutex;

pub const KIND: Kind = Kind {
    name: "interleaving",
    fits: |_| true,
    needs_fixed_members: false,
    counters: &[OVERLAPS, ZOMBIES, OBJECTS],
    create: |cluster, mut chance| {
        Box::new(OverlappingTransactions {
            seed: chance.next_u64(),
            driver: Mutex::new(Driver::new(&cluster, TOPICS, chance)),
            cluster,
            served_at: Cell::default(),
            must_stop: Cell::default(),
        })
    },
};

const OVERLAPS: &str = "batches written behind an open transaction";
const ZOMBIES: &str = "replaced producers refused";
const OBJECTS: &str = "tiered objects compared with a model";
const TOPICS: TopicNames = ["mixed", "mixed-tiered", "mixed-table"];
const STEPS_PER_READ: usize = 2;
const READS_PER_PAUSE: usize = 3;

struct OverlappingTransactions {
    cluster: Rc<Cluster>,
    seed: u64,
    driver: Mutex<Driver>,
    /// When the last completed steps began.
    served_at: Cell<Duration>,
    must_stop: Cell<bool>,
}

fn key_of(number: i64) -> Bytes {
    format!("key-{number}").into()
}

fn draw_from(chance: &mut Chance, range: Range<i64>) -> i64 {
    range.start + chance.below((range.end - range.start) as u64) as i64
}

impl Workload for OverlappingTransactions {
    fn prepare(&self) -> Step<'_> {
        Box::pin(async { self.driver.lock().await.prepare().await })
    }

    fn load(&self) -> Step<'_> {
        Box::pin(async {
            let chance = &mut Chance::new(self.seed);
            let reader = &mut Client::new(&self.cluster);
            while !self.must_stop.get() {
                let mut driver = self.driver.lock().await;
                for _ in 0..READS_PER_PAUSE {
                    let began = elapsed();
                    driver.take_steps(STEPS_PER_READ).await;
                    self.served_at.set(began);
                    reads::probe(&driver.model, reader, self.cluster.any_node(), chance).await;
                }
                drop(driver);
                self.cluster.pause(chance).await;
            }
        })
    }

    fn progress(&self) -> Step<'_> {
        self.cluster.served_after_now("interleaved steps complete", &self.served_at)
    }

    fn finish(&self) -> Step<'_> {
        self.must_stop.set(true);
        Box::pin(async { self.driver.lock().await.end_all_transactions().await })
    }

    fn check(&self) -> Step<'_> {
        Box::pin(async {
            let driver = self.driver.lock().await;
            check_all(&self.cluster, &driver.model, &self.cluster.nodes()).await;
            stores::check_tier(&self.cluster, &driver.model).await;
        })
    }
}
