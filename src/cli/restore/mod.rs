//! `duramen restore`: builds the data directory of a new cluster's first node from a backup, keeps a standby up to
//! date, or restores topics into a running cluster.

mod into_cluster;
mod notes;
mod recover;
mod retention;
mod standby;

pub use recover::{RecoverArgs, run_recover};

use super::backup::failure::backup_failure;
use super::store_flags::ObjectStoreFlags;
use clap::ArgGroup;
use duramen::node::process_clock;
use duramen_backup::restore::{
    LoweredPosition, OFFSET_GAP_MAX, OffsetGap, OnProgress, RestoreError, RestoreScope, Restored,
    RestoredAccess, check_target, end_access_control, end_retention, restore,
};
use duramen_backup::{self as backup, BackupError, Manifest, other_clusters};
use duramen_commands::support::progress::ProgressLine;
use duramen_commands::support::{path, stdout};
use duramen_commands::{ClusterAddress, Failure, FailureClass, block_on};
use duramen_model::escape::one_line;
use duramen_model::{Timestamp, TopicName, format_size, with_causes};
use duramen_ops::data_dir::{STANDBY, is_initialised};
use duramen_store::Store;
use serde_json::json;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::runtime::Handle;

/// The maximum number of other backups to search when the chosen backup lacks a requested topic.
const SEARCHED_BACKUPS_MAX: usize = 1000;
/// The maximum number of backups that the error for a missing topic suggests.
const LISTED_BACKUPS_MAX: usize = 3;
const INTO_CLUSTER_HEADING: &str = "Into the running cluster";
const STANDBY_HEADING: &str = "A standby";

