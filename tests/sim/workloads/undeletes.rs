//! The topics of `interleaving`, deleted and undeleted between its steps. Meanwhile transactions end, replicas move, a
//! backup runs, and a *namesake*, another topic with the same name, is created, written and purged.

use super::erasure::{self, IN_JOURNAL, IN_STORE, PurgedTopics};
use super::interleaving::{Driver, TopicNames, check_all, check_backup, check_tier, probe};
use super::{Kind, Step, Workload};
use crate::cluster::{Cluster, connect, is_not_found, rpc_address, unless_it_exists};
use crate::kafka::Client;
use crate::operator::{apply_conclusively, moves, unless_it_is_gone};
use crate::regressions::undeletes::set_grace;
use crate::rights::client_options;
use crate::story;
use duramen::testing::Chance;
use duramen_backup::{self as backup, ClusterBackupOptions, Manifest, ProgressReporter};
use duramen_client::Admin;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_store::Store;
use std::cell::Cell;
use std::rc::Rc;
use tokio::sync::Mutex;

pub const KIND: Kind = Kind {
    name: "undeletes",
    fits: |shape| !shape.is_fault_free,
    needs_fixed_members: false,
    counters: &[
        UNDELETED,
        WITH_OPEN_TRANSACTION,
        RENAMED,
        PURGED,
        MOVED,
        BACKUPS,
        IN_JOURNAL,
        IN_STORE,
    ],
    create: |cluster, mut chance| {
        Box::new(Undeletes {
            seed: chance.next_u64(),
            driver: Mutex::new(Driver::new(&cluster, TOPICS, chance)),
            cluster,
            store: Store::in_memory().0,
            purged: PurgedTopics::default(),
            must_stop: Cell::default(),
            is_lost: Cell::default(),
        })
    },
};

const UNDELETED: &str = "topics undeleted";
const WITH_OPEN_TRANSACTION: &str = "topics deleted during a transaction";
const RENAMED: &str = "topics undeleted under another name";
const PURGED: &str = "topics purged";
const MOVED: &str = "topics deleted during a move";
const BACKUPS: &str = "backups beside a deleted topic";
const TOPICS: TopicNames = ["undone", "undone-tiered", "undone-table"];
const OTHER_NAME: &str = "undone-elsewhere";
const STEPS_PER_DELETION: usize = 8;
const READS_PER_UNDELETE: usize = 3;

struct Undeletes {
    cluster: Rc<Cluster>,
    seed: u64,
    driver: Mutex<Driver>,
    store: Store,
    purged: PurgedTopics,
    must_stop: Cell<bool>,
    /// The controller has had to purge one of the model's topics, for a reason that it names.
    is_lost: Cell<bool>,
}

impl Workload for Undeletes {
    fn prepare(&self) -> Step<'_> {
        Box::pin(async {
            set_grace(&self.cluster).await;
            self.driver.lock().await.prepare().await;
        })
    }

    fn load(&self) -> Step<'_> {
        Box::pin(async {
            let chance = &mut Chance::new(self.seed);
            let reader = &mut Client::new(&self.cluster);
            while !self.must_stop.get() && !self.is_lost.get() {
                let mut driver = self.driver.lock().await;
                driver.take_steps(STEPS_PER_DELETION).await;
                Box::pin(self.delete_and_undelete(&mut driver, chance)).await;
                for _ in (0..READS_PER_UNDELETE).filter(|_| !self.is_lost.get()) {
                    probe(&driver.model, reader, self.cluster.any_node(), chance).await;
                }
                drop(driver);
                self.cluster.pause(chance).await;
            }
        })
    }

    /// A round waits until all nodes have seen each of its steps, so a majority is not enough.
    fn progress(&self) -> Step<'_> {
        Box::pin(async {})
    }

    fn finish(&self) -> Step<'_> {
        self.must_stop.set(true);
        Box::pin(async { self.driver.lock().await.end_all_transactions().await })
    }

    fn check(&self) -> Step<'_> {
        Box::pin(async {
            self.purged.check_nodes(&self.cluster, OTHER_NAME).await;
            let emptied = self.purged.delete_objects(&self.cluster).await;
            if self.is_lost.get() {
                return;
            }
            let driver = self.driver.lock().await;
            check_all(&self.cluster, &driver.model, &self.cluster.nodes()).await;
            check_tier(&self.cluster, &driver.model).await;
            let manifest = self.cluster.retry("a backup", async || self.back_up().await).await;
            check_backup(&self.store, &manifest, &driver.model.restored()).await;
            self.purged.check_backup(&manifest);
            erasure::check_no_objects(&self.cluster, &emptied).await;
        })
    }
}

