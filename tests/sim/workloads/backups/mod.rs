//! Chains of incremental backups under faults and load. Some backups are killed, fail or are deleted, and all others
//! must stay intact. Some are restored on new machines, where every workload checks them.
//!
//! Between two backups, the workload reshapes a topic of its own, and interleaves transactions on three others. So it
//! knows exactly what each backup must contain.

mod recovery;
mod store_checks;

pub use store_checks::verify;

use super::interleaving::{self, Driver, Model, TopicNames};
use super::{Kind, Restored, Step, Workload};
use crate::cluster::{Cluster, rpc_address};
use crate::faults::Impairment;
use crate::operator::tracked_topic::{TopicModel, TrackedTopic};
use crate::plan::{chance_for, pick, up_to};
use crate::rights::{self, client_options};
use crate::story::{self, PendingOperation};
use duramen::testing::Chance;
use duramen_backup::restore::{RestoreError, Restored as RestoreSummary, restore};
use duramen_backup::{
    self as backup, ClusterBackupOptions, ClusterRestoreOptions, LatestBackupDownloader,
    ProgressReporter, VerifyDepth,
};
use duramen_model::TopicName;
use duramen_sim::{Machine, PowerCutDataLoss, elapsed};
use duramen_store::Store;
use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

pub const KIND: Kind = Kind {
    name: super::BACKUPS,
    fits: |_| true,
    needs_fixed_members: false,
    counters: &[TAKEN, UNFINISHED, DELETED, RESTORED, RECOVERED],
    create: |cluster, mut chance| {
        Box::new(Backups {
            seed: chance.next_u64(),
            driver: Mutex::new(Driver::new(&cluster, TOPICS, chance)),
            cluster,
            topic: TrackedTopic::new("backups"),
            kept: RefCell::default(),
            served_at: Cell::default(),
            is_finishing: Cell::default(),
        })
    },
};

const TAKEN: &str = "backups taken";
const UNFINISHED: &str = "backups failed or abandoned";
const DELETED: &str = "backups deleted";
const RESTORED: &str = "backups restored";
const RECOVERED: &str = "clusters recovered from one node";
const PAUSE_MAX: Duration = Duration::from_secs(3);
/// Some seeds begin with this many backups in a row, so that a chain gets long enough for its files to be merged.
const RAPID_ROUNDS: u32 = 8;
/// About the duration of a backup. Kills and concurrent deletions happen within this time.
const BACKUP_TIME: Duration = Duration::from_millis(300);
/// The first few writes of a backup are its lease and the index, and later ones its files and its manifest.
const FAILING_WRITE_MAX: u64 = 12;
const FULL_ONE_IN: u64 = 8;
/// The machines of the restored nodes.
const MACHINES: Range<usize> = 10..14;
const TOPICS: TopicNames = ["saved", "saved-tiered", "saved-table"];
/// The names under which [`TOPICS`] are restored into a running cluster.
const COPIES: TopicNames = ["copied", "copied-tiered", "copied-table"];
const STEPS_BETWEEN_BACKUPS: [usize; 3] = [3, 10, 25];

struct Backups {
    cluster: Rc<Cluster>,
    seed: u64,
    topic: TrackedTopic,
    driver: Mutex<Driver>,
    /// The backups that have succeeded and were not deleted, oldest first.
    kept: RefCell<Vec<Backup>>,
    /// When the last successful backup began.
    served_at: Cell<Duration>,
    is_finishing: Cell<bool>,
}

#[derive(Clone)]
struct Backup {
    name: String,
    began: Duration,
    ended: Duration,
    topic: TopicModel,
    interleaved: Model,
}

