//! Records the coverage points that a seed reaches, and stops a node at one so that a fault can hit it there.
//! `duramen_hooks::coverage` explains coverage points.

use crate::plan::chance_for;
use crate::story;
use duramen_sim::Machine;
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Mutex;
use tokio::sync::oneshot;

/// Precedes the name of a point in the story, when the seed reaches it for the first time.
pub const REACHED: &str = " reached point ";
/// A random breakpoint watches one in this many points, so that frequent points do not crowd out the rare ones.
const WATCHED_ONE_IN: u64 = 12;
const WATCHED_STEPS_ONE_IN: u64 = 3;

/// Selects the coverage point at which a node stops.
#[derive(Debug, Clone)]
pub enum PointSelector {
    Named(String),
    AnyOf(&'static [&'static str]),
    /// One of a few points, which this seed chooses.
    Random(u64),
    /// One of a few steps of a recovery in place, which this seed chooses.
    RecoveryStep(u64),
}

struct Breakpoint {
    selector: PointSelector,
    stopped_at: oneshot::Sender<Machine>,
}

// No thread makes a system call while it holds one of these locks, so none is killed with it.
static HITS: Mutex<BTreeMap<&'static str, u64>> = Mutex::new(BTreeMap::new());
static BREAKPOINTS: Mutex<Vec<Breakpoint>> = Mutex::new(Vec::new());

thread_local! {
    static IS_IGNORING: Cell<bool> = const { Cell::new(false) };
}

/// Runs product code outside a cluster. The points that it reaches do not count, because no fault can hit them.
pub fn ignore_during(work: impl FnOnce()) {
    IS_IGNORING.set(true);
    work();
    IS_IGNORING.set(false);
}

pub fn install() {
    duramen_hooks::coverage::observe(on_point);
}

/// Returns how often the seed has reached a point so far.
pub fn hits_of(point: &str) -> u64 {
    HITS.lock().unwrap().get(point).copied().unwrap_or(0)
}

/// Waits until a machine reaches a selected point, and returns that machine. Unless it is the machine of the test's own
/// clients, it stays paused at the point, and the caller must kill or resume it.
///
/// Waiting does not change the run. Dropping the future removes the breakpoint.
pub async fn stop_at(selector: PointSelector) -> Machine {
    let (stopped_at, receiver) = oneshot::channel();
    BREAKPOINTS.lock().unwrap().push(Breakpoint { selector, stopped_at });
    let mut receiver = ResumeOnDrop(receiver);
    (&mut receiver.0).await.unwrap()
}

/// Resumes a machine that has stopped just as the caller of [`stop_at`] gave up.
struct ResumeOnDrop(oneshot::Receiver<Machine>);

impl Drop for ResumeOnDrop {
    fn drop(&mut self) {
        if let Ok(machine) = self.0.try_recv() {
            machine.resume();
        }
    }
}

/// Runs on the thread that has reached the point.
fn on_point(point: &'static str) {
    if IS_IGNORING.get() {
        return;
    }
    let machine = Machine::current();
    let hits = *HITS.lock().unwrap().entry(point).and_modify(|hits| *hits += 1).or_insert(1);
    if hits == 1 {
        story::say(format_args!("  n{}{REACHED}{point}", machine.number()));
    }
    let Some(breakpoint) = take_breakpoint(point, hits) else { return };
    story::say(format_args!("n{} stops at {point}", machine.number()));
    // The pause takes effect when this thread is switched out, which may already happen inside `send`. In that case,
    // the next timer of the test's runtime makes it see the message.
    if machine != Machine::TEST {
        machine.pause();
    }
    let _ = breakpoint.stopped_at.send(machine);
    std::thread::yield_now();
}

fn take_breakpoint(point: &str, hits: u64) -> Option<Breakpoint> {
    let is_drawn = |seed: u64, one_in: u64| {
        chance_for(seed, point).below(one_in) == 0 && chance_for(seed ^ hits, point).coin()
    };
    let mut breakpoints = BREAKPOINTS.lock().unwrap();
    breakpoints.retain(|breakpoint| !breakpoint.stopped_at.is_closed());
    let index = breakpoints.iter().position(|breakpoint| match &breakpoint.selector {
        PointSelector::Named(name) => name == point,
        PointSelector::AnyOf(names) => names.contains(&point),
        PointSelector::Random(seed) => is_drawn(*seed, WATCHED_ONE_IN),
        PointSelector::RecoveryStep(seed) => {
            point.starts_with("recovery.") && is_drawn(*seed, WATCHED_STEPS_ONE_IN)
        }
    })?;
    Some(breakpoints.remove(index))
}

/// Returns the names of all coverage points in the product's source. Cargo runs tests in the package's directory.
pub fn declared_points() -> BTreeSet<String> {
    let mut points = BTreeSet::new();
    for folder in ["src", "crates"] {
        collect_points(Path::new(folder), &mut points);
    }
    assert!(!points.is_empty(), "found no coverage point in the source");
    points
}

fn collect_points(path: &Path, points: &mut BTreeSet<String>) {
    if path.is_dir() {
        for entry in std::fs::read_dir(path).unwrap() {
            collect_points(&entry.unwrap().path(), points);
        }
    } else if path.extension().is_some_and(|extension| extension == "rs") {
        for call in std::fs::read_to_string(path).unwrap().split("coverage_point!(").skip(1) {
            let name = call.split('"').nth(1).unwrap();
            assert!(points.insert(name.to_owned()), "two coverage points are named {name}");
        }
    }
}