impl Undeletes {
    async fn delete_and_undelete(&self, driver: &mut Driver, chance: &mut Chance) {
        let index = chance.below(TOPICS.len() as u64) as usize;
        let log = &driver.model.logs[index];
        let name = log.topic;
        let partition = log.partition;
        let is_open = log.stable() < log.end;
        let id = self.id_of(name).await;
        let may_move = self.cluster.nodes().len() > 3 && !self.cluster.shape.changes_members;
        let topology = self.cluster.topology.try_lock().ok().filter(|_| may_move && chance.coin());
        if topology.is_some() {
            let nodes = moves::draw_nodes(&self.cluster, 3, chance);
            moves::start(&self.cluster, name, partition as u32, &nodes).await;
            story::count(MOVED, 1);
        }
        self.delete(name).await;
        story::count(WITH_OPEN_TRANSACTION, is_open.into());
        if chance.coin() {
            driver.end_some_transaction().await;
        }
        if chance.below(4) == 0
            && let Ok(manifest) = self.back_up().await
        {
            if manifest.partitions.iter().any(|partition| partition.topic.0 == id) {
                story::broken("a backup lacks deleted topics", name);
            }
            story::count(BACKUPS, 1);
        }
        if chance.coin() {
            let partitions = partition as u32 + 1;
            let namesake = self.create(name, partitions + erasure::PARTITIONS).await;
            erasure::write(&self.cluster, name, namesake, partitions, chance).await;
            driver.commit_to_namesake(index).await;
            self.purge_namesake(name, namesake, chance).await;
        }
        self.is_lost.set(!self.undelete(name, id, name).await);
        story::count(UNDELETED, (!self.is_lost.get()).into());
        if topology.is_some() {
            moves::release_all(&self.cluster).await;
        }
    }

    /// Purges a live topic, or deletes it first, and may undelete it under another name in between.
    async fn purge_namesake(&self, name: &str, id: u32, chance: &mut Chance) {
        let mut name = name;
        if chance.below(3) > 0 {
            self.delete(name).await;
            if chance.coin() && self.undelete(name, id, OTHER_NAME).await {
                name = OTHER_NAME;
                story::count(RENAMED, 1);
            }
        }
        let purge = async |mut admin: Admin| {
            let request = pb::PurgeTopicRequest { name: name.into(), id };
            unless_it_is_gone(admin.purge_topic(request).await)
        };
        self.change(&format!("{name} ({id}) is purged"), purge).await;
        self.purged.add(&self.cluster, id);
        story::count(PURGED, 1);
    }

    async fn create(&self, name: &str, partitions: u32) -> u32 {
        let tiering = self.cluster.shape.has_store.then_some(("local_retention_bytes", "1KiB"));
        let values = tiering.into_iter().map(|(key, value)| (key.into(), value.into())).collect();
        let settings = Some(pb::TopicSettings { values });
        let request = pb::CreateTopicRequest {
            name: name.into(),
            partitions,
            settings,
            ..Default::default()
        };
        let create =
            async |mut admin: Admin| unless_it_exists(admin.create_topic(request.clone()).await);
        self.change(&format!("another {name} is created"), create).await;
        self.id_of(name).await
    }

    async fn delete(&self, name: &str) {
        let delete = async |mut admin: Admin| {
            unless_it_is_gone(
                admin.delete_topic(pb::DeleteTopicRequest { name: name.into() }).await,
            )
        };
        self.change(&format!("{name} is deleted"), delete).await;
    }

    /// Returns `false` if the controller has purged the topic early.
    async fn undelete(&self, name: &str, id: u32, to: &str) -> bool {
        let request = pb::UndeleteTopicRequest {
            name: name.into(),
            id,
            new_name: to.into(),
            ..Default::default()
        };
        let undelete = async |mut admin: Admin| match admin.undelete_topic(request.clone()).await {
            Err(error) if is_not_found(&error) => {
                let listed = admin.list_deleted_topics(pb::ListDeletedTopicsRequest {}).await?;
                Ok(listed.purged_early.into_iter().find(|it| it.id == id))
            }
            undeleted => undeleted.map(|_| None),
        };
        if let Some(purge) = self.change(&format!("{name} comes back as {to}"), undelete).await {
            story::say(format!("{name} was purged, because {}", purge.purge_reason));
            return false;
        }
        let found = self.id_of(to).await;
        if found != id {
            story::broken("an undeleted topic keeps its id", format!("{to} is {found}, not {id}"));
        }
        true
    }

    /// Makes a change, and waits until it can no longer arrive a second time, and all nodes know of it.
    async fn change<T>(
        &self,
        what: &str,
        call: impl AsyncFn(Admin) -> Result<T, duramen_client::ClientError>,
    ) -> T {
        self.cluster.beginnings.send_replace(self.cluster.any_node());
        let response = apply_conclusively(&self.cluster, what, call).await;
        let confirm = async || {
            for node in self.cluster.nodes() {
                let mut admin = connect(node, client_options()).await?.admin();
                let listed = admin.list_deleted_topics(pb::ListDeletedTopicsRequest {}).await;
                listed.map_err(|error| format!("n{node}: {error}"))?;
            }
            Ok(())
        };
        self.cluster.retry("all nodes have the change", confirm).await;
        story::say(what);
        response
    }

    async fn id_of(&self, name: &str) -> u32 {
        let describe = async |mut admin: Admin| {
            admin.list_deleted_topics(pb::ListDeletedTopicsRequest {}).await?;
            admin.describe_topic(describing(name)).await
        };
        self.cluster.administer(&format!("{name} is described"), describe).await.id
    }

    async fn back_up(&self) -> Result<Manifest, String> {
        let source = ClusterBackupOptions {
            addresses: self.cluster.nodes().into_iter().map(rpc_address).collect(),
            options: client_options(),
            is_full: false,
            run: Default::default(),
        };
        let progress = ProgressReporter::default();
        let created = Box::pin(backup::create(&self.store, &source, &progress)).await;
        created.map_err(|error| error.to_string())
    }
}

fn describing(name: &str) -> pb::DescribeTopicRequest {
    pb::DescribeTopicRequest { name: name.into() }
}
