//! `duramen restore` and `duramen recover`: build the data directory of a new cluster's first node.

use super::backup::failure::of_backup;
use super::cluster::consent::Consent;
use super::progress::Progress;
use super::store_flags::StoreFlags;
use super::{Class, Failure, block_on, path, stdout, table};
use duramen::backup::{Manifest, other_clusters};
use duramen::model::escape::one_line;
use duramen::model::{Timestamp, TopicName, with_causes};
use duramen::node::restore::{
    Findings, FoundPartition, LoweredPosition, RestoreError, Restored, RestoredAccess, Survivor,
    check_target, end_retention, restore,
};
use duramen_store::Store;
use serde_json::json;
use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use tokio::runtime::Handle;

/// The arguments of `duramen restore`.
#[derive(Debug, clap::Args)]
pub struct RestoreArgs {
    /// Where the backups are: a directory, or s3://BUCKET/PREFIX.
    url: String,
    /// The data directory of the new node. It must be new or empty.
    #[arg(long, value_name = "DIR", value_parser = path::path())]
    data_dir: PathBuf,
    /// The backup, as `duramen backup list` names it [default: the newest, of any cluster].
    #[arg(long, value_name = "NAME")]
    backup: Option<String>,
    /// Restore only this topic; repeatable. Users, rules and the groups' positions in these topics are restored too.
    /// A namespace of the work queue is restored only if its topic is named.
    #[arg(long, value_name = "TOPIC", value_parser = TopicName::new)]
    topic: Vec<TopicName>,
    /// Take `delete` out of each topic's setting `cleanup`. Otherwise the node removes the records that are older than
    /// their retention within seconds of its start.
    #[arg(long)]
    no_retention: bool,
    /// Print JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    flags: StoreFlags,
}

/// The arguments of `duramen recover`.
#[derive(Debug, clap::Args)]
pub struct RecoverArgs {
    /// The data directory of the surviving node, which must be stopped. It is only read.
    #[arg(value_name = "OLD_DIR", value_parser = path::path())]
    survivor: PathBuf,
    /// The data directory of the new node. It must be new or empty.
    #[arg(long, value_name = "DIR", value_parser = path::path())]
    data_dir: PathBuf,
    /// The old cluster's store.url, if it has tiered topics. Their objects are copied for the new cluster.
    #[arg(long, value_name = "URL")]
    store: Option<String>,
    /// Give up the survivor's records of this partition, because they are damaged; repeatable.
    #[arg(long, value_name = "TOPIC/NUMBER")]
    without: Vec<String>,
    /// Go on without asking.
    #[arg(long, short)]
    yes: bool,
    /// Print JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    flags: StoreFlags,
}

/// Runs `duramen restore`.
pub fn run_restore(args: RestoreArgs) -> Result<(), Failure> {
    check_target(&args.data_dir).map_err(of_restore)?;
    let store = args.flags.open(&args.url)?;
    beside_runtime(Box::new(move |runtime| {
        let mut manifest = runtime
            .block_on(duramen::backup::open(&store, args.backup.as_deref()))
            .map_err(of_backup)?;
        if args.backup.is_none() {
            runtime.block_on(note_other_clusters(&store, &manifest));
        }
        // `restore` reports a catalogue that cannot be read.
        let access = manifest.snapshot().ok();
        let access =
            access.map(|(old, users)| RestoredAccess::of(&old, &users, manifest.settings_access));
        if args.no_retention {
            end_retention(&mut manifest).map_err(of_restore)?;
        }
        let (name, taken) = (manifest.name.clone(), Timestamp(manifest.taken_ms).rfc3339());
        let progress = Progress::begin(Some(manifest.bytes()));
        let show = |done, total| progress.show(done, total, "restoring".into());
        let restored = restore((&store, runtime), manifest, &args.topic, &args.data_dir, &show);
        progress.end();
        let restored = restored.map_err(of_restore)?;
        access.into_iter().for_each(note_access);
        if args.json {
            return print_json(&json!({"backup": name, "taken": taken, "restored": restored}));
        }
        let lowered = lowered_text(&restored.lowered_positions);
        let outcome = outcome_text(&restored, &args.data_dir);
        stdout::write_text(&format!("backup {name}, taken {taken}\n{lowered}{outcome}"))
    }))
}

