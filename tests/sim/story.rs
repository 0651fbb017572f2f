//! What a seed's process prints, in simulated time: events, the nodes' log lines, broken rules and counters.
//! None of it changes the run.

use crate::faults::INJECTED;
use crate::node::{Excuse, Process, QUARANTINED_BY_TEST};
use duramen_sim::{elapsed, unobserved};
use slog::{KV, Level};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{Display, Write};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

/// Precede `RULE: DETAIL`, and `COUNT NAME`. The runner looks for them.
pub const BROKEN: &str = "BROKEN ";
pub const COUNTED: &str = "counted ";
/// What a supervisor logs when an actor has crashed, and when it takes a part out of service.
const DIED: &str = "actor died";
const QUARANTINED: &str = "quarantined";
/// Part of the error that a failing disk returns (`EIO`).
const DISK_ERROR: &str = "(os error 5)";

static IS_BROKEN: AtomicBool = AtomicBool::new(false);
static LOGGED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
static COUNTERS: Mutex<BTreeMap<&'static str, u64>> = Mutex::new(BTreeMap::new());

pub fn say(text: impl Display) {
    unobserved(|| println!("{:9.3} {text}", elapsed().as_secs_f64()));
}

/// Fails the run. `--shrink` compares the rule, so it must name nothing of this run.
pub fn broken(rule: &str, detail: impl Display) {
    IS_BROKEN.store(true, Ordering::Relaxed);
    say(format_args!("{BROKEN}{rule}: {detail}"));
}

pub fn is_broken() -> bool {
    IS_BROKEN.load(Ordering::Relaxed)
}

pub fn forget_logged() {
    LOGGED.lock().unwrap().clear();
}

pub fn is_logged(message: &str) -> bool {
    LOGGED.lock().unwrap().contains(message)
}

/// Waits until a node has logged this message.
pub async fn until_logged(message: &str) {
    let waiting = PendingOperation::new("a line in the log".into());
    waiting.note(message.into());
    while !is_logged(message) {
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }
}

pub fn count(name: &'static str, count: u64) {
    *COUNTERS.lock().unwrap().entry(name).or_default() += count;
}

pub fn print_counters() {
    for (name, count) in COUNTERS.lock().unwrap().iter() {
        println!("{COUNTED}{count} {name}");
    }
}

thread_local! {
    /// The name and last error of each live [`PendingOperation`], by its id.
    static WAITING: RefCell<BTreeMap<u64, (String, String)>> = RefCell::default();
}

/// An operation that a client keeps retrying. If the run times out, the operation's last error is part of the story.
pub struct PendingOperation {
    id: u64,
}

impl PendingOperation {
    pub fn new(what: String) -> Self {
        WAITING.with_borrow_mut(|all| {
            let id = all.keys().next_back().map_or(0, |last| last + 1);
            all.insert(id, (what, "no response yet".into()));
            Self { id }
        })
    }

    pub fn note(&self, error: String) {
        WAITING.with_borrow_mut(|all| all.get_mut(&self.id).unwrap().1 = error);
    }

    /// Describes all pending operations, oldest first.
    pub fn all() -> String {
        WAITING.with_borrow(|all| format!("{:?}", all.values()))
    }
}

impl Drop for PendingOperation {
    fn drop(&mut self) {
        WAITING.with_borrow_mut(|all| all.remove(&self.id));
    }
}

/// Which of the nodes' log lines are printed besides the warnings.
#[derive(Debug, Clone, Copy)]
pub struct LogFilter {
    pub level: Level,
    pub from_seconds: u64,
}

pub fn logger(node: usize, filter: LogFilter, process: Process) -> slog::Logger {
    slog::Logger::root(NodeLog { node, filter, process }, slog::o!())
}

struct NodeLog {
    node: usize,
    filter: LogFilter,
    process: Process,
}

impl NodeLog {
    fn judge(&self, message: &str, fields: &str) {
        let excuse = self.process.state().excuse;
        let detail = || format!("n{}{fields}", self.node);
        match message {
            QUARANTINED if fields.contains(QUARANTINED_BY_TEST) => {}
            DIED if fields.contains("panicked") && !fields.contains(INJECTED) => {
                broken("nothing panics", detail());
            }
            DIED if excuse == Excuse::Nothing => broken("no actor crashes", detail()),
            QUARANTINED if excuse < Excuse::Quarantines => {
                broken("nothing is quarantined", detail())
            }
            QUARANTINED if excuse == Excuse::Quarantines => {
                self.process.state().needs_restart = true
            }
            QUARANTINED if excuse == Excuse::Damage && fields.contains(DISK_ERROR) => {
                self.process.state().needs_restart = true
            }
            _ => {}
        }
    }
}

impl slog::Drain for NodeLog {
    type Ok = ();
    type Err = slog::Never;

    fn log(
        &self,
        record: &slog::Record<'_>,
        values: &slog::OwnedKVList,
    ) -> Result<(), slog::Never> {
        let has_begun = elapsed().as_secs() >= self.filter.from_seconds;
        let is_shown =
            record.level().is_at_least(if has_begun { self.filter.level } else { Level::Warning });
        if record.level() == Level::Trace {
            return Ok(());
        }
        // Also a line that is not shown is formatted, so that the heap is the same with any filter.
        unobserved(|| {
            let message = record.msg().to_string();
            let mut fields = Fields(String::new());
            record.kv().serialize(record, &mut fields).unwrap();
            values.serialize(record, &mut fields).unwrap();
            if is_shown {
                say(format_args!("  n{} {} {message}{}", self.node, record.level(), fields.0));
            }
            crate::counters::count_line(&message);
            self.judge(&message, &fields.0);
            LOGGED.lock().unwrap().insert(message);
        });
        Ok(())
    }

    /// Independent of the filter, since a node may do more for a level that is enabled.
    fn is_enabled(&self, level: Level) -> bool {
        level.is_at_least(Level::Info)
    }
}

struct Fields(String);

impl slog::Serializer for Fields {
    fn emit_arguments(&mut self, key: slog::Key, value: &std::fmt::Arguments<'_>) -> slog::Result {
        Ok(write!(self.0, " {key}={value}")?)
    }
}
