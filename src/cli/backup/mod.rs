//! `duramen backup`: creates, lists, verifies and deletes the backups in a directory or a bucket.

mod create;
pub(super) mod failure;
pub(super) mod report;

use super::store_flags::{ObjectStoreFlags, note};
use clap::{ArgGroup, Args, Subcommand, value_parser};
use duramen_backup::{self as backup, BackupError, LEASE, ProgressReporter, VerifyDepth};
use duramen_commands::support::progress::ProgressLine;
use duramen_commands::support::shape::OutputFormatArgs;
use duramen_commands::{Failure, block_on};
use duramen_model::{TopicName, format_size};
use duramen_store::{Patience, Store};
use report::{
    BackupCheckResult, BackupDeleteReport, BackupListReport, BackupSummary, BackupVerifyReport,
};
use std::io::IsTerminal;
use std::time::Duration;

/// The interval between progress updates on a terminal.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);
/// The number of progress intervals between printed lines when the output is not a terminal.
const TICKS_PER_LINE: u64 = 150;
const INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Arguments of `duramen backup`.
#[derive(Debug, Args)]
pub struct BackupArgs {
    #[command(subcommand)]
    act: BackupSubcommand,
}

#[derive(Debug, Subcommand)]
enum BackupSubcommand {
    /// Back up a running node or cluster, or Apache Kafka. Backups are incremental: data that is already in the
    /// cluster's previous backup at the same URL is not stored again.
    Create(Box<create::CreateArgs>),
    /// List the complete backups, oldest first.
    List {
        #[command(flatten)]
        place: BackupLocationArgs,
        /// List only backups that contain this topic, and show the figures for that topic.
        #[arg(long, value_name = "TOPIC", value_parser = TopicName::new)]
        topic: Option<TopicName>,
    },
    /// Read a backup and verify all checksums. Exits with code 74 if anything is missing or damaged.
    Verify {
        #[command(flatten)]
        place: BackupLocationArgs,
        /// The backup to verify [default: the newest].
        name: Option<String>,
        /// Verify every backup.
        #[arg(long, conflicts_with = "name")]
        all: bool,
        /// Only check that all files exist and have the expected sizes.
        #[arg(long)]
        quick: bool,
    },
    /// Delete backups, and the files that no other backup needs.
    #[command(group(ArgGroup::new("which").required(true)))]
    #[command(
        override_usage = "duramen backup delete [OPTIONS] <URL> <NAMES...|--keep <N>|--leftovers>"
    )]
    Delete {
        #[command(flatten)]
        place: BackupLocationArgs,
        /// The backups to delete.
        #[arg(group = "which")]
        names: Vec<String>,
        /// Delete all but the newest N backups of each cluster and series.
        #[arg(long, group = "which", value_name = "N", value_parser = value_parser!(u32).range(1..))]
        keep: Option<u32>,
        /// Delete only the files left behind by interrupted runs, and keep all backups.
        #[arg(long, group = "which")]
        leftovers: bool,
    },
}

#[derive(Debug, Args)]
struct BackupLocationArgs {
    /// Location of the backups: a directory, or s3://BUCKET/PREFIX.
    url: String,
    #[command(flatten)]
    shape: OutputFormatArgs,
    #[command(flatten)]
    store: ObjectStoreFlags,
}

impl BackupLocationArgs {
    fn open(&self) -> Result<Store, Failure> {
        self.store.open(&self.url)
    }
}

/// Runs a `duramen backup` subcommand.
pub fn run(args: BackupArgs) -> Result<(), Failure> {
    match args.act {
        BackupSubcommand::Create(args) => block_on(create::run(*args)),
        BackupSubcommand::List { place, topic } => block_on(list(&place, topic.as_ref())),
        BackupSubcommand::Verify { place, name, all, quick } => block_on(verify(
            &place,
            name,
            all,
            if quick { VerifyDepth::Sizes } else { VerifyDepth::Contents },
        )),
        BackupSubcommand::Delete { place, names, keep, leftovers: _ } => block_on(async {
            let store = place.open()?;
            let names = match keep {
                Some(keep) => {
                    backup::surplus_backups(&store, keep, None).await.map_err(|error| {
                        failure::failure_with_context("no backup was deleted".into(), error)
                    })?
                }
                None => names,
            };
            place.shape.print(
                &delete(&store, names).await.map_err(failure::backup_failure)?,
                BackupDeleteReport::text,
            )
        }),
    }
}

