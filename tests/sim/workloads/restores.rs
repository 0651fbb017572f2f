//! A topic that is deleted and restored into the cluster, again and again. To every client it is absent or whole.
//! Before that, a topic of another cluster is restored, which must bring its schema.

use super::{Kind, Step, Workload, foreign_topic};
use crate::cluster::{ANSWER_MAX, Cluster, connect, machine_of, rpc_address};
use crate::operator::tracked_topic::{delete_records, random_text, read_values};
use crate::plan::up_to;
use crate::rights::client_options;
use crate::{kafka, story};
use bytes::Bytes;
use duramen::log::batch::BatchBuilder;
use duramen::testing::Chance;
use duramen_backup::{
    self as backup, BackupError, ClusterBackupOptions, ClusterRestoreOptions, Manifest,
    ProgressReporter,
};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{Admin, ClientError, Target};
use duramen_model::{Clock, Record, SystemClock, TopicName};
use duramen_store::Store;
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

pub const KIND: Kind = Kind {
    name: super::RESTORES,
    fits: |_| true,
    needs_fixed_members: false,
    counters: &[RESTORED, CONTINUED, ABSENT],
    create: |cluster, mut chance| {
        let (backup, stored, name, is_last, has_ended) = Default::default();
        Box::new(Restores {
            cluster,
            seed: chance.next_u64(),
            backup,
            foreign_backup: OnceCell::new(),
            stored,
            name,
            is_last,
            has_ended,
        })
    },
};

const RESTORED: &str = "topics restored into the cluster";
const CONTINUED: &str = "restores into the cluster interrupted";
const ABSENT: &str = "looks at a topic that is being restored";
const WHOLE: &str = "a restored topic is absent or whole";
const TOPIC: &str = "comes-back";
const GROUP: &str = "of-restored-topics";
const PARTITIONS: u32 = 2;
const RECORDS: u32 = 12;
/// Large enough for a partition's file to be uploaded in several parts, if the seed shrinks them.
const VALUE_BYTES: usize = 8_000;
const COMMITTED_OFFSET: i64 = 3;
/// The records of partition 0 before this offset are deleted before the backup.
const START_OFFSET: u64 = 2;
const SETTING: (&str, &str) = ("delete.retention.ms", "123456");
const ABANDON_AFTER_MAX: Duration = Duration::from_millis(1500);
const LOOK_INTERVAL: Duration = Duration::from_millis(150);

struct Restores {
    cluster: Rc<Cluster>,
    seed: u64,
    backup: OnceCell<Manifest>,
    foreign_backup: OnceCell<(Store, Manifest)>,
    /// The acknowledged values, by partition and offset.
    stored: RefCell<BTreeMap<(u32, u64), Bytes>>,
    /// The topic's present name.
    name: RefCell<String>,
    is_last: Cell<bool>,
    has_ended: Cell<bool>,
}

