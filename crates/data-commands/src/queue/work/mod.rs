//! `duramen queue work`: runs a command for each message. The client's `Worker` leases the messages, and acknowledges
//! or requeues each one when its command has exited.

mod children;
mod guard;
mod process;

use clap::Args;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{ClusterClient, Job, NotBegun};
use duramen_commands::queue::{NamespacedQueueName, queue_path, send_idempotent_with};
use duramen_commands::support::duration::duration;
use duramen_commands::{ClusterAddress, Failure, FailureClass, block_on};
use duramen_model::{DetailedReason, escape};
use duramen_ops::signals::StopSignal;
use guard::OrphanKillerProcess;
use process::{JobProcessFailure, JobProgram, is_output_closed, write_stderr};
use rustix::fs::{Access, access};
use std::cell::OnceCell;
use std::error::Error;
use std::ffi::{OsStr, OsString};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

/// The maximum number of concurrent commands. Each uses three file descriptors, out of the usual limit of 1,024.
const CONCURRENCY_MAX: i64 = 256;
/// The maximum time to spend returning the messages of killed commands to the queue. Messages that are not returned in
/// time are redelivered when their leases expire.
const FINAL_REQUEUE_TIMEOUT: Duration = Duration::from_secs(2);

/// Arguments of `duramen queue work`.
#[derive(Debug, Args)]
#[command(after_help = "\
The command gets the payload on standard input, and DURAMEN_MESSAGE_ID, DURAMEN_MESSAGE_ATTEMPT and
DURAMEN_MESSAGE_METADATA in its environment. Exit code 0 acknowledges the message. Otherwise it is
redelivered later, and the exit status and the tail of standard error are stored as its error.

The first SIGINT or SIGTERM lets running commands finish; the second kills them.")]
pub struct WorkArgs {
    /// The queue, as NAMESPACE/QUEUE.
    #[arg(value_parser = queue_path, required = true)]
    queue: Option<NamespacedQueueName>,
    /// The program and its arguments, run without a shell. To use a shell, write: -- sh -c 'SCRIPT'
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
    /// Number of commands to run concurrently, at most 256.
    #[arg(short, long, value_name = "NUMBER", default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=CONCURRENCY_MAX))]
    concurrency: u32,
    /// Lease duration: the time until a message is redelivered if this worker dies. The lease is extended while the
    /// command runs.
    #[arg(long, value_name = "TIME", value_parser = lease, default_value = "30s")]
    lease: Duration,
    /// Time limit per command. A command that exceeds it fails, and gets SIGTERM, then SIGKILL 5 s later [default: no
    /// limit].
    #[arg(long, value_name = "TIME", value_parser = time_limit)]
    timeout: Option<Duration>,
    /// Run as a worker's helper process, which kills the running commands if the worker dies.
    #[arg(long, hide = true, exclusive = true)]
    guard: bool,
    #[command(flatten)]
    cluster: ClusterAddress,
}

fn lease(text: &str) -> Result<Duration, String> {
    let lease = duration(text)?;
    if lease < Duration::from_secs(1) { Err("expected at least 1s".into()) } else { Ok(lease) }
}

fn time_limit(text: &str) -> Result<Duration, String> {
    let limit = duration(text)?;
    if limit.is_zero() { Err("for no limit, leave the flag out".into()) } else { Ok(limit) }
}

/// The worker's shutdown stage, which only ever advances.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum WorkerShutdownStage {
    Working,
    Finishing,
    Killing,
}

/// Returns a future that resolves once the stage is `wanted` or later.
fn wait_for_stage(
    stage: &watch::Sender<WorkerShutdownStage>,
    wanted: WorkerShutdownStage,
) -> impl Future<Output = ()> + use<> {
    let mut stage = stage.subscribe();
    async move { drop(stage.wait_for(|stage| *stage >= wanted).await) }
}

fn advance(stage: &watch::Sender<WorkerShutdownStage>, to: WorkerShutdownStage) {
    stage.send_modify(|stage| *stage = to.max(*stage));
}

/// Runs the worker until a signal or a failure stops it.
pub fn run(args: WorkArgs) -> Result<(), Failure> {
    match (&args.queue, args.command.split_first()) {
        (Some(queue), Some((name, arguments))) if !args.guard => {
            check_executable(name).map_err(|error| cannot_start(name, &error))?;
            block_on(work(&args, queue, name, arguments))
        }
        _ => guard::run(),
    }
}

async fn work(
    args: &WorkArgs,
    path: &NamespacedQueueName,
    name: &OsStr,
    arguments: &[OsString],
) -> Result<(), Failure> {
    let NamespacedQueueName { namespace, queue } = path;
    let cluster = args.cluster.connect(None).await?;
    check_access(&cluster, path).await?;
    let guard = OrphanKillerProcess::start()
        .map_err(|error| Failure::io("cannot start a process", &error))?;
    let name = name.to_owned();
    let arguments = arguments.to_vec();
    let program = JobProgram { name, arguments, time_limit: args.timeout, guard };
    let stage = watch::Sender::new(WorkerShutdownStage::Working);
    let start_failure = OnceCell::new();
    let signals = stop_at_signals(&stage)?;
    note(format!("working on {namespace}/{queue}; Ctrl-C stops it")).await;
    let worker = cluster.worker(namespace, queue).concurrency(args.concurrency).lease(args.lease);
    let working =
        worker.until(wait_for_stage(&stage, WorkerShutdownStage::Finishing)).run(|job: Job| {
            // Start the command outside the future, so that a failure stops the worker before it leases more messages.
            let started = program.start(&job).map_err(|error| {
                start_failure.get_or_init(|| cannot_start(&program.name, &error));
                advance(&stage, WorkerShutdownStage::Finishing);
            });
            let kill = wait_for_stage(&stage, WorkerShutdownStage::Killing);
            let stage = stage.clone();
            async move {
                let Ok(running) = started else { return Err(NotBegun.into()) };
                let Err(failed) = running.finish(kill).await else { return Ok(None) };
                Err(error_of(&job, failed, &stage).await)
            }
        });
    let last_settle = async {
        wait_for_stage(&stage, WorkerShutdownStage::Killing).await;
        tokio::time::sleep(FINAL_REQUEUE_TIMEOUT).await;
    };
    let mut second_signal = None;
    tokio::select! {
        worked = working => worked.map_err(duramen_commands::support::admin::admin_failure)?,
        () = async { tokio::join!(async { second_signal = Some(signals.await) }, last_settle); } => {}
    }
    if let Some(signal) = second_signal {
        return Err(Failure::new(FailureClass::Signal(signal), format!("stopped by {signal}"))
            .cause("running commands were killed, which counts as an attempt of their messages"));
    }
    start_failure.into_inner().map_or(Ok(()), Err)
}

