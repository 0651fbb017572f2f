//! `duramen backup create`: backs up a cluster or Apache Kafka, once or periodically.

use super::report::{BackupCreateReport, BackupDeleteReport, BackupSummary, age_ms, format_lag};
use super::{BackupLocationArgs, delete, failure, parse_interval, with_progress};
use crate::cli::store_flags::note;
use clap::{Args, value_parser};
use duramen_backup::kafka::{self, KafkaBackupOptions, KafkaSecurityConfig, TopicSelection};
use duramen_backup::{
    self as backup, BackupError, BackupRunOptions, ClusterBackupOptions, Manifest,
    ProgressReporter, ReadBack,
};
use duramen_client::wire::notes::two_replicas_warning;
use duramen_commands::support::path;
use duramen_commands::{ClusterAddress, Failure, FailureClass};
use duramen_log::batch::BatchLimits;
use duramen_model::format_duration;
use duramen_model::{Clock, SystemClock};
use duramen_ops::settings::ByteSize;
use duramen_ops::signals::wait_for_stop_signal;
use duramen_store::{Location, Store};
use std::num::NonZeroU64;
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The maximum time for which a request to Kafka is retried. Kafka detects a dead broker within seconds.
const KAFKA_RETRY_TIMEOUT: Duration = Duration::from_secs(60);
/// The minimum interval at which periodic backups read a sample of the reused files. Downloads may cost money.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(3600);
const KAFKA_HEADING: &str = "Apache Kafka as the source";

#[derive(Debug, Args)]
pub(super) struct CreateArgs {
    #[command(flatten)]
    place: BackupLocationArgs,
    /// After the backup, delete all but the newest N backups of this cluster and series.
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..))]
    keep: Option<u32>,
    /// Add the backup to this series, which --keep prunes separately from others [default: none; with --every, a name
    /// such as every-30s].
    #[arg(long, value_name = "NAME")]
    series: Option<String>,
    /// Create a full backup that shares no files with earlier backups.
    #[arg(long)]
    full: bool,
    /// Read back all files of the backup. Damaged files of earlier backups are not reused, and a damaged new file fails
    /// the backup. By default, --keep reads all reused files, --every reads each once a day, and other backups a sample.
    #[arg(long)]
    verify: bool,
    /// Read only a sample of the reused files, with --every once an hour.
    #[arg(long, conflicts_with = "verify")]
    no_verify: bool,
    /// Back up to a location from which this cluster's earlier backups are gone.
    #[arg(long, conflicts_with = "require_existing")]
    start_over: bool,
    /// Do not delay acknowledgements, for a link that is too slow for that. The backup may then hold a record without
    /// one that was acknowledged before it. With --final: go on although Kafka has share groups, or may hide groups.
    #[arg(long)]
    force: bool,
    /// Fail unless the URL already holds a backup. This also catches a mistyped URL.
    #[arg(long)]
    require_existing: bool,
    /// Keep running and start a backup at this interval, for example to feed a standby. Press Ctrl-C to stop.
    #[arg(long, value_name = "TIME", value_parser = parse_interval, conflicts_with = "full")]
    every: Option<Duration>,
    /// Read at most this many bytes of records per second from the cluster, such as 20MiB [default: no limit].
    #[arg(long, value_name = "SIZE", value_parser = parse_rate)]
    rate_limit: Option<NonZeroU64>,
    #[command(flatten)]
    cluster: ClusterAddress,
    #[command(flatten)]
    kafka: KafkaArgs,
}