/// Runs `work`, and shows its progress and warnings. `first` is the label shown until the total size is known.
pub(super) async fn with_progress<T>(
    meter: &ProgressReporter,
    first: &str,
    work: impl Future<Output = T>,
) -> T {
    let progress = ProgressLine::begin(Some(0));
    let mut work = Box::pin(work);
    let mut tick = 0_u64;
    loop {
        let outcome = tokio::time::timeout(PROGRESS_INTERVAL, &mut work).await;
        meter.take_warnings().iter().for_each(|note| progress.note(note));
        if let Ok(outcome) = outcome {
            progress.end();
            return outcome;
        }
        let (done, total) = meter.bytes();
        progress.show(done, total, if total == 0 { first } else { "copying" }.into());
        tick += 1;
        if tick.is_multiple_of(TICKS_PER_LINE) && !std::io::stderr().is_terminal() {
            progress.note(&format!("{} of {} done", format_size(done), format_size(total)));
        }
    }
}

/// Parses the interval of `--every`, which must be at least `INTERVAL_MIN`.
pub(super) fn parse_interval(text: &str) -> Result<Duration, String> {
    let time = duramen_commands::support::duration::duration(text)?;
    (time >= INTERVAL_MIN).then_some(time).ok_or_else(|| format!("give at least {INTERVAL_MIN:?}"))
}

async fn delete(store: &Store, names: Vec<String>) -> Result<BackupDeleteReport, BackupError> {
    backup::delete(store, &names).await?;
    let collected = Box::pin(backup::collect(store, LEASE)).await?;
    if store.keeps_versions() && (collected.files > 0 || !names.is_empty()) {
        note(
            "the bucket keeps versions, so the deleted records are still there, and billed, until \
             a lifecycle rule expires noncurrent versions",
        );
    }
    let removed_files = collected.files;
    let removed_bytes = collected.bytes;
    Ok(BackupDeleteReport {
        deleted: names,
        removed_files,
        removed_bytes,
        running: collected.running,
    })
}

async fn list(place: &BackupLocationArgs, topic: Option<&TopicName>) -> Result<(), Failure> {
    let store = place.open()?.with_patience(Patience::short(note));
    let mut listed = BackupListReport::default();
    for name in backup::names(&store).await.map_err(failure::backup_failure)? {
        match backup::open(&store, Some(&name)).await {
            Ok(manifest) => match topic {
                Some(topic) => {
                    listed.backups.extend(manifest.of_topic(topic).as_ref().map(BackupSummary::of))
                }
                None => listed.backups.push(BackupSummary::of(&manifest)),
            },
            // The backup was deleted after it was listed.
            Err(BackupError::Unknown { .. }) => {}
            Err(error) if error.is_of_store() => return Err(failure::backup_failure(error)),
            Err(error) => {
                listed.unreadable.push(BackupCheckResult { name, faults: vec![error.to_string()] })
            }
        }
    }
    place.shape.print(&listed, |listed| listed.text(topic))?;
    failure::check_all_intact(&listed.unreadable)
}

async fn verify(
    place: &BackupLocationArgs,
    name: Option<String>,
    all: bool,
    depth: VerifyDepth,
) -> Result<(), Failure> {
    let store = place.open()?;
    let mut names = match name {
        Some(name) => vec![name],
        None => backup::names(&store).await.map_err(failure::backup_failure)?,
    };
    if names.is_empty() {
        return Err(failure::backup_failure(BackupError::NoBackup { place: store.name("") }));
    }
    names.drain(..if all { 0 } else { names.len() - 1 });
    let mut verified = BackupVerifyReport { backups: Vec::new() };
    for name in names {
        let faults = match backup::open(&store, Some(&name)).await {
            Ok(manifest) => {
                let total = manifest.bytes();
                let progress = ProgressLine::begin(Some(0));
                let mut show = |done| progress.show(done, total, name.clone());
                let checked = backup::check(&store, &manifest, depth, &mut show).await;
                progress.end();
                let faults = checked.map_err(failure::backup_failure)?;
                if let Err(error) = backup::mark_damaged(&store, &manifest, &faults).await {
                    note(&format!(
                        "the damage cannot be recorded, so take the next backup with --verify: {error}"
                    ));
                }
                faults
            }
            Err(error @ BackupError::Damaged { .. }) => vec![error],
            Err(BackupError::Store(error)) if error.is_archived() => vec![error.into()],
            Err(error) => return Err(failure::backup_failure(error)),
        };
        let faults = faults.iter().map(BackupError::to_string).collect();
        verified.backups.push(BackupCheckResult { name, faults });
    }
    place.shape.print(&verified, BackupVerifyReport::text)?;
    failure::check_all_intact(&verified.backups)
}