impl Workload for Backups {
    fn prepare(&self) -> Step<'_> {
        Box::pin(async {
            self.topic.create(&self.cluster, &mut chance_for(self.seed, "topic")).await;
            self.driver.lock().await.prepare().await;
        })
    }

    fn load(&self) -> Step<'_> {
        Box::pin(async {
            let chance = &mut Chance::new(self.seed);
            let rapid_rounds = pick(chance, &[0, RAPID_ROUNDS]);
            let standby = Store::in_memory().0;
            let mut downloader = LatestBackupDownloader::open(standby.clone()).await.unwrap();
            let waiting = PendingOperation::new("a backup".into());
            let mut has_failed = false;
            for round in 0.. {
                if round >= rapid_rounds {
                    sleep(up_to(chance, PAUSE_MAX)).await;
                    self.cluster.pause(chance).await;
                }
                Box::pin(self.change_topics(chance)).await;
                // Sabotage must not keep backups from making progress.
                let result = if has_failed {
                    self.take(false).await
                } else {
                    self.take_with_sabotage(chance).await
                };
                has_failed = result.is_err();
                if let Err(error) = result {
                    story::say(format!("the backup fails: {error}"));
                    story::count(UNFINISHED, 1);
                    waiting.note(error);
                }
                if chance.below(3) == 0 {
                    // No backup is running, so every lease counts as expired.
                    let _ = backup::collect(self.store(), Duration::ZERO).await;
                }
                self.verify_kept(VerifyDepth::Sizes).await;
                store_checks::update_standby(&mut downloader, self.store(), &standby).await;
            }
        })
    }

    fn progress(&self) -> Step<'_> {
        // A node that is short of disk space makes backups fail, because it cannot suspend retention.
        if self.cluster.history.affected_any(Impairment::DiskFull, elapsed()..=elapsed()) {
            return Box::pin(async {});
        }
        self.cluster.served_after_now("a backup succeeds", &self.served_at)
    }

    /// Waits for the driver's current steps, because its model would not know the outcome of an abandoned one.
    fn finish(&self) -> Step<'_> {
        self.is_finishing.set(true);
        Box::pin(async { drop(self.driver.lock().await) })
    }

    fn check(&self) -> Step<'_> {
        Box::pin(async {
            let chance = &mut chance_for(self.seed, "check");
            self.cluster.backups.1.fail_change(0);
            store_checks::check_surplus(self.store(), chance).await;
            while self.kept.borrow().len() > MACHINES.len() {
                let index = chance.below(self.kept.borrow().len() as u64 - 1);
                self.delete(index as usize).await;
            }
            store_checks::collect_all_garbage(self.store()).await;
            self.verify_kept(VerifyDepth::Contents).await;
            store_checks::check_damage_is_found(self.store(), chance).await;
            // The restored nodes must know by themselves that access control is on.
            rights::leave_enforcement_to_catalogue();
            let kept = self.kept.borrow().clone();
            for (node, backup) in MACHINES.zip(&kept) {
                restore_as_node(&self.cluster, node, &backup.name, backup.began..backup.ended)
                    .await;
            }
        })
    }

    fn check_restored<'a>(&'a self, restored: &'a Restored) -> Step<'a> {
        Box::pin(async {
            let Backup { name, topic: model, interleaved, .. } =
                self.kept.borrow()[restored.node - MACHINES.start].clone();
            interleaving::check_all(&self.cluster, &interleaved, &[restored.node]).await;
            if self.kept.borrow().last().is_some_and(|newest| newest.name == name) {
                self.check_restore_into(restored.node, &name, interleaved).await;
            }
            model.verify(&self.cluster, &|| restored.node).await;
            let topic = TrackedTopic::from(model);
            let chance = &mut Chance::new(self.seed);
            let produce = async || topic.produce_to_all(restored.node, chance).await;
            self.cluster.retry("a restored node stores new records", produce).await;
        })
    }

    fn check_destructively(&self) -> Step<'_> {
        Box::pin(async {
            if self.cluster.nodes().len() <= recovery::NODES_MAX
                && chance_for(self.seed, "recovery").coin()
            {
                recovery::check(&self.cluster, &mut *self.driver.lock().await).await;
            }
        })
    }
}

impl Backups {
    fn store(&self) -> &Store {
        &self.cluster.backups.0
    }

    async fn change_topics(&self, chance: &mut Chance) {
        let cluster = &*self.cluster;
        for _ in 0..=chance.below(3) {
            if self.topic.produce_to_all(cluster.any_node(), chance).await.is_err() {
                // Take the backup while the fault lasts.
                return;
            }
        }
        if !self.is_finishing.get() {
            self.driver.lock().await.take_steps(pick(chance, &STEPS_BETWEEN_BACKUPS)).await;
        }
        match chance.below(16) {
            0..=2 => self.topic.delete_records(cluster, chance).await,
            3 | 4 => self.topic.change_size_limit(cluster, chance).await,
            5 => self.topic.add_partition(cluster).await,
            6 => self.topic.recreate(cluster, chance).await,
            _ => {}
        }
    }

    /// Takes a backup that may be killed, meet a failing write, or overlap with the deletion of an earlier backup.
    async fn take_with_sabotage(&self, chance: &mut Chance) -> Result<(), String> {
        let take = Box::pin(self.take(chance.below(FULL_ONE_IN) == 0));
        let delay_max = BACKUP_TIME / pick(chance, &[1, 10]);
        let delay = up_to(chance, delay_max);
        let earlier = self.kept.borrow().len();
        match chance.below(12) {
            0 => timeout(delay, take).await.unwrap_or(Err("it is killed".into())),
            1 => tokio::select! {
                result = take => result,
                () = self.until_upload() => Err("it is killed after an upload".into()),
            },
            2 | 3 => {
                self.cluster.backups.1.fail_change(1 + chance.below(FAILING_WRITE_MAX));
                let result = take.await;
                self.cluster.backups.1.fail_change(0);
                result
            }
            4..=6 if earlier > 0 => {
                let prune = async {
                    let _ = timeout(delay, self.until_upload()).await;
                    // The newest backup is the one on which the running backup builds.
                    self.delete(pick(chance, &[0, earlier - 1])).await;
                    let _ = backup::collect(self.store(), backup::LEASE).await;
                };
                tokio::join!(take, prune).0
            }
            _ => take.await,
        }
    }

    /// Waits until the store has another data file.
    async fn until_upload(&self) {
        let count =
            async || self.store().list(store_checks::DATA).await.map_or(0, |files| files.len());
        let before = count().await;
        let began = elapsed();
        while count().await <= before {
            sleep(Duration::from_millis(1) + (elapsed() - began) / 50).await;
        }
    }

