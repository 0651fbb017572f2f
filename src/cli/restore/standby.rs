//! `duramen restore --follow` keeps a local copy of the newest backup (a standby), and `--finish` restores that copy.

use super::{RestoreArgs, check_only_cluster, print_json, restore_failure, run_blocking};
use crate::cli::backup::failure::{backup_failure, failure_with_context};
use crate::cli::backup::report::{age_ms, format_lag};
use crate::cli::backup::with_progress;
use crate::cli::store_flags::note;
use duramen_backup::restore::Standby;
use duramen_backup::{
    self as backup, BackupError, LatestBackupDownloader, Manifest, ProgressReporter,
};
use duramen_commands::support::stdout;
use duramen_commands::{Failure, FailureClass};
use duramen_frontends::http::serve_metrics;
use duramen_guards::Backoff;
use duramen_model::{Timestamp, format_size};
use duramen_ops::signals::wait_for_stop_signal;
use duramen_store::Store;
use serde_json::json;
use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The maximum pause between a standby's attempts to catch up. The pause doubles with each consecutive failure.
const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// The interval at which `--follow` checks whether a `--finish` command is waiting for it to exit.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The values of the standby's metrics.
#[derive(Default)]
struct StandbyMetrics {
    /// The time and the size of the backup that the standby's directory currently holds, if any.
    local_backup: Cell<Option<(i64, u64)>>,
    failures: Cell<u64>,
}

impl StandbyMetrics {
    fn set_backup(&self, backup: Option<&Manifest>) {
        self.local_backup.set(backup.map(|it| (it.taken_ms, it.bytes())));
    }

    fn text(&self) -> String {
        let metric = |name: &str, kind: &str, help: &str, value: String| {
            let name = format!("duramen_standby_{name}");
            format!("# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}\n")
        };
        let local_backup = self.local_backup.get();
        let age = local_backup
            .map_or("+Inf".into(), |(taken_ms, _)| (age_ms(taken_ms) as f64 / 1e3).to_string());
        [
            metric("behind_seconds", "gauge", "The age of the backup that the standby holds.", age),
            metric(
                "bytes",
                "gauge",
                "The size of that backup.",
                local_backup.map_or(0, |it| it.1).to_string(),
            ),
            metric(
                "failures_total",
                "counter",
                "Attempts to catch up that failed.",
                self.failures.get().to_string(),
            ),
        ]
        .concat()
    }
}

pub(super) async fn follow(
    args: &RestoreArgs,
    store: &Store,
    directory: &Path,
) -> Result<(), Failure> {
    let standby = Standby::follow(directory).map_err(restore_failure)?;
    let mut follower =
        LatestBackupDownloader::open(standby.store.clone()).await.map_err(backup_failure)?;
    let figures = StandbyMetrics::default();
    figures.set_backup(follower.local_manifest());
    let mut socket = None;
    if let Some(address) = args.metrics_addr {
        let listen_failure = |error: std::io::Error| {
            Failure::new(FailureClass::Unavailable, format!("cannot listen on {address}"))
                .cause(error.to_string())
        };
        let bound = duramen_net::listener::listen(address).map_err(listen_failure)?;
        bound.set_nonblocking(true).map_err(listen_failure)?;
        let listener = socket.insert(TcpListener::from_std(bound).map_err(listen_failure)?);
        note(&format!(
            "metrics are at http://{}/metrics",
            listener.local_addr().map_err(listen_failure)?
        ));
    }
    let metrics = async {
        if let Some(socket) = socket {
            serve_metrics(socket, &|| figures.text()).await;
        }
        std::future::pending::<Failure>().await
    };
    let exit_requested = async {
        while !standby.is_asked_to_end() {
            sleep(EXIT_POLL_INTERVAL).await;
        }
        note("`duramen restore --finish` is taking over the directory, so this command exits");
    };
    tokio::select! {
        _ = wait_for_stop_signal() => Ok(()),
        () = exit_requested => Ok(()),
        failure = metrics => Err(failure),
        failed = Box::pin(keep_current(args, store, &standby, &mut follower, &figures)) => failed,
    }
}