impl Workload for Restores {
    fn prepare(&self) -> Step<'_> {
        Box::pin(async {
            let cluster = &self.cluster;
            drop(self.foreign_backup.set(foreign_topic::back_up(cluster).await));
            cluster.admit_application().await;
            cluster.create_topic(TOPIC, PARTITIONS, &[SETTING]).await;
            self.name.replace(TOPIC.into());
            let chance = &mut Chance::new(!self.seed);
            for number in 0..RECORDS {
                let value = random_text(chance, VALUE_BYTES);
                self.append(TOPIC, number % PARTITIONS, value.into()).await;
            }
            delete_records(cluster, TOPIC, 0, START_OFFSET).await;
            self.stored.borrow_mut().retain(|key, _| *key >= (0, START_OFFSET));
            let mut client = kafka::Client::new(cluster);
            client.commit(GROUP, (-1, ""), (TOPIC, 1), COMMITTED_OFFSET).await.unwrap();
            while self.backup.get().is_none() {
                let source = ClusterBackupOptions {
                    addresses: self.addresses(),
                    options: client_options(),
                    is_full: false,
                    run: Default::default(),
                };
                match Box::pin(backup::create(
                    &cluster.backups.0,
                    &source,
                    &ProgressReporter::default(),
                ))
                .await
                {
                    Ok(manifest) => drop(self.backup.set(manifest)),
                    Err(_) => sleep(Duration::from_secs(1)).await,
                }
            }
        })
    }

    fn load(&self) -> Step<'_> {
        Box::pin(async {
            let chance = &mut Chance::new(self.seed);
            let (store, manifest) = self.foreign_backup.get().unwrap();
            let topic = foreign_topic::TOPIC;
            tokio::join!(self.restore(store, manifest, topic, topic, chance), async {
                self.until_shown(topic, 0).await;
                foreign_topic::check_schema(&self.cluster).await;
            });
            let store = &self.cluster.backups.0;
            let manifest = self.backup.get().unwrap();
            for round in 0.. {
                let old = self.name.borrow().clone();
                let old_id = self.id_of(&old).await;
                // A deletion without an answer may arrive after the restore.
                if !self.cluster.delete_topic(&old).await || chance.below(4) == 0 {
                    self.name.replace(format!("{TOPIC}-{round}"));
                }
                let name = self.name.borrow().clone();
                let restore = self.restore(store, manifest, TOPIC, &name, chance);
                tokio::join!(restore, self.until_visible(&name, old_id));
                story::count(RESTORED, 1);
                if self.is_last.get() {
                    break;
                }
                self.cluster.pause(chance).await;
            }
            self.has_ended.set(true);
        })
    }

    /// A restore waits for a node that has the only replica of a partition, so a majority is not enough.
    fn progress(&self) -> Step<'_> {
        Box::pin(async {})
    }

    fn finish(&self) -> Step<'_> {
        self.is_last.set(true);
        let attempt = async || self.has_ended.get().then_some(()).ok_or("not yet".into());
        Box::pin(self.cluster.retry("the last restore ends", attempt))
    }

    fn check(&self) -> Step<'_> {
        Box::pin(async {
            let status = self.cluster.until_whole().await;
            let name = self.name.borrow().clone();
            let topic = status.topics.iter().find(|topic| topic.name == name).unwrap();
            let setting = topic.settings.as_ref().and_then(|it| it.values.get(SETTING.0));
            if setting.is_none_or(|value| value != SETTING.1)
                || topic.partitions.len() != PARTITIONS as usize
                || topic.replication_factor < 3
            {
                story::broken(
                    "a restored topic keeps its shape and settings",
                    format!("{topic:?}"),
                );
            }
            for placement in &topic.partitions {
                // It must come after the restored records.
                self.append(&name, placement.partition, "new".into()).await;
                for replica in &placement.replicas {
                    let node = machine_of(&status, replica.node);
                    let attempt =
                        async || self.check_records(node, &name, placement.partition).await;
                    self.cluster.retry("the restored topic is read", attempt).await;
                }
            }
            self.check_committed_offset(&name).await;
        })
    }
}

impl Restores {
    fn addresses(&self) -> Vec<String> {
        self.cluster.nodes().into_iter().map(rpc_address).collect()
    }

    async fn id_of(&self, name: &str) -> u32 {
        let describe = async |admin: Admin| describe(admin, name).await;
        self.cluster.administer("the topic is described", describe).await
    }

    async fn append(&self, topic: &str, partition: u32, value: Bytes) {
        let target = Target { topic: topic.into(), partition };
        let mut builder = BatchBuilder::new();
        builder.push(&Record::of_value(value.clone(), SystemClock::new().wall())).unwrap();
        let batch = builder.finish().unwrap().into_bytes();
        let attempt = async || {
            let mut client = connect(self.cluster.next_node(), client_options()).await?;
            client.produce_once(&target, batch.clone()).await.map_err(|error| error.to_string())
        };
        let offset = self.cluster.retry("a record is stored", attempt).await.base_offset.0;
        if self.stored.borrow_mut().insert((partition, offset), value).is_some() {
            story::broken(WHOLE, format!("{topic}/{partition} has given out {offset} again"));
        }
    }