/// The arguments of `duramen restore`.
#[derive(Debug, clap::Args)]
#[command(group(ArgGroup::new("target").required(true).args(["data_dir", "into_cluster"])))]
#[command(group(ArgGroup::new("topics").args(["topic", "all_topics"])))]
#[command(override_usage = "duramen restore [OPTIONS] <URL> <--data-dir <DIR>|--into-cluster>")]
pub struct RestoreArgs {
    /// Location of the backups: a directory, or s3://BUCKET/PREFIX.
    #[arg(required_unless_present = "finish")]
    url: Option<String>,
    /// The data directory of the new node. It must be new or empty.
    #[arg(long, value_name = "DIR", value_parser = path::path(), conflicts_with_all = ["addr", "new_name", "all_topics", "no_positions", "positions", "no_schemas"])]
    data_dir: Option<PathBuf>,
    /// The backup to restore, as shown by `duramen backup list` [default: the newest, if all are of one cluster].
    #[arg(long, value_name = "NAME")]
    backup: Option<String>,
    /// Restore the newest backup of this cluster, as shown by `duramen backup list`.
    #[arg(long, value_name = "ID", allow_hyphen_values = true, conflicts_with_all = ["backup", "finish"])]
    cluster_id: Option<String>,
    /// Restore only this topic and the consumer groups' committed offsets for it; repeatable. With --data-dir, all
    /// users and ACLs are still restored. To restore a work queue namespace, name the topic that stores it.
    #[arg(long, value_name = "TOPIC", value_parser = TopicName::new)]
    topic: Vec<TopicName>,
    /// Disable retention by removing `delete` from each topic's `cleanup` setting. Otherwise, records that exceed the
    /// retention age or size are deleted within seconds.
    #[arg(long)]
    no_retention: bool,
    /// Restore even if retention will delete all records of a partition at once.
    #[arg(long, conflicts_with_all = ["no_retention", "follow"])]
    apply_retention: bool,
    /// Accept a copy of Kafka that was made without --final, and so may lack records.
    #[arg(long, conflicts_with = "follow")]
    rehearsal: bool,
    /// Go on without the topics that cannot be restored under their own names.
    #[arg(long, conflicts_with = "follow")]
    force: bool,
    #[command(flatten)]
    gap: GapArgs,
    /// Turn access control off in the new cluster, so that every client has full access.
    #[arg(long, conflicts_with_all = ["into_cluster", "follow"])]
    no_access_control: bool,
    /// Print JSON.
    #[arg(long)]
    json: bool,
    /// Print human-readable text. This is the default.
    #[arg(long, conflicts_with = "json")]
    table: bool,
    /// Restore the topics into the running cluster at --addr. They become visible to clients once they are complete and
    /// replicated.
    #[arg(long, requires = "topics", help_heading = INTO_CLUSTER_HEADING)]
    into_cluster: bool,
    /// Restore the topic under this name.
    #[arg(long = "as", value_name = "NEW", value_parser = TopicName::new, conflicts_with = "all_topics", help_heading = INTO_CLUSTER_HEADING)]
    new_name: Option<TopicName>,
    /// Restore all topics in the backup, except internal topics, `log` and `_audit`.
    #[arg(long, help_heading = INTO_CLUSTER_HEADING)]
    all_topics: bool,
    /// Do not restore the groups' committed offsets (positions). This is the default with --as.
    #[arg(long, help_heading = INTO_CLUSTER_HEADING)]
    no_positions: bool,
    /// With --as, restore the committed offsets too, for groups that will move to the copy.
    #[arg(long, conflicts_with = "no_positions", help_heading = INTO_CLUSTER_HEADING)]
    positions: bool,
    /// Do not restore schemas. The records are restored even if their schema ids refer to different schemas in the
    /// running cluster's registry.
    #[arg(long, help_heading = INTO_CLUSTER_HEADING)]
    no_schemas: bool,
    /// Run as a standby: keep the data directory up to date with a cluster's newest backup. If the URL holds backups of
    /// several clusters, select one with --cluster-id, or by passing one of its backups to --backup.
    #[arg(long, conflicts_with_all = ["into_cluster", "topic", "no_retention", "offset_gap", "reuse_offsets"], help_heading = STANDBY_HEADING)]
    follow: bool,
    /// Interval between checks for a newer backup [default: 2s].
    #[arg(long, value_name = "TIME", value_parser = super::backup::parse_interval, requires = "follow", help_heading = STANDBY_HEADING)]
    every: Option<Duration>,
    /// Serve /metrics, including the standby's lag, at this address.
    #[arg(long, value_name = "IP:PORT", requires = "follow", help_heading = STANDBY_HEADING)]
    metrics_addr: Option<SocketAddr>,
    /// Turn a standby's directory (see --follow) into a data directory on which a node can start. If a URL is given,
    /// the newest backup is fetched first.
    #[arg(long, conflicts_with_all = ["into_cluster", "follow", "backup"], help_heading = STANDBY_HEADING)]
    finish: bool,
    #[command(flatten)]
    cluster: ClusterAddress,
    #[command(flatten)]
    flags: ObjectStoreFlags,
}

/// The options that decide where partitions continue after records were lost.
#[derive(Debug, clap::Args)]
#[command(about = None, long_about = None)]
struct GapArgs {
    /// Leave this many offsets unused in each partition. It must exceed the number of records that were lost [default:
    /// a billion or more, and enough to continue above all earlier restores].
    #[arg(long, value_name = "OFFSETS", value_parser = clap::value_parser!(u64).range(..=OFFSET_GAP_MAX))]
    offset_gap: Option<u64>,
    /// Continue at this offset or above. The command that resumes a restore has it.
    #[arg(long, hide = true, requires = "offset_gap", value_parser = clap::value_parser!(u64).range(..=OFFSET_GAP_MAX))]
    offset_floor: Option<u64>,
    /// Leave no gap. New records take the offsets of lost ones, so a consumer that keeps its own offsets may miss them.
    #[arg(long, conflicts_with = "offset_gap")]
    reuse_offsets: bool,
}

impl GapArgs {
    /// Returns the gap, if the user has chosen one.
    fn chosen(&self) -> Option<OffsetGap> {
        let size = self.offset_gap.or(self.reuse_offsets.then_some(0))?;
        Some(OffsetGap { size, floor: self.offset_floor.unwrap_or(0) })
    }
}