/// Runs `duramen recover`.
pub fn run_recover(args: RecoverArgs) -> Result<(), Failure> {
    Survivor::check_apart(&args.survivor, &args.data_dir).map_err(of_restore)?;
    check_target(&args.data_dir).map_err(of_restore)?;
    let store = args.store.as_deref().map(|url| args.flags.open(url)).transpose()?;
    beside_runtime(Box::new(move |runtime| {
        let tier = store.as_ref().map(|store| (store, runtime));
        let survivor = Survivor::open(&args.survivor, &args.without, tier).map_err(of_restore)?;
        let (found, can_ask) = (&survivor.findings, std::io::stdin().is_terminal());
        match args.json {
            false => stdout::write_text(&findings_text(found))?,
            true if args.yes => {}
            true if can_ask => eprint!("{}", duramen::model::escape::lines(&findings_text(found))),
            true => print_json(&json!({"found": found, "restored": null}))?,
        }
        if !args.yes && !can_ask {
            let error = "nothing was done: standard input is no terminal, so nobody can be asked";
            return Err(Failure::new(Class::BadInput, error).advice("add --yes to go on"));
        }
        if !args.yes {
            let _ = Consent::ask("A new cluster is built from these records.", "yes")?;
        }
        let progress = Progress::begin(Some(0));
        let show = |done, total| progress.show(done, total, "recovering".into());
        let restored = survivor.recover(&args.data_dir, &show);
        progress.end();
        let restored = restored.map_err(of_restore)?;
        note_access(survivor.access().map_err(of_restore)?);
        match args.json {
            true => print_json(&json!({"found": found, "restored": restored})),
            false => stdout::write_text(&outcome_text(&restored, &args.data_dir)),
        }
    }))
}

/// Says which backup is taken, if the newest may not be the wanted one.
async fn note_other_clusters(store: &Store, chosen: &Manifest) {
    let (others, fault) = other_clusters(store, chosen).await;
    if !others.is_empty() {
        eprintln!(
            "note: there are backups of {} clusters. The newest is restored: {} of cluster {}, with {} records",
            others.len() + 1,
            chosen.name,
            one_line(&chosen.cluster_id),
            chosen.records()
        );
    }
    for other in &others {
        eprintln!(
            "note: the newest of the other cluster {} was taken {}, with {} records; to restore it \
             instead, give an empty --data-dir and --backup {}",
            one_line(&other.cluster_id),
            Timestamp(other.taken_ms).rfc3339(),
            other.records,
            other.name
        );
    }
    if let Some(fault) = fault {
        eprintln!(
            "note: an older backup may be of another cluster: {}",
            one_line(&with_causes(&fault))
        );
    }
}

fn note_access(access: RestoredAccess) {
    match access {
        RestoredAccess::Same => {}
        RestoredAccess::TurnedOn => eprintln!(
            "note: access control is on, because an old node had it on by its settings. Start the \
             node with its access.admins and keys; `duramen acl off` leaves it to the settings again"
        ),
        RestoredAccess::LacksFiles => eprintln!(
            "warning: the new node will be open to every client, unless it gets the old nodes' \
             access.model_file and access.policy_file, which no backup has"
        ),
        RestoredAccess::Doubtful => eprintln!(
            "warning: the new node will be open to every client. The backup has users or rules, but \
             is too old to say whether settings enforced them. If they did, start the node with \
             DURAMEN_ACCESS_ENABLED=true"
        ),
    }
}

type Work = Box<dyn FnOnce(&Handle) -> Result<(), Failure> + Send>;

/// Runs blocking work on another thread, while this one drives the connections to the store.
fn beside_runtime(work: Work) -> Result<(), Failure> {
    block_on(async {
        let runtime = Handle::current();
        let done = tokio::task::spawn_blocking(move || work(&runtime)).await;
        done.unwrap_or_else(|error| Err(Failure::new(Class::Runtime, error.to_string())))
    })
}

fn print_json(value: &serde_json::Value) -> Result<(), Failure> {
    stdout::write(format!("{value}\n").as_bytes())
}

fn findings_text(found: &Findings) -> String {
    let mut rows = vec![["PARTITION", "START", "END", "MAY BE MISSING"].map(String::from).to_vec()];
    rows.extend(found.partitions.iter().map(|one| {
        let name = format!("{}/{}", one.topic, one.partition);
        vec![name, one.start.to_string(), one.end.to_string(), loss_text(one)]
    }));
    format!(
        "node {} of cluster {} has:\n{}\n{}\
         Its last records are kept, also if they were never acknowledged. Partitions lag differently, so a \
         transaction may be torn: kept in one partition and lost in another. Topics, users and rules are as this \
         node last knew them.\n\n",
        one_line(&found.node),
        found.cluster_id,
        table::align(&rows),
        lowered_text(&found.lowered_positions),
    )
}