#[derive(Debug, Args)]
#[command(about = None, long_about = None)]
struct KafkaArgs {
    /// Back up the Kafka cluster at these broker addresses. The backup contains the committed records with their
    /// original offsets, the topic settings, and the committed offsets of consumer groups.
    #[arg(long, value_name = "HOST:PORT[,HOST:PORT...]", value_delimiter = ',', conflicts_with = "addr", help_heading = KAFKA_HEADING)]
    from_kafka: Vec<String>,
    /// Properties file with TLS and SASL settings, in the format used by Kafka's tools.
    #[arg(long, value_name = "FILE", value_parser = path::path(), requires = "from_kafka", help_heading = KAFKA_HEADING)]
    command_config: Option<PathBuf>,
    /// Back up only this topic, or with `NAME*` all topics with that prefix; repeatable.
    #[arg(long, value_name = "TOPIC", requires = "from_kafka", help_heading = KAFKA_HEADING)]
    topic: Vec<String>,
    /// Exclude this topic, or with `NAME*` all topics with that prefix; repeatable.
    #[arg(long, value_name = "TOPIC", requires = "from_kafka", help_heading = KAFKA_HEADING)]
    exclude_topic: Vec<String>,
    /// Verify that the Kafka cluster is idle, for the last backup of a migration. The backup fails if a transaction is
    /// open, or if an end offset or a group's committed offset changes while it runs.
    #[arg(long = "final", requires = "from_kafka", conflicts_with = "every", help_heading = KAFKA_HEADING)]
    is_final: bool,
    /// Replace each byte of a header key that is not valid UTF-8 with a question mark, instead of failing.
    #[arg(long, requires = "from_kafka", help_heading = KAFKA_HEADING)]
    mask_invalid_header_keys: bool,
    /// The log.batch_bytes_max setting of the nodes that the backup will be restored to [default: 16MiB].
    #[arg(long, value_name = "SIZE", value_parser = parse_size_limit, requires = "from_kafka", help_heading = KAFKA_HEADING)]
    batch_bytes_max: Option<usize>,
    /// The log.record_bytes_max setting of the nodes that the backup will be restored to [default: 8MiB].
    #[arg(long, value_name = "SIZE", value_parser = parse_size_limit, requires = "from_kafka", help_heading = KAFKA_HEADING)]
    record_bytes_max: Option<usize>,
}

/// Parses a size limit for batches or records. The limit is capped so that a backup file with a batch of that size can
/// still be read back from the object store.
fn parse_size_limit(text: &str) -> Result<usize, String> {
    let size = text
        .parse::<ByteSize>()
        .ok()
        .filter(|size| (1..=duramen_store::READ_BYTES_MAX / 2).contains(&size.bytes()));
    size.map(|size| size.len()).ok_or_else(|| "expected a size with its unit, up to 128MiB".into())
}

fn parse_rate(text: &str) -> Result<NonZeroU64, String> {
    let rate = text.parse::<ByteSize>().ok().and_then(|size| NonZeroU64::new(size.bytes()));
    rate.ok_or_else(|| "expected a size above zero with its unit, such as 20MiB".into())
}

enum BackupSourceKind {
    Cluster(ClusterBackupOptions),
    Kafka(KafkaBackupOptions),
}

impl CreateArgs {
    /// Returns the name of the backup's series. Manifests store it, so the default name must never change.
    fn series(&self) -> Option<String> {
        let of_interval = self.every.map(|interval| format!("every-{}s", interval.as_secs_f64()));
        self.series.clone().or(of_interval).filter(|name| !name.is_empty())
    }

    async fn origin(&self) -> Result<BackupSourceKind, Failure> {
        let Self { kafka, full: is_full, .. } = self;
        let defaults = BatchLimits::default();
        let run = BackupRunOptions {
            series: self.series(),
            expects_earlier_backups: !self.start_over,
            accepts_any_order: self.force,
            ..BackupRunOptions::default()
        };
        run.limiter.set_rate(self.rate_limit);
        if kafka.from_kafka.is_empty() {
            let (addresses, options) = self.cluster.nodes().await?;
            return Ok(BackupSourceKind::Cluster(ClusterBackupOptions {
                addresses,
                options,
                is_full: *is_full,
                run,
            }));
        }
        let read = kafka.command_config.as_deref().map(KafkaSecurityConfig::read).transpose();
        let (security, unused) =
            read.map_err(|error| failure::backup_failure(error.into()))?.unwrap_or_default();
        if !unused.is_empty() {
            note(&format!("these properties have no effect here: {}", unused.join(", ")));
        }
        let batch_bytes_max = kafka.batch_bytes_max.unwrap_or(defaults.batch_bytes_max);
        Ok(BackupSourceKind::Kafka(KafkaBackupOptions {
            addresses: kafka.from_kafka.clone(),
            security,
            topics: TopicSelection {
                included: kafka.topic.clone(),
                excluded: kafka.exclude_topic.clone(),
            },
            keep: self.keep,
            is_full: *is_full,
            run,
            is_final: kafka.is_final,
            accepts_missing_groups: self.force,
            masks_header_keys: kafka.mask_invalid_header_keys,
            limits: BatchLimits {
                batch_bytes_max,
                record_bytes_max: kafka.record_bytes_max.unwrap_or(defaults.record_bytes_max),
                decompressed_bytes_max: defaults.decompressed_bytes_max.max(batch_bytes_max),
            },
            retry_timeout: KAFKA_RETRY_TIMEOUT,
        }))
    }
}