/// Runs `duramen restore`.
pub fn run_restore(args: RestoreArgs) -> Result<(), Failure> {
    let store = args.url.as_deref().map(|url| args.flags.open(url)).transpose()?;
    let (store, directory) = match (store, args.data_dir.clone()) {
        (store, Some(directory)) if args.finish => return standby::finish(args, store, directory),
        (Some(store), None) => return block_on(into_cluster::run(&args, &store)),
        (Some(store), Some(directory)) => (store, directory),
        (None, _) => {
            return Err(Failure::new(FailureClass::BadInput, "give the URL of the backups"));
        }
    };
    if args.follow {
        return block_on(standby::follow(&args, &store, &directory));
    }
    check_target(&directory).map_err(restore_failure)?;
    run_blocking(Box::new(move |runtime| {
        let manifest = runtime.block_on(args.load_manifest(&store))?;
        args.build(manifest, &directory, |manifest, scope, show| {
            restore((&store, runtime), manifest, scope, &directory, show)
        })
    }))
}

impl RestoreArgs {
    /// Returns whether the user has named a backup or its cluster.
    fn names_source(&self) -> bool {
        self.backup.is_some() || self.cluster_id.is_some()
    }

    /// Loads the backup that `--backup` or `--cluster-id` selects, or else the newest.
    async fn open_backup(&self, store: &Store) -> Result<Manifest, BackupError> {
        match &self.cluster_id {
            Some(cluster_id) => backup::open_newest_of(store, cluster_id).await,
            None => backup::open(store, self.backup.as_deref()).await,
        }
    }

    /// Loads the backup to restore, and checks that it has the requested topics.
    async fn load_manifest(&self, store: &Store) -> Result<Manifest, Failure> {
        let manifest = self.open_backup(store).await.map_err(backup_failure)?;
        if !self.names_source() {
            check_only_cluster(store, &manifest).await?;
        }
        if self.backup.is_none() {
            notes::check_later_attempt(store, &manifest).await?;
        }
        let known = manifest.snapshot().map(|catalogue| catalogue.topics).unwrap_or_default();
        if let Some(topic) = self.topic.iter().find(|name| !known.contains_key(*name)) {
            return Err(missing_topic_failure(store, &manifest, topic).await);
        }
        Ok(manifest)
    }

    fn offset_gap(&self, manifest: &Manifest) -> OffsetGap {
        self.gap.chosen().unwrap_or_else(|| OffsetGap::for_backup(manifest, process_clock().wall()))
    }

    /// Refuses a restore that would bring back less than the user expects, and prints notes about the rest. `topics`
    /// holds each topic's name in the backup and after the restore.
    fn check(&self, manifest: &Manifest, topics: &[(TopicName, TopicName)]) -> Result<(), Failure> {
        notes::before_restore(manifest, topics, self.rehearsal)?;
        if !self.no_retention && !self.apply_retention {
            retention::check_not_expired(manifest, topics, process_clock().wall(), self.finish)?;
        }
        if !self.no_retention {
            retention::note_over_limit(manifest, topics);
        }
        Ok(())
    }

    /// Calls `build` to create the new node's directory from the manifest, and prints the result.
    fn build(
        &self,
        mut manifest: Manifest,
        directory: &Path,
        build: impl FnOnce(Manifest, RestoreScope<'_>, OnProgress<'_>) -> Result<Restored, RestoreError>,
    ) -> Result<(), Failure> {
        self.check(&manifest, &notes::topics_of_new_node(&manifest, &self.topic, self.force)?)?;
        let scope = RestoreScope { topics: &self.topic, offset_gap: self.offset_gap(&manifest) };
        if self.no_access_control {
            end_access_control(&mut manifest).map_err(restore_failure)?;
        }
        // Ignore an unreadable catalogue here, because `build` reports that error.
        let access = manifest.snapshot().ok();
        let access = access.map(|old| RestoredAccess::of(&old, manifest.settings_access));
        if self.no_retention {
            end_retention(&mut manifest).map_err(restore_failure)?;
        }
        let name = manifest.name.clone();
        let taken = Timestamp(manifest.taken_ms).rfc3339();
        let progress = ProgressLine::begin(Some(manifest.bytes()));
        let restored =
            build(manifest, scope, &|done, total| progress.show(done, total, "restoring".into()));
        progress.end();
        let restored = restored.map_err(restore_failure)?;
        access.into_iter().for_each(note_access);
        if self.json {
            return print_json(&json!({"backup": name, "taken": taken, "restored": restored}));
        }
        let lowered =
            [gap_text(scope.offset_gap), lowered_text(&restored.lowered_positions)].concat();
        let outcome = outcome_text(&restored, directory);
        stdout::write_text(&format!("backup {name}, taken {taken}\n{lowered}{outcome}"))
    }
}