fn loss_text(one: &FoundPartition) -> String {
    let (what, others) = (one.service.as_deref(), one.other_nodes.join(", "));
    let what = match what {
        Some("groups") => "positions",
        Some("queue") => "messages",
        _ => "records",
    };
    let mut text = match one {
        FoundPartition { is_here: false, tiered_end: Some(1..), .. } => {
            format!("all {what} that are not in the store: no replica here")
        }
        FoundPartition { is_here: false, .. } => format!("ALL {what}: no replica here"),
        FoundPartition { was_joining: true, .. } => {
            format!("many later {what}: this replica was still catching up")
        }
        _ if others.is_empty() => "nothing: this was the only replica".to_owned(),
        _ => format!("later {what}"),
    };
    if !others.is_empty() {
        text += &format!(" (replicas on {others})");
    }
    if let Some(end) = one.tiered_end.filter(|end| *end < one.start) {
        text += &format!("; offsets {end} to {} are NOT in this store", one.start - 1);
    }
    if one.open_transactions > 0 {
        text += &format!("; transactions without an outcome, dropped: {}", one.open_transactions);
    }
    text
}

fn lowered_text(positions: &[LoweredPosition]) -> String {
    let line = |LoweredPosition { group, topic, partition, from, to }: &LoweredPosition| {
        let group = one_line(group);
        format!(
            "group {group}: its position in {topic}/{partition} is lowered from {from} to {to}\n"
        )
    };
    positions.iter().map(line).collect()
}

fn outcome_text(restored: &Restored, directory: &Path) -> String {
    let Restored { cluster_id, bytes, partitions, omitted_topics, .. } = restored;
    let (directory, size) = (directory.display(), indicatif::HumanBytes(*bytes));
    let mut text = format!(
        "{directory} holds the first node of the new cluster {cluster_id}: {} partitions, {size}\n",
        partitions.len()
    );
    if !omitted_topics.is_empty() {
        let names: Vec<_> = omitted_topics.iter().map(TopicName::as_str).collect();
        text += &format!("left out, with the groups' positions in them: {}\n", names.join(", "));
    }
    text += &format!(
        "start it:    duramen serve --data-dir {directory}\n\
         add nodes:   with empty directories and --join; those of the old cluster cannot join\n\
         and restart all clients. Each record has only one copy until other nodes have joined.\n"
    );
    text
}

fn of_restore(error: RestoreError) -> Failure {
    const ELSEWHERE: &str =
        "choose an empty or a new directory with --data-dir; nothing was changed";
    let text = with_causes(&error);
    let (class, advice) = match error {
        RestoreError::Directory(error) => return error.into(),
        RestoreError::Backup(error) => return of_backup(error),
        RestoreError::Store(error) => return of_backup(error.into()),
        RestoreError::NotEmpty { .. } | RestoreError::InsideSurvivor { .. } => {
            (Class::CannotCreate, ELSEWHERE.into())
        }
        RestoreError::InUse { .. } => (Class::CannotCreate, "stop it first".into()),
        RestoreError::NoRoom { .. } | RestoreError::Write(_) => {
            (Class::Io, "check the disk and its free space, and repeat the command".into())
        }
        RestoreError::Catalogue { .. } => {
            (Class::Config, "use another survivor or backup, or a newer duramen".into())
        }
        RestoreError::Unknown { .. } => {
            (Class::BadInput, "check the name; nothing was changed".into())
        }
        RestoreError::NoMember { .. } => {
            let advice = "name the --data-dir of a survivor; a single node needs no recovery";
            (Class::BadInput, advice.into())
        }
        RestoreError::Unreadable { partition, .. } if partition.contains('/') => {
            (Class::Io, format!("use another survivor, or give it up: --without {partition}"))
        }
        RestoreError::Unreadable { .. } => (Class::Io, "use another survivor or a backup".into()),
        RestoreError::NoStore { .. } => {
            (Class::BadInput, "give the old cluster's store.url with --store".into())
        }
    };
    Failure::new(class, text).advice(advice)
}
