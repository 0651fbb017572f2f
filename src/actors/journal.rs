//! The journal actor. It tells logs to sync their segments before the journal needs their files again, and logs
//! changes of the journal's state. The rounds themselves run on the logs' pool, and are recorded as `journal/rounds`.

use super::log::{IoPool, JournalHost, LogActor, SyncSegment};
use crate::log::journal::{JournalTrouble, LogKey};
use crate::supervision::{ActorEnv, ActorRef, ChildSpec, ExitReason, Restart, receives};
use actix::prelude::*;
use slog::{debug, warn};
use std::mem::{Discriminant, discriminant};
use std::sync::Arc;

/// Restart policy: always. A log that is not told syncs at its next checkpoint.
pub fn spec() -> ChildSpec {
    ChildSpec { restart: Restart::Permanent, ..ChildSpec::new("journal") }
}

/// Finds the actors of these logs.
pub type FindLogs = Arc<dyn Fn(&[LogKey]) -> Vec<ActorRef<LogActor>> + Send + Sync>;

/// After a round that has failed, or has made these logs due.
#[derive(Message)]
#[rtype(result = "()")]
pub struct SyncsDue {
    pub logs: Vec<LogKey>,
}

/// A round has panicked on a thread of the pool. That counts as a crash of this actor.
#[derive(Message)]
#[rtype(result = "()")]
pub struct RoundPanicked {
    pub exit: ExitReason,
}

pub struct JournalActor {
    env: ActorEnv<Self>,
    io_pool: Arc<IoPool>,
    host: Arc<JournalHost>,
    find: FindLogs,
    /// The kind of trouble that was logged last.
    logged: Option<Discriminant<JournalTrouble>>,
}

impl std::fmt::Debug for JournalActor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("JournalActor")
    }
}

impl JournalActor {
    pub fn new(
        context: &mut Context<Self>,
        env: ActorEnv<Self>,
        io_pool: Arc<IoPool>,
        find: FindLogs,
    ) -> Self {
        let (actor, recorder) = (env.addr(context), env.recorder().below("rounds"));
        let host = Arc::new(JournalHost { actor, recorder });
        io_pool.set_journal_host(&host);
        Self { env, io_pool, host, find, logged: None }
    }

    fn log_trouble(&mut self) {
        let Some(trouble) = self.io_pool.journal().and_then(|it| it.status().trouble) else {
            return;
        };
        if self.logged.replace(discriminant(&trouble)) != Some(discriminant(&trouble)) {
            warn!(self.env.logger(), "logs sync their own segments, which is slower";
                "reason" => %trouble);
        }
    }
}

impl Actor for JournalActor {
    type Context = Context<Self>;
}

impl Drop for JournalActor {
    fn drop(&mut self) {
        self.io_pool.remove_journal_host(&self.host);
    }
}

receives!(JournalActor: SyncsDue, RoundPanicked);

impl crate::observe::Mail for SyncsDue {
    const NAME: &'static str = "SyncsDue";
}

impl std::fmt::Debug for SyncsDue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SyncsDue({} logs)", self.logs.len())
    }
}

impl Handler<SyncsDue> for JournalActor {
    type Result = ();

    fn handle(&mut self, SyncsDue { mut logs }: SyncsDue, _: &mut Self::Context) {
        self.log_trouble();
        logs.sort_unstable();
        for log in (self.find)(&logs) {
            if let Err(refused) = log.tell(SyncSegment) {
                debug!(self.env.logger(), "a log was not told to sync"; "refused" => %refused);
            }
        }
    }
}

impl crate::observe::Mail for RoundPanicked {
    const NAME: &'static str = "RoundPanicked";
}

impl std::fmt::Debug for RoundPanicked {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("RoundPanicked")
    }
}

impl Handler<RoundPanicked> for JournalActor {
    type Result = ();

    fn handle(&mut self, RoundPanicked { exit }: RoundPanicked, context: &mut Self::Context) {
        self.env.worker_died("round", exit);
        context.stop();
    }
}
