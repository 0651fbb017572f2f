//! Checks that the records of purged topics disappear from the places that `docs/operate/erase.md` lists.

use crate::cluster::{Cluster, connect};
use crate::regressions::batch_of;
use crate::rights::client_options;
use crate::story;
use duramen::testing::Chance;
use duramen_backup::Manifest;
use duramen_client::Target;
use duramen_sim::Machine;
use futures_util::future::join_all;
use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub const IN_JOURNAL: &str = "purged topics with records in a journal";
pub const IN_STORE: &str = "purged topics with tiered objects";
/// The number of partitions that [`write`] uses. Only partitions that are busy at the same time use the journal.
pub const PARTITIONS: u32 = 2;
/// Begins the value of every record that must be erased.
const MARK: &str = "a record to erase from topic";
const RECORDS_PER_PARTITION: usize = 3;
const FILLER_BYTES: usize = 600;
/// Usually long enough for a node to upload records that exceed their local retention.
const UPLOAD_TIME: Duration = Duration::from_secs(7);
/// A check waits for the journal's files to expire only if that takes no longer.
const JOURNAL_WAIT_MAX: Duration = Duration::from_secs(10);

/// The ids of the topics that were purged.
#[derive(Default)]
pub struct PurgedTopics(RefCell<Vec<u32>>);

/// Writes records that are to be erased. Only the topic `id` may have the partitions from `first` on, because a
/// request can arrive after the name has passed to another topic.
pub async fn write(cluster: &Cluster, name: &str, id: u32, first: u32, chance: &mut Chance) {
    let filler = (0..FILLER_BYTES).map(|_| chance.next_u64() as u8);
    let batch = batch_of(mark_of(id).bytes().chain(filler).collect());
    let write_to = async |partition| {
        let target = Target { topic: name.into(), partition };
        let attempt = async || {
            let mut client = connect(cluster.any_node(), client_options()).await?;
            client.produce_once(&target, batch.clone()).await.map_err(|error| error.to_string())
        };
        for _ in 0..RECORDS_PER_PARTITION {
            cluster.retry("a record to erase is stored", attempt).await;
        }
    };
    join_all((first..first + PARTITIONS).map(write_to)).await;
    if cluster.shape.has_store && chance.below(4) == 0 {
        tokio::time::sleep(UPLOAD_TIME).await;
    }
}

impl PurgedTopics {
    /// Notes a purge that has just happened.
    pub fn add(&self, cluster: &Cluster, id: u32) {
        self.0.borrow_mut().push(id);
        let journals = cluster.nodes().into_iter().map(|node| data_dir(node).join("journal"));
        let mut files = journals.flat_map(|journal| files_below(&journal));
        story::count(IN_JOURNAL, files.any(|file| contains(&file, &mark_of(id))).into());
    }

    /// Waits until no node has a file or a record of these topics. `other_name` is a name that only they have had.
    pub async fn check_nodes(&self, cluster: &Cluster, other_name: &str) {
        let checks_journal = cluster.shape.settings().log.journal_age_max <= JOURNAL_WAIT_MAX;
        let attempt = async || {
            for node in cluster.nodes() {
                self.check_directories(node, other_name)?;
                self.check_contents(node, checks_journal)?;
            }
            Ok(())
        };
        cluster.retry("a purged topic leaves no file and no record", attempt).await;
    }

    /// A crash may leave a replica's marker, which holds only ids.
    fn check_directories(&self, node: usize, other_name: &str) -> Result<(), String> {
        let root = data_dir(node).join("partitions");
        if !root.exists() {
            return Err(format!("n{node} has no {}", root.display()));
        }
        let ids = self.0.borrow();
        let names = ids.iter().map(|id| format!("deleted~{id}")).chain([other_name.into()]);
        let mut files = names.flat_map(|name| files_below(&root.join(name)));
        match files.find(|file| file.file_stem().is_some_and(|stem| stem != "replica")) {
            Some(file) => Err(format!("n{node} has {}", file.display())),
            None => Ok(()),
        }
    }

    fn check_contents(&self, node: usize, checks_journal: bool) -> Result<(), String> {
        let folders = ["partitions"].into_iter().chain(checks_journal.then_some("journal"));
        let mut files = folders.flat_map(|folder| files_below(&data_dir(node).join(folder)));
        match files.find(|file| contains(file, MARK)) {
            Some(file) => Err(format!("a purged record is in {}", file.display())),
            None => Ok(()),
        }
    }

    /// Deletes the topics' objects by hand, as the page advises. Returns the prefixes, which must stay empty.
    pub async fn delete_objects(&self, cluster: &Cluster) -> Vec<String> {
        let cluster_id = cluster.until_whole().await.cluster_id;
        let ids = self.0.borrow().clone();
        let prefixes: Vec<_> = ids.iter().map(|id| format!("{cluster_id}/{id}")).collect();
        for prefix in &prefixes {
            let delete = async || {
                let objects = cluster.tier.0.list(prefix).await?;
                for object in &objects {
                    cluster.tier.0.delete(&object.key).await?;
                }
                Ok::<_, duramen_store::StoreError>(!objects.is_empty())
            };
            let attempt = async || delete().await.map_err(|error| error.to_string());
            story::count(IN_STORE, cluster.retry("objects are deleted", attempt).await.into());
        }
        prefixes
    }

    /// Checks a backup that was taken after all purges.
    pub fn check_backup(&self, manifest: &Manifest) {
        let ids = self.0.borrow();
        if let Some(partition) = manifest.partitions.iter().find(|it| ids.contains(&it.topic.0)) {
            story::broken("a later backup lacks purged topics", partition.topic.0);
        }
    }
}

/// Checks that no node has uploaded anything below the prefixes of [`PurgedTopics::delete_objects`].
pub async fn check_no_objects(cluster: &Cluster, prefixes: &[String]) {
    for prefix in prefixes {
        let list = async || cluster.tier.0.list(prefix).await.map_err(|error| error.to_string());
        let objects = cluster.retry("the store is listed", list).await;
        // The controller's mark is empty, and only says when it has found the objects.
        if let Some(object) = objects.iter().find(|object| !object.key.contains("/deleted/")) {
            story::broken("nothing of a purged topic is uploaded", &object.key);
        }
    }
}

fn mark_of(id: u32) -> String {
    format!("{MARK} {id}.")
}

fn data_dir(node: usize) -> PathBuf {
    Machine::new(node).directory().join("data")
}

fn files_below(directory: &Path) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(directory).into_iter().flatten().flatten().map(|it| it.path());
    paths.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
}

fn contains(file: &Path, text: &str) -> bool {
    let pattern = regex::bytes::Regex::new(&regex::escape(text)).unwrap();
    std::fs::read(file).is_ok_and(|bytes| pattern.is_match(&bytes))
}
