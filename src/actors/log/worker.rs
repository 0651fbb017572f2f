//! Runs work for a log actor on other threads, and reports its results and failures.

use super::jobs::Report;
use super::plan::LogPlan;
use super::{AttachedRaftAddr, LogActor, LogConfig};
use crate::raft::RaftActor;
use duramen_log::{LogError, is_full};
use duramen_model::{Disposition, with_causes};
use duramen_observe::{CurrentActorMessage, Mail, Recorder};
use duramen_supervision::{ActorEnv, FenceError, InstanceAddr, Receives};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

impl LogWorker {
    /// Runs work for the log actor, and reports to the actor if it fails.
    pub fn run(&self, work: impl FnOnce() -> Result<(), LogWorkerFailure>) {
        let _scope = duramen_observe::enter(CurrentActorMessage::of_actor(self.recorder.path()));
        let result = duramen_supervision::contain(work).unwrap_or_else(|exit| {
            let reason = format!("thread of the pool {exit}");
            // Pass the panic's location and backtrace to the supervisor now, because the report below has only text.
            self.env.worker_died("thread of the pool", exit);
            Err(LogWorkerFailure { reason, disposition: Disposition::RebuildActor, shortage: None })
        });
        if let Err(LogWorkerFailure { reason, disposition, .. }) = result {
            self.reports.log.complete(Report::Failed { reason, disposition });
        }
    }
}

/// A failure that stopped a worker thread's work on a log.
pub(crate) struct LogWorkerFailure {
    pub reason: String,
    pub disposition: Disposition,
    pub shortage: Option<ResourceShortage>,
}

/// A temporary lack of a resource.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ResourceShortage {
    /// The process is at its limit of open files.
    Files,
    /// The disk has less than this many free bytes.
    Space(u64),
}

impl From<LogError> for LogWorkerFailure {
    fn from(error: LogError) -> Self {
        let disposition = match error.disposition() {
            // There is no caller to return the error to at this point, so restart the log actor instead.
            Disposition::TellCaller => Disposition::RebuildActor,
            other => other,
        };
        let shortage = match error {
            LogError::DiskFull { needed_bytes, reserve_bytes, .. } => {
                Some(ResourceShortage::Space(needed_bytes.saturating_add(reserve_bytes)))
            }
            LogError::WriteFailed { ref source, .. } if is_full(source) => {
                Some(ResourceShortage::Space(1))
            }
            _ => error.is_out_of_files().then_some(ResourceShortage::Files),
        };
        Self { reason: with_causes(&error), disposition, shortage }
    }
}

impl From<FenceError> for LogWorkerFailure {
    fn from(error: FenceError) -> Self {
        let disposition = Disposition::RebuildActor;
        Self { reason: error.to_string(), disposition, shortage: None }
    }
}

/// The state shared by the threads that successively work for one incarnation of the log actor.
#[derive(Clone)]
pub(crate) struct LogWorker {
    pub plan: Arc<LogPlan>,
    /// The version of the configuration with which this incarnation opens the log.
    pub first_config: Arc<LogConfig>,
    pub env: ActorEnv<LogActor>,
    pub reports: LogWorkerReplyAddrs,
    pub recorder: Arc<Recorder>,
}

/// The recipients of a thread's reports: completed writes go to the raft actor, and everything else to the log actor.
#[derive(Clone)]
pub(crate) struct LogWorkerReplyAddrs {
    pub log: InstanceAddr<LogActor>,
    pub raft: AttachedRaftAddr,
    pub is_stopped: Arc<AtomicBool>,
}

impl LogWorkerReplyAddrs {
    /// Whether the log actor has stopped.
    pub fn is_actor_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::SeqCst)
    }

    /// Reports to the raft actor, if one is attached.
    pub fn to_raft<M: Mail>(&self, message: M)
    where
        RaftActor: Receives<M>,
    {
        if let Some(raft) = &*self.raft.load() {
            raft.complete(message);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exhausted_disk_quota_is_a_shortage_of_space_and_is_named() {
        let source = rustix::io::Errno::DQUOT.into();
        let error = LogError::WriteFailed { action: "create", file: "log".into(), source };
        assert!(LogWorkerFailure::from(error).shortage == Some(ResourceShortage::Space(1)));

        let message = |free_bytes| {
            LogError::DiskFull { needed_bytes: 10, free_bytes, reserve_bytes: 100 }.to_string()
        };
        assert!(message(1 << 30).contains("quota"));
        assert!(!message(105).contains("quota"));
    }
}