    async fn take(&self, is_full: bool) -> Result<(), String> {
        let cluster = &self.cluster;
        let began = elapsed();
        let progress = ProgressReporter::default();
        let addresses = cluster.nodes().into_iter().map(rpc_address).collect();
        let source = ClusterBackupOptions {
            addresses,
            options: client_options(),
            is_full,
            run: Default::default(),
        };
        story::say(if is_full { "a full backup begins" } else { "a backup begins" });
        cluster.beginnings.send_replace(cluster.any_node());
        cluster.hurry();
        let manifest = Box::pin(backup::create(self.store(), &source, &progress)).await;
        let manifest = manifest.map_err(|error| error.to_string())?;
        story::say(format!("it is stored as {}", manifest.name));
        story::count(TAKEN, 1);
        let ended = elapsed();
        let interleaved = self.driver.lock().await.model.restored();
        interleaving::check_backup(self.store(), &manifest, &interleaved).await;
        let mut kept = self.kept.borrow_mut();
        let is_kept = |name: &str| kept.iter().any(|backup| backup.name == name);
        if is_full && manifest.files().any(|(_, file)| is_kept(&file.backup)) {
            story::broken("a full backup shares no file", &manifest.name);
        }
        kept.push(Backup {
            name: manifest.name,
            began,
            ended,
            interleaved,
            topic: self.topic.model(),
        });
        self.served_at.set(began);
        Ok(())
    }

    async fn delete(&self, index: usize) {
        let name = self.kept.borrow_mut().remove(index).name;
        story::say(format!("{name} is deleted"));
        if backup::delete(self.store(), std::slice::from_ref(&name)).await.is_ok() {
            story::count(DELETED, 1);
            if backup::open(self.store(), Some(&name)).await.is_ok() {
                story::broken("a deleted backup is gone", name);
            }
        }
    }

    async fn verify_kept(&self, depth: VerifyDepth) {
        let names: Vec<_> = self.kept.borrow().iter().map(|backup| backup.name.clone()).collect();
        for name in names {
            store_checks::verify(self.store(), &name, depth).await;
        }
    }

    /// Restores the interleaved topics under other names into a running cluster of one node, and checks them there.
    async fn check_restore_into(&self, node: usize, name: &str, mut model: Model) {
        story::say(format!("{TOPICS:?} are restored into n{node}"));
        let manifest = backup::open(self.store(), Some(name)).await.unwrap();
        let mut topics = Vec::new();
        for (log, copy) in model.logs.iter_mut().zip(COPIES) {
            topics.push((TopicName::new(log.topic).unwrap(), TopicName::new(copy).unwrap()));
            log.topic = copy;
        }
        let target = ClusterRestoreOptions {
            addresses: vec![rpc_address(node)],
            options: client_options(),
            topics,
            disables_retention: false,
            restores_offsets: true,
            restores_schemas: false,
            retry_timeout: crate::scenario::PATIENCE,
            offset_gap: Default::default(),
        };
        let progress = ProgressReporter::default();
        match Box::pin(backup::restore_into_cluster(self.store(), &manifest, &target, &progress))
            .await
        {
            Ok(_) => interleaving::check_all(&self.cluster, &model, &[node]).await,
            Err(error) => story::broken("a backup can be restored", error),
        }
    }
}

/// Starts a node from the backup that was taken during `taken`, and adds it to [`Cluster::restored`].
pub async fn restore_as_node(cluster: &Cluster, node: usize, name: &str, taken: Range<Duration>) {
    story::say(format!("{name} is restored as n{node}"));
    let store = cluster.backups.0.clone();
    let manifest = backup::open(&store, Some(name)).await.unwrap();
    let runtime = tokio::runtime::Handle::current();
    let build = move |path: &Path| {
        restore(
            (&store, &runtime),
            manifest,
            duramen_backup::restore::RestoreScope { topics: &[], offset_gap: Default::default() },
            path,
            &|_, _| {},
        )
    };
    let lowered_positions = match start_restored(cluster, node, build).await {
        Ok(restored) => restored.lowered_positions,
        Err(error) => return story::broken("a backup can be restored", error),
    };
    let restored = Restored { node, began: taken.start, ended: taken.end, lowered_positions };
    cluster.restored.borrow_mut().push(restored);
    story::count(RESTORED, 1);
}

/// Builds a node's data directory, and starts the node after a power cut, which the new files must survive.
async fn start_restored(
    cluster: &Cluster,
    node: usize,
    build: impl FnOnce(&Path) -> Result<RestoreSummary, RestoreError> + Send + 'static,
) -> Result<RestoreSummary, RestoreError> {
    let machine = Machine::new(node);
    let path = machine.directory().join("data");
    let building = machine.spawn(move || build(&path));
    while !building.is_finished() {
        sleep(Duration::from_millis(50)).await;
    }
    let summary = building.join().unwrap()?;
    machine.cut_power(PowerCutDataLoss::Lost);
    cluster.start_alone(node);
    Ok(summary)
}
