//! The journal actor. It tells partition logs to sync their segments before the journal reuses its files. It also
//! erases old journal files, and reports changes of the journal's state. The journal's group commits (*sync rounds*)
//! run on the log pool instead, and are recorded for debugging under the path `journal/rounds`.

use super::log::{IoPool, JournalHost, LogActor, SyncSegment, Work};
use actix::prelude::*;
use duramen_log::LogError;
use duramen_log::journal::{JournalTrouble, LogKey};
use duramen_model::with_causes;
use duramen_supervision::{ActorEnv, ActorRef, ChildSpec, ExitReason, Restart, receives};
use slog::{debug, warn};
use std::mem::{Discriminant, discriminant};
use std::sync::Arc;
use std::time::Duration;

/// The number of checks for expired journal files within a file's maximum age. There are more checks if they would
/// otherwise be more than [`CHECK_INTERVAL_MAX`] apart.
const CHECKS_PER_AGE: u32 = 10;
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(5);

/// Returns the journal actor's restart policy, which is to always restart. If a restart loses a request for a log to
/// sync its segment, that log still syncs at its next checkpoint.
pub fn spec() -> ChildSpec {
    ChildSpec { restart: Restart::Permanent, ..ChildSpec::new("journal") }
}

/// Looks up the actors of the given logs.
pub type FindLogs = Arc<dyn Fn(&[LogKey]) -> Vec<ActorRef<LogActor>> + Send + Sync>;

/// Notifies the journal actor that a sync round has failed, or that `logs` must now sync their segments.
#[derive(Message)]
#[rtype(result = "()")]
pub struct SyncsDue {
    pub logs: Vec<LogKey>,
}

/// Reports that a journal sync round has panicked on a pool thread. The panic counts as a crash of the journal actor.
#[derive(Message)]
#[rtype(result = "()")]
pub struct RoundPanicked {
    pub exit: ExitReason,
}

pub struct JournalActor {
    env: ActorEnv<Self>,
    io_pool: Arc<IoPool>,
    host: Arc<JournalHost>,
    find_logs: FindLogs,
    /// The kind of journal problem that was logged last.
    last_logged_problem: Option<Discriminant<JournalTrouble>>,
    /// The maximum time that a journal file may hold copies of entries.
    age_max: Duration,
    is_erasing: bool,
    has_erasing_failed: bool,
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
        find_logs: FindLogs,
        age_max: Duration,
    ) -> Self {
        let actor = env.addr(context);
        let recorder = env.recorder().below("rounds");
        let host = Arc::new(JournalHost { actor, recorder });
        io_pool.set_journal_host(&host);
        Self {
            env,
            io_pool,
            host,
            find_logs,
            last_logged_problem: None,
            age_max,
            is_erasing: false,
            has_erasing_failed: false,
        }
    }

    fn check_interval(&self) -> Duration {
        (self.age_max / CHECKS_PER_AGE).min(CHECK_INTERVAL_MAX)
    }

    /// Erases expired journal files. Touches neither the disk nor any log until a file has expired.
    fn erase_expired_files(&mut self, context: &mut Context<Self>) {
        let Some(journal) = self.io_pool.journal().cloned() else { return };
        // Expire files two check intervals early, so that they are gone within `age_max`. A file is first noticed up to
        // one interval late, and is erased one interval after its logs were told to sync their segments.
        let age = self.age_max.saturating_sub(2 * self.check_interval());
        if !journal.expire(self.env.clock().monotonic(), age) || self.is_erasing {
            return;
        }
        self.is_erasing = true;
        let running = self.io_pool.background().begin(Work::JournalFile);
        let erasing = tokio::task::spawn_blocking(move || {
            let _running = running;
            (journal.erase_expired(), journal.holders_of_expired())
        });
        context.spawn(erasing.into_actor(self).map(|ended, actor, _| match ended {
            Ok((outcome, holders)) => actor.on_erased(outcome, holders),
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Err(_) => {} // the node is shutting down
        }));
    }

    fn on_erased(&mut self, outcome: Result<(), LogError>, holders: Vec<LogKey>) {
        self.is_erasing = false;
        let had_failed = std::mem::replace(&mut self.has_erasing_failed, outcome.is_err());
        if let (Err(error), false) = (outcome, had_failed) {
            warn!(self.env.logger(), "failed to erase old journal files; retrying";
                "error" => with_causes(&error));
        }
        self.request_syncs(holders);
    }

    fn request_syncs(&self, mut logs: Vec<LogKey>) {
        logs.sort_unstable();
        for log in (self.find_logs)(&logs) {
            if let Err(refused) = log.tell(SyncSegment) {
                debug!(self.env.logger(), "failed to request a sync"; "refused" => %refused);
            }
        }
    }

    fn log_problem(&mut self) {
        let Some(problem) = self.io_pool.journal().and_then(|it| it.status().trouble) else {
            return;
        };
        if self.last_logged_problem.replace(discriminant(&problem)) != Some(discriminant(&problem))
        {
            warn!(self.env.logger(), "logs sync their own segments, which is slower";
                "reason" => %problem);
        }
    }
}

impl Actor for JournalActor {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Self::Context) {
        context.run_interval(self.check_interval(), |actor, context| {
            actor.io_pool.journal().inspect(|journal| journal.free_idle_buffers());
            actor.erase_expired_files(context);
        });
    }
}

impl Drop for JournalActor {
    fn drop(&mut self) {
        self.io_pool.remove_journal_host(&self.host);
    }
}

receives!(JournalActor: SyncsDue, RoundPanicked);

impl duramen_observe::Mail for SyncsDue {
    const NAME: &'static str = "SyncsDue";
}

impl std::fmt::Debug for SyncsDue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SyncsDue({} logs)", self.logs.len())
    }
}

impl Handler<SyncsDue> for JournalActor {
    type Result = ();

    fn handle(&mut self, SyncsDue { logs }: SyncsDue, _: &mut Self::Context) {
        self.log_problem();
        self.request_syncs(logs);
    }
}

impl duramen_observe::Mail for RoundPanicked {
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