/// Checks up front that the queue is accessible, by peeking at it. A wrong name or a missing permission is then
/// reported with the same advice as in the other queue commands.
async fn check_access(cluster: &ClusterClient, path: &NamespacedQueueName) -> Result<(), Failure> {
    let namespace = path.namespace.clone();
    let queue = path.queue.clone();
    let peek = pb::PeekQueueRequest { namespace, queue, limit: 1 };
    send_idempotent_with(cluster, async |queue| match queue.peek_queue(peek.clone()).await {
        // One queue shard is unavailable, but the worker can still get messages from the others.
        Err(error) if error.has_reason(DetailedReason::ShardUnavailable) => Ok(()),
        peeked => peeked.map(drop),
    })
    .await
}

/// Returns the error to report for a message whose command failed.
///
/// If standard output is closed, for example because `| head` has exited, every command that writes to it would fail.
/// In that case the worker stops, and the failure does not count towards the message's delivery attempts.
async fn error_of(
    job: &Job,
    failed: JobProcessFailure,
    stage: &watch::Sender<WorkerShutdownStage>,
) -> Box<dyn Error + Send + Sync> {
    if failed.exited_by_itself && is_output_closed().await {
        advance(stage, WorkerShutdownStage::Finishing);
        note(format!(
            "standard output is closed, so the worker stops; {} is requeued without losing an \
             attempt",
            job.id
        ))
        .await;
        return NotBegun.into();
    }
    note(format!("{} failed at attempt {}: {}", job.id, job.attempt, failed.status)).await;
    failed.text().into()
}

/// Installs the handlers for SIGINT and SIGTERM. Each signal moves the worker to its next shutdown stage. The returned
/// future completes after the second signal, and yields that signal.
#[allow(clippy::disallowed_methods, reason = "prints one line")]
fn stop_at_signals(
    stage: &watch::Sender<WorkerShutdownStage>,
) -> Result<impl Future<Output = StopSignal>, Failure> {
    let listen =
        |kind| signal(kind).map_err(|error| Failure::io("cannot listen for signals", &error));
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut terminate = listen(SignalKind::terminate())?;
    let mut next = async move || {
        tokio::select! {
            _ = interrupt.recv() => StopSignal::Interrupt,
            _ = terminate.recv() => StopSignal::Terminate,
        }
    };
    Ok(async move {
        let first = next().await;
        advance(stage, WorkerShutdownStage::Finishing);
        tokio::spawn(note(format!("{first}: running commands finish; a second signal kills them")));
        let second = next().await;
        advance(stage, WorkerShutdownStage::Killing);
        second
    })
}

async fn note(text: String) {
    write_stderr(format!("note: {}\n", escape::one_line(&text)).into_bytes()).await;
}

/// Checks that the program can be found and executed, so that a wrong name is reported even while the queue is empty.
fn check_executable(name: &OsStr) -> io::Result<()> {
    let usable = |path: &Path| -> io::Result<()> {
        if path.is_dir() {
            return Err(ErrorKind::IsADirectory.into());
        }
        Ok(access(path, Access::EXEC_OK)?)
    };
    if name.as_encoded_bytes().contains(&b'/') {
        return usable(Path::new(name));
    }
    // If `PATH` is not set, the system searches a default path, so the program cannot be checked here.
    let Some(path) = std::env::var_os("PATH") else { return Ok(()) };
    let is_here = |directory: PathBuf| usable(&directory.join(name)).is_ok();
    if std::env::split_paths(&path).any(is_here) {
        return Ok(());
    }
    Err(io::Error::new(ErrorKind::NotFound, "no directory of PATH has such a program"))
}

fn cannot_start(name: &OsStr, error: &io::Error) -> Failure {
    let name = name.to_string_lossy();
    let is_file = Path::new(&*name).is_file();
    let is_unknown_format = error.raw_os_error() == Some(rustix::io::Errno::NOEXEC.raw_os_error());
    let advice = match error.kind() {
        ErrorKind::NotFound if is_file && !name.contains('/') => format!("write ./{name}"),
        ErrorKind::NotFound if !is_file && name.contains(' ') => {
            "pass each argument separately, or use a shell: -- sh -c 'SCRIPT'".into()
        }
        ErrorKind::NotFound if is_file => "check the interpreter in its first line (#!)".into(),
        ErrorKind::NotFound | ErrorKind::IsADirectory => "check the program's name".into(),
        ErrorKind::PermissionDenied => format!("chmod +x {name}"),
        _ if is_unknown_format => "begin a script with a line such as #!/bin/sh".into(),
        _ => "start the worker again; if files or memory ran out, lower --concurrency".into(),
    };
    Failure::io(format!("cannot start {name}; no message has lost an attempt"), error)
        .advice(advice)
}