/// Returns the error for a topic that the chosen backup lacks. The error suggests the newest backups that have it.
async fn missing_topic_failure(store: &Store, chosen: &Manifest, topic: &TopicName) -> Failure {
    let names = backup::names(store).await.unwrap_or_default();
    let mut found = Vec::new();
    for name in names.iter().rev().take(SEARCHED_BACKUPS_MAX) {
        let own = backup::open(store, Some(name)).await.ok().and_then(|it| it.of_topic(topic));
        found.extend(own.map(|own| format!("--backup {name} ({} records)", own.records())));
        if found.len() == LISTED_BACKUPS_MAX {
            break;
        }
    }
    let list = format!("`duramen backup list URL --topic {topic}`");
    let advice = if found.is_empty() {
        format!(
            "check the name: no other backup with it was found, and {list} searches all; nothing was changed"
        )
    } else {
        format!("choose one that has it: {}; {list} shows all", found.join(", "))
    };
    Failure::new(
        FailureClass::BadInput,
        format!("there is no topic {topic} in the backup {}", chosen.name),
    )
    .advice(advice)
}

/// Fails if the store has backups of several clusters, because the newest may not be the intended one.
async fn check_only_cluster(store: &Store, newest: &Manifest) -> Result<(), Failure> {
    let (others, fault) = other_clusters(store, newest).await;
    match fault {
        Some(fault) if fault.is_of_store() => return Err(backup_failure(fault)),
        Some(fault) => eprintln!(
            "note: an older backup may belong to another cluster: {}",
            one_line(&with_causes(&fault))
        ),
        None => {}
    }
    if others.is_empty() {
        return Ok(());
    }
    let choice = |cluster_id: &str, taken_ms: i64, records: u64| {
        let taken = Timestamp(taken_ms).rfc3339();
        format!("--cluster-id {} (taken {taken}, with {records} records)", one_line(cluster_id))
    };
    let mut choices = vec![choice(&newest.cluster_id, newest.taken_ms, newest.records())];
    choices.extend(others.iter().map(|it| choice(&it.cluster_id, it.taken_ms, it.records)));
    let error = format!("{} holds backups of {} clusters", store.name(""), choices.len());
    Err(Failure::new(FailureClass::BadInput, error)
        .cause("a node that has lost its disk, and each restored cluster, count as new clusters")
        .advice(format!("choose one, or name a backup with --backup:\n{}", choices.join("\n"))))
}

fn note_access(access: RestoredAccess) {
    match access {
        RestoredAccess::Same => {}
        RestoredAccess::TurnedOn => eprintln!(
            "note: access control is on, because an old node enabled it in its settings. Start \
             the node with its access.admins and keys; `duramen acl off` leaves it to the \
             settings again"
        ),
        RestoredAccess::NeedsPolicy => eprintln!(
            "note: the old nodes may have enforced a policy through their settings, which are not \
             restored. A node enforces the cluster's ACLs unless you give it the old \
             access.model_file and access.policy_file; `duramen acl off` ends that"
        ),
    }
}

type BlockingRestoreTask = Box<dyn FnOnce(&Handle) -> Result<(), Failure> + Send>;

/// Runs blocking work on another thread, while the current thread drives the connections to the store.
fn run_blocking(work: BlockingRestoreTask) -> Result<(), Failure> {
    block_on(async {
        let runtime = Handle::current();
        let done = tokio::task::spawn_blocking(move || work(&runtime)).await;
        done.unwrap_or_else(|error| Err(Failure::new(FailureClass::Runtime, error.to_string())))
    })
}