pub(super) async fn run(args: CreateArgs) -> Result<(), Failure> {
    let origin = args.origin().await?;
    let store = args.place.open()?;
    check_destination(&args, &store).await?;
    let mut runs = BackupRunner {
        args: &args,
        origin,
        store,
        taken_ms: None,
        sampled_at: None,
        read_until: None,
        not_copied: Vec::new(),
    };
    let Some(interval) = args.every else { return runs.run_once().await };
    match args.keep.map(|keep| format_duration(interval.saturating_mul(keep))) {
        Some(time) => note(&format!(
            "--keep deletes the backups of this series that are older than about {time}"
        )),
        None => note("without --keep, no backup is ever deleted"),
    }
    tokio::select! {
        _ = wait_for_stop_signal() => Ok(()),
        failure = runs.every(interval) => Err(failure),
    }
}

/// Checks for earlier backups. A directory without any may be the mount point of a missing disk.
async fn check_destination(args: &CreateArgs, store: &Store) -> Result<(), Failure> {
    let is_directory = Location::parse(&args.place.url).is_ok_and(|url| url.is_directory());
    // A cluster remembers where its backups went, but Kafka does not.
    let is_of_kafka = !args.kafka.from_kafka.is_empty();
    if !(is_directory && is_of_kafka || args.require_existing) {
        return Ok(());
    }
    let is_empty = match backup::names(store).await {
        Ok(names) => names.is_empty(),
        Err(BackupError::Store(error)) if error.is_missing_store() => true,
        Err(error) if args.require_existing => return Err(failure::not_created(error)),
        // The backup itself retries or reports this error.
        Err(_) => false,
    };
    if !is_empty {
        return Ok(());
    }
    let finding = format!("{} holds no earlier backup", store.name(""));
    if args.require_existing {
        return Err(Failure::new(FailureClass::Io, finding).advice(
            "check the URL, and that its disk is mounted; take the first backup without \
             --require-existing",
        ));
    }
    note(&format!(
        "{finding}. If it should, check that its disk is mounted; --require-existing makes this an error"
    ));
    Ok(())
}

struct BackupRunner<'a> {
    args: &'a CreateArgs,
    origin: BackupSourceKind,
    store: Store,
    /// The time of the last backup made by this process.
    taken_ms: Option<i64>,
    /// The time at which a backup last read a sample of the reused files.
    sampled_at: Option<Instant>,
    /// The Unix time in seconds up to which the reused files have had their daily turn to be read.
    read_until: Option<u64>,
    not_copied: Vec<String>,
}