/// Keeps the standby up to date. Gives up only if a permanent error occurs while the standby has no backup yet.
async fn keep_current(
    args: &RestoreArgs,
    store: &Store,
    standby: &Standby,
    follower: &mut LatestBackupDownloader,
    figures: &StandbyMetrics,
) -> Result<(), Failure> {
    match (
        follower.local_manifest().cloned(),
        backup_named(args, store, follower.local_manifest().is_some()).await?,
    ) {
        (_, Some(named)) => follower.choose(&named).map_err(backup_failure)?,
        (None, None) => {
            if let Ok(newest) = backup::open(store, None).await {
                check_only_cluster(store, &newest).await?;
            }
        }
        (Some(_), None) => {}
    }
    follower.local_manifest().map_or(Ok(()), |local_backup| print(args, local_backup))?;
    let interval = args.every.unwrap_or(POLL_INTERVAL);
    let mut backoff = Backoff::doubling(interval.saturating_mul(2), BACKOFF_MAX);
    loop {
        let outcome = catch_up(store, standby, follower).await;
        figures.set_backup(follower.local_manifest());
        match follower.verify_next(store).await {
            Ok(repaired) => {
                repaired.iter().for_each(|fault| note(&format!("{fault}; it is fetched again")))
            }
            Err(error) => {
                figures.failures.update(|count| count + 1);
                eprintln!(
                    "{}",
                    failure_with_context(
                        "a file of the standby is bad, and was not fetched again".into(),
                        error
                    )
                );
            }
        }
        let pause = if outcome.is_ok() {
            backoff.reset();
            interval
        } else {
            backoff.next_pause().max(interval)
        };
        match (outcome, follower.local_manifest()) {
            (Ok(true), Some(local_backup)) => print(args, local_backup)?,
            (Ok(_), _) => {}
            (Err(BackupError::NoBackup { place }), None) => {
                note(&format!("waiting for the first backup in {place}"))
            }
            (Err(BackupError::Store(error)), None)
                if error.is_denied() || error.is_misconfigured() =>
            {
                return Err(backup_failure(error.into()));
            }
            (Err(error), local_backup) => {
                figures.failures.update(|count| count + 1);
                let state = local_backup.map_or("has no complete backup yet".into(), |it| {
                    format!("stays {}", format_lag(age_ms(it.taken_ms)))
                });
                eprintln!(
                    "{}",
                    failure_with_context(format!("the standby {state}, and tries again"), error)
                );
            }
        }
        sleep(pause).await;
    }
}

/// Loads the backup named by `--backup`. If the standby already has a backup (`has_one`), errors are ignored, because
/// the named backup may have been deleted or the store may be unreachable.
async fn backup_named(
    args: &RestoreArgs,
    store: &Store,
    has_one: bool,
) -> Result<Option<Manifest>, Failure> {
    if !args.names_source() {
        return Ok(None);
    }
    match args.open_backup(store).await {
        Err(_) if has_one => Ok(None),
        opened => opened.map(Some).map_err(backup_failure),
    }
}

async fn catch_up(
    store: &Store,
    standby: &Standby,
    follower: &mut LatestBackupDownloader,
) -> Result<bool, BackupError> {
    let progress = ProgressReporter::default();
    with_progress(
        &progress,
        "looking",
        follower.catch_up(store, &|| standby.free_bytes(), &progress),
    )
    .await
}

fn print(args: &RestoreArgs, local_backup: &Manifest) -> Result<(), Failure> {
    let name = &local_backup.name;
    let taken = Timestamp(local_backup.taken_ms).rfc3339();
    let age_ms = age_ms(local_backup.taken_ms);
    if args.json {
        return print_json(&json!({"backup": name, "taken": taken, "behind_ms": age_ms}));
    }
    let records = local_backup.records();
    let size = format_size(local_backup.bytes());
    stdout::write_text(&format!(
        "the standby holds {name}: {records} records, {size}; {}\n",
        format_lag(age_ms)
    ))
}

pub(super) fn finish(
    args: RestoreArgs,
    store: Option<Store>,
    directory: PathBuf,
) -> Result<(), Failure> {
    let standby = Standby::stop_following(&directory).map_err(restore_failure)?;
    run_blocking(Box::new(move |runtime| {
        let mut follower = runtime
            .block_on(LatestBackupDownloader::open(standby.store.clone()))
            .map_err(backup_failure)?;
        if let Some(store) = &store {
            runtime.block_on(catch_up(store, &standby, &mut follower)).map_err(|error| {
                failure_with_context("the newest backup was not fetched".into(), error)
                    .advice("without the URL, the standby finishes with the backup that it has")
            })?;
        }
        let none = || backup_failure(BackupError::NoBackup { place: standby.store.name("") });
        let manifest = follower.local_manifest().cloned().ok_or_else(none)?;
        args.build(manifest, &directory, |manifest, scope, show| {
            standby.finish(runtime, manifest, scope, show)
        })
    }))
    .inspect_err(|_| {
        note("the directory is still a standby, but it is no longer updated: start --follow again")
    })
}