fn print_json(value: &serde_json::Value) -> Result<(), Failure> {
    stdout::write_json(&format!("{value}\n"))
}

fn gap_text(gap: OffsetGap) -> String {
    match gap.size {
        0 => String::new(),
        _ => "new records follow a gap, so that none takes the offset of a lost one\n".into(),
    }
}

fn lowered_text(lowered_offsets: &[LoweredPosition]) -> String {
    let line = |LoweredPosition { group, topic, partition, from, to }: &LoweredPosition| {
        let group = one_line(group);
        format!(
            "group {group}: its committed offset in {topic}/{partition} is lowered from {from} to \
             {to}\n"
        )
    };
    lowered_offsets.iter().map(line).collect()
}

fn outcome_text(restored: &Restored, directory: &Path) -> String {
    let Restored { cluster_id, bytes, partitions, omitted_topics, .. } = restored;
    let directory = directory.display();
    let size = format_size(*bytes);
    let mut text = format!(
        "{directory} holds the first node of the new cluster {cluster_id}: {} partitions, {size}\n",
        partitions.len()
    );
    if !omitted_topics.is_empty() {
        let names: Vec<_> = omitted_topics.iter().map(TopicName::as_str).collect();
        text += &format!(
            "left out, with the groups' committed offsets in them: {}\n",
            names.join(", ")
        );
    }
    text += &format!(
        "start it:    duramen serve --data-dir {directory}\n\
         add nodes:   with empty directories and --join; those of the old cluster cannot join\n\
         and restart all clients. Each record has only one copy until other nodes have joined.\n"
    );
    text
}

fn restore_failure(error: RestoreError) -> Failure {
    const OTHER_DIRECTORY_ADVICE: &str =
        "choose an empty or a new directory with --data-dir; nothing was changed";
    let text = with_causes(&error);
    let (class, advice) = match error {
        RestoreError::Directory(error) => return error.into(),
        RestoreError::Backup(error) => return backup_failure(error),
        RestoreError::Store(error) => return backup_failure(error.into()),
        RestoreError::NotEmpty { example, .. } if example == STANDBY => (
            FailureClass::CannotCreate,
            "it is a standby: --follow resumes it, and --finish lets a node start".into(),
        ),
        RestoreError::NoStandby { path, .. } if is_initialised(&path) => (
            FailureClass::BadInput,
            format!("start the node: duramen serve --data-dir {}", path.display()),
        ),
        RestoreError::NoStandby { .. } => {
            (FailureClass::BadInput, "name the --data-dir of `duramen restore --follow`".into())
        }
        RestoreError::NotEmpty { .. } | RestoreError::InsideSurvivor { .. } => {
            (FailureClass::CannotCreate, OTHER_DIRECTORY_ADVICE.into())
        }
        RestoreError::InUse { .. } => (FailureClass::CannotCreate, "stop it first".into()),
        RestoreError::NoRoom { .. } | RestoreError::Write(_) => {
            (FailureClass::Io, "check the disk and its free space, and repeat the command".into())
        }
        RestoreError::Catalogue { .. } => {
            (FailureClass::Config, "use another survivor or backup, or a newer duramen".into())
        }
        RestoreError::Unknown { .. } => {
            (FailureClass::BadInput, "check the name; nothing was changed".into())
        }
        RestoreError::NoMember { .. } => {
            let advice = "name the --data-dir of a survivor; a single node needs no recovery";
            (FailureClass::BadInput, advice.into())
        }
        RestoreError::Unreadable { partition, .. } if partition.contains('/') => (
            FailureClass::Io,
            format!(
                "add another survivor and leave out this replica with --without {partition}@NODE, \
                 or give up the partition with --without {partition}"
            ),
        ),
        RestoreError::Unreadable { .. } => {
            (FailureClass::Io, "use another survivor or a backup".into())
        }
        RestoreError::NoStore { .. } => {
            (FailureClass::BadInput, "give the old cluster's store.url with --store".into())
        }
    };
    Failure::new(class, text).advice(advice)
}