impl BackupRunner<'_> {
    /// Makes a backup at every interval. Returns only if a permanent error occurs before any backup has succeeded.
    async fn every(&mut self, interval: Duration) -> Failure {
        loop {
            let started_at = Instant::now();
            match (self.run_once().await, self.taken_ms) {
                (Ok(()), _) => {}
                (Err(failure), Some(taken_ms)) => {
                    eprintln!(
                        "{failure}\nnote: the newest backup is {}",
                        format_lag(age_ms(taken_ms))
                    )
                }
                (Err(failure), None)
                    if matches!(
                        failure.class,
                        FailureClass::Unavailable | FailureClass::Temporary
                    ) =>
                {
                    eprintln!("{failure}\nnote: no backup was made yet; trying again");
                }
                (Err(failure), None) => return failure,
            }
            sleep_until(started_at + interval).await;
        }
    }

    /// Decides which files the next backup verifies.
    fn choose_read_back(&mut self, now_seconds: u64) {
        let options = match &mut self.origin {
            BackupSourceKind::Cluster(source) => &mut source.run,
            BackupSourceKind::Kafka(source) => &mut source.run,
        };
        options.read_back = if self.args.verify {
            ReadBack::All
        } else if let Some(from) = self.read_until.filter(|_| !self.args.no_verify) {
            ReadBack::InTurn { from, seconds: now_seconds.saturating_sub(from) }
        } else if self.args.keep.is_some() && self.args.every.is_none() && !self.args.no_verify {
            ReadBack::Reused
        } else if self.sampled_at.is_none_or(|at| at.elapsed() >= SAMPLE_INTERVAL) {
            self.sampled_at = Some(Instant::now());
            ReadBack::Sample
        } else {
            ReadBack::Marked
        };
    }

    async fn run_once(&mut self) -> Result<(), Failure> {
        let now_seconds = SystemClock::new().wall().0.unsigned_abs() / 1000;
        self.choose_read_back(now_seconds);
        let progress = ProgressReporter::default();
        let store = &self.store;
        if self.taken_ms.is_some()
            && backup::names(store).await.map_err(failure::not_created)?.is_empty()
        {
            let failure = Failure::new(
                FailureClass::Io,
                format!("the backups in {} are gone", store.name("")),
            );
            return Err(failure.advice(
                "check that its disk is mounted; to begin there again, run the command with --start-over",
            ));
        }
        if self.taken_ms.is_some()
            && let BackupSourceKind::Cluster(source) = &mut self.origin
        {
            // Choose the nodes again, because the node that served the last backup may no longer be able to serve one.
            source.addresses = self.args.cluster.nodes().await?.0;
        }
        let created = match &self.origin {
            BackupSourceKind::Cluster(source) => with_progress(
                &progress,
                "choosing end offsets",
                backup::create(store, source, &progress),
            )
            .await
            .map(|it| (it, None)),
            BackupSourceKind::Kafka(source) => {
                let created = with_progress(
                    &progress,
                    "reading positions",
                    kafka::create(store, source, &progress),
                )
                .await;
                created.map(|(manifest, not_copied)| (manifest, Some(not_copied)))
            }
        };
        let (manifest, not_copied) = created.map_err(failure::not_created)?;
        self.read_until = Some(now_seconds);
        let is_first = self.taken_ms.replace(manifest.taken_ms).is_none();
        if is_first && let BackupSourceKind::Kafka(source) = &self.origin {
            note_first_copy(&manifest, source);
        }
        let pruned = match self.args.keep {
            Some(keep) => Box::pin(prune(store, &manifest, keep)).await.map(Some),
            None => Ok(None),
        };
        let created = BackupCreateReport {
            backup: BackupSummary::of(&manifest),
            pruned: pruned.as_ref().ok().and_then(Option::as_ref),
            behind_ms: self.args.every.map(|_| age_ms(manifest.taken_ms)),
            not_copied,
        };
        self.args.place.shape.print(&created, |created| created.text(&self.not_copied))?;
        self.not_copied = created.not_copied.unwrap_or_default();
        pruned.map(drop).map_err(|error| failure::not_pruned(&manifest.name, error))
    }
}

fn note_first_copy(manifest: &Manifest, source: &KafkaBackupOptions) {
    if !source.is_final {
        note(
            "while Kafka's clients run, a transaction can be torn between partitions: stop them, and copy with --final last",
        );
    }
    let topics = manifest.snapshot().map(|catalogue| catalogue.topics).unwrap_or_default();
    let factors = topics.iter().map(|(name, topic)| (name.as_str(), topic.replication_factor));
    if let Some(warning) = two_replicas_warning(factors) {
        eprintln!("warning: after a restore, {warning}");
    }
}

async fn prune(
    store: &Store,
    new: &Manifest,
    keep: u32,
) -> Result<BackupDeleteReport, BackupError> {
    delete(store, backup::surplus_backups(store, keep, Some(new)).await?).await
}
