//! What a seed's process prints, in simulated time: events, the nodes' log lines, broken rules and counters.
//! None of it changes the run.

use duramen_sim::{elapsed, unobserved};
use slog::{KV, Level};
use std::collections::BTreeMap;
use std::fmt::{Display, Write};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

/// Precede `RULE: DETAIL`, and `COUNT NAME`. The runner looks for them.
pub const BROKEN: &str = "BROKEN ";
pub const COUNTED: &str = "counted ";
/// What a supervisor logs when it takes a part out of service. No fault here justifies that.
const QUARANTINED: &str = "quarantined";

static IS_BROKEN: AtomicBool = AtomicBool::new(false);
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

pub fn count(name: &'static str, count: u64) {
    *COUNTERS.lock().unwrap().entry(name).or_default() += count;
}

pub fn print_counters() {
    for (name, count) in COUNTERS.lock().unwrap().iter() {
        println!("{COUNTED}{count} {name}");
    }
}

/// Which of the nodes' log lines are printed besides the warnings.
#[derive(Debug, Clone, Copy)]
pub struct LogFilter {
    pub level: Level,
    pub from_seconds: u64,
}

pub fn logger(node: usize, filter: LogFilter) -> slog::Logger {
    slog::Logger::root(NodeLog { node, filter }, slog::o!())
}

struct NodeLog {
    node: usize,
    filter: LogFilter,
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
        if record.level().is_at_least(if has_begun { self.filter.level } else { Level::Warning }) {
            unobserved(|| {
                let mut fields = Fields(String::new());
                record.kv().serialize(record, &mut fields).unwrap();
                values.serialize(record, &mut fields).unwrap();
                say(format_args!(
                    "  n{} {} {}{}",
                    self.node,
                    record.level(),
                    record.msg(),
                    fields.0
                ));
                if record.level() == Level::Error && record.msg().to_string() == QUARANTINED {
                    broken("nothing is quarantined", format!("n{}{}", self.node, fields.0));
                }
            });
        }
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
