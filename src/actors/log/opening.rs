//! Opens a log for one incarnation of its actor, as soon as file descriptors and disk space allow it.

use super::open_log::OpenLogWithJobState;
use super::plan::{CounterIncrementGuard, LogPlan};
use super::pool::{IoTask, PoolThreadHandle};
use super::queue::{self, LogJobQueue, LogJobSender};
use super::worker::{LogWorker, LogWorkerReplyAddrs, ResourceShortage};
use super::{LogActor, LogConfig};
use crate::partition::published::Phase;
use duramen_guards::OpenFiles;
use duramen_observe::Wait;
use duramen_supervision::{ActorEnv, FenceToken};
use slog::warn;
use std::sync::Arc;

/// The reason shown to operators for a log that cannot be opened for lack of file descriptors. It omits the value of
/// the open file limit, which the node logs at startup.
const OUT_OF_FILES: &str = "the process has reached its open file limit: the log is opened when files are \
    closed; raise the limit (ulimit -n, LimitNOFILE=), or lower rpc.connections_max";

/// Starts opening the log for this incarnation of its actor.
pub(super) fn start(
    plan: Arc<LogPlan>,
    config: Arc<LogConfig>,
    env: &ActorEnv<LogActor>,
    reports: LogWorkerReplyAddrs,
) -> LogJobSender {
    let recorder = plan.flush_recorder(env.recorder());
    let waits = plan.published.flush_wait();
    recorder.waits_by(waits);
    waits.set(Wait::Recovery, &*plan.clock);
    let (sender, jobs) = queue::channel(&recorder, &plan, config.durability);
    let io_pool = Arc::clone(&plan.io_pool);
    let thread_guard = plan.count_thread();
    let worker = LogWorker { plan, first_config: config, env: env.clone(), reports, recorder };
    let opening = LogOpeningTask { thread_guard, worker, jobs, fence: None, shortage: None };
    if let Err(error) = io_pool.submit(IoTask::Open(Box::new(opening))) {
        // The panic crashes the actor, which restarts with backoff. By then a thread may be available.
        panic!("cannot start a thread that opens the log: {error}");
    }
    sender
}

/// A task that opens a log on a thread of the log I/O pool.
pub(super) struct LogOpeningTask {
    thread_guard: CounterIncrementGuard,
    worker: LogWorker,
    jobs: Arc<LogJobQueue>,
    /// The fence token from an earlier attempt to open the log. It is kept because each instance of the log actor can
    /// obtain a token only once.
    fence: Option<FenceToken>,
    /// The resource (file descriptors or disk space) that the last attempt to open the log lacked, if any.
    shortage: Option<ResourceShortage>,
}

impl LogOpeningTask {
    /// Returns whether this log has priority over other logs that are waiting to be opened.
    pub fn is_urgent(&self) -> bool {
        self.worker.plan.is_urgent
    }

    /// Returns whether the last attempt to open the log hit the limit on open files.
    pub fn is_short_of_files(&self) -> bool {
        self.shortage == Some(ResourceShortage::Files)
    }

    /// Opens the log and executes its queued jobs. If the process has too many files open or the disk is full, returns
    /// the task so that the pool can retry it.
    pub fn run(self, files: &OpenFiles, slot: &mut PoolThreadHandle<'_>) -> Option<Self> {
        if self.jobs.is_closed() {
            return None;
        }
        let plan = Arc::clone(&self.worker.plan);
        // Check the free space before retrying, because each attempt to open the log may scan a whole segment.
        if let Some(ResourceShortage::Space(bytes)) = self.shortage
            && plan.disk.free_bytes(&plan.directory).is_ok_and(|free| free < bytes.max(1))
        {
            return Some(self);
        }
        let Self { thread_guard, worker, jobs, mut fence, .. } = self;
        let admitted = files.admit_log(plan.clock.monotonic());
        let mut shortage = admitted.is_none().then_some(ResourceShortage::Files);
        let mut reason = String::new();
        if shortage.is_none() {
            worker.run(|| match OpenLogWithJobState::begin(worker.clone(), &jobs, &mut fence) {
                Ok(log) => {
                    drop(admitted);
                    Box::new(log).run(&jobs, slot)
                }
                Err(stop) if stop.shortage.is_some() => {
                    shortage = stop.shortage;
                    reason = stop.reason;
                    Ok(())
                }
                Err(stop) => Err(stop),
            });
        }
        let (wait, reason) = match shortage? {
            ResourceShortage::Files => (Wait::Files, OUT_OF_FILES.into()),
            ResourceShortage::Space(free_bytes) => {
                warn!(plan.logger, "log recovery is waiting for disk space"; "reason" => &reason);
                (Wait::Space { free_bytes }, reason)
            }
        };
        plan.published.set_phase(Phase::Unopened { reason });
        plan.published.flush_wait().set(wait, &*plan.clock);
        Some(Self { thread_guard, worker, jobs, fence, shortage })
    }
}