    /// Runs the command until it succeeds, and kills some runs.
    async fn restore(
        &self,
        store: &Store,
        manifest: &Manifest,
        from: &str,
        name: &str,
        chance: &mut Chance,
    ) {
        let waiting = story::PendingOperation::new(format!("the restore of {name}"));
        let mut has_run = false;
        loop {
            let target = ClusterRestoreOptions {
                addresses: self.addresses(),
                options: client_options(),
                topics: vec![(TopicName::new(from).unwrap(), TopicName::new(name).unwrap())],
                disables_retention: false,
                restores_offsets: true,
                restores_schemas: true,
                retry_timeout: Duration::from_secs(10),
                offset_gap: Default::default(),
            };
            let is_abandoned = chance.below(3) == 0;
            let time = if is_abandoned { up_to(chance, ABANDON_AFTER_MAX) } else { Duration::MAX };
            story::say(format!("a restore of {name} begins"));
            self.cluster.beginnings.send_replace(self.cluster.any_node());
            let meter = ProgressReporter::default();
            let restoring =
                Box::pin(backup::restore_into_cluster(store, manifest, &target, &meter));
            let error = match timeout(time, restoring).await {
                Ok(Ok(_)) => return story::say(format!("{name} is restored")),
                Ok(Err(BackupError::TopicExists { .. })) if has_run => return,
                Ok(Err(error @ BackupError::TopicExists { .. })) => {
                    return story::broken("a deleted topic can be restored", error);
                }
                Ok(Err(error)) => error.to_string(),
                Err(_) => "it is killed".into(),
            };
            story::say(format!("the restore ends: {error}"));
            story::count(CONTINUED, 1);
            waiting.note(error);
            has_run = true;
            sleep(Duration::from_millis(300)).await;
        }
    }

    /// Asks one node after the other, until one shows a newer topic than `old_id`.
    async fn until_shown(&self, name: &str, old_id: u32) {
        loop {
            let node = self.cluster.next_node();
            let look = async {
                describe(connect(node, client_options()).await.ok()?.admin(), name).await.ok()
            };
            if timeout(ANSWER_MAX, look).await.ok().flatten().is_some_and(|id| id > old_id) {
                story::say(format!("n{node} shows {name}"));
                break;
            }
            story::count(ABSENT, 1);
            sleep(LOOK_INTERVAL).await;
        }
    }

    /// Once a node shows the topic, all of it must be there.
    async fn until_visible(&self, name: &str, old_id: u32) {
        self.until_shown(name, old_id).await;
        self.check_committed_offset(name).await;
        for partition in 0..PARTITIONS {
            let attempt =
                async || self.check_records(self.cluster.next_node(), name, partition).await;
            self.cluster.retry("the restored topic is read", attempt).await;
        }
    }

    async fn check_committed_offset(&self, name: &str) {
        let found = kafka::Client::new(&self.cluster).position(GROUP, (name, 1), false).await;
        if !matches!(found, Ok((COMMITTED_OFFSET, _))) {
            story::broken(WHOLE, format!("the committed offset in {name} is {found:?}"));
        }
    }

    /// A linearizable read must have each acknowledged record at its offset.
    async fn check_records(&self, node: usize, name: &str, partition: u32) -> Result<(), String> {
        let found = read_values(node, name, partition).await?;
        if partition == 0 && found.range(..START_OFFSET).next().is_some() {
            story::broken("deleted records are not restored", format!("n{node}, {name}/0"));
        }
        let stored = self.stored.borrow();
        let mut own = stored.range((partition, 0)..(partition + 1, 0));
        if let Some(((_, offset), _)) = own.find(|((_, at), value)| found.get(at) != Some(value)) {
            story::broken(WHOLE, format!("n{node} lacks offset {offset} of {name}/{partition}"));
        }
        Ok(())
    }
}

/// The number of a topic.
async fn describe(mut admin: Admin, name: &str) -> Result<u32, ClientError> {
    Ok(admin.describe_topic(pb::DescribeTopicRequest { name: name.into() }).await?.id)
}
