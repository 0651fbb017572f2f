//! Opens a log for one generation of its actor, as soon as the process may open the files.

use super::LogActor;
use super::open_log::OpenLog;
use super::plan::{Counted, LogPlan};
use super::pool::{IoTask, Turn};
use super::queue::{self, Jobs, Queue};
use super::worker::{Reports, Worker};
use crate::actors::published::Phase;
use crate::guards::OpenFiles;
use crate::observe::Wait;
use crate::supervision::{ActorEnv, FencePass};
use std::sync::Arc;

/// Why a log is not open yet. The limit itself is logged once, at the start.
const OUT_OF_FILES: &str = "the process has as many files open as it may: the log is opened when some are \
    closed; raise the limit (ulimit -n, LimitNOFILE=), or lower rpc.connections_max";

/// Starts to open the log for this generation of its actor.
pub(super) fn start(plan: Arc<LogPlan>, env: &ActorEnv<LogActor>, reports: Reports) -> Jobs {
    let recorder = plan.flush_recorder(env.recorder());
    let waits = plan.published.flush_wait();
    recorder.waits_by(waits);
    waits.set(Wait::Recovery, &*plan.clock);
    let (sender, jobs) = queue::channel(&recorder, &plan);
    let (io_pool, at_work) = (Arc::clone(&plan.io_pool), plan.thread());
    let worker = Worker { plan, env: env.clone(), reports, recorder };
    let opening = Opening { at_work, worker, jobs, pass: None };
    if let Err(error) = io_pool.submit(IoTask::Open(Box::new(opening))) {
        // A handler that panics counts as a crash, with backoff: threads may be available later.
        panic!("cannot start a thread that opens the log: {error}");
    }
    sender
}

/// A log that should be opened.
pub(super) struct Opening {
    at_work: Counted,
    worker: Worker,
    jobs: Arc<Queue>,
    /// A generation gets its pass only once, so it is kept for the next attempt.
    pass: Option<FencePass>,
}

impl Opening {
    /// Whether it is opened before other logs.
    pub fn is_urgent(&self) -> bool {
        self.worker.plan.is_urgent
    }

    /// Opens the log, does its jobs and parks it. Returns `self`
    /// for another attempt if the process has too many files open.
    pub fn run(self, files: &OpenFiles, turn: &mut Turn<'_>) -> Option<Self> {
        let Self { at_work, worker, jobs, mut pass } = self;
        if jobs.is_over() {
            return None;
        }
        let admitted = files.admit_log(worker.plan.clock.monotonic());
        let mut is_short = admitted.is_none();
        if !is_short {
            worker.run(|| match OpenLog::begin(worker.clone(), &mut pass) {
                Ok(log) => {
                    drop(admitted);
                    Box::new(log).run(&jobs, turn)
                }
                Err(stop) if stop.is_out_of_files => {
                    is_short = true;
                    Ok(())
                }
                Err(stop) => Err(stop),
            });
        }
        if !is_short {
            return None;
        }
        worker.plan.published.enter(Phase::ShortOfFiles { reason: OUT_OF_FILES.into() });
        worker.plan.published.flush_wait().set(Wait::Files, &*worker.plan.clock);
        Some(Self { at_work, worker, jobs, pass })
    }
}
