//! The command line. The process of a seed gets the options that shape its run.

use crate::availability::LastingFaultKind;
use crate::drills::Drill;
use crate::faults::FaultKind;
use crate::workloads;
use duramen_hooks::injected::InjectedBug;
use duramen_sim::parse_seeds;
use std::ops::RangeInclusive;
use std::str::FromStr;

pub const USAGE: &str = "\
usage: cargo test --test sim -- [OPTIONS]
Without options it runs the scripts of regressions/.
  --seed N          runs one seed, and tells its story
  --seeds A-B       runs many, and every tenth twice
  --minutes N       runs new seeds for so long, and repeats some with a fault at a rare coverage point; implies --coverage
  --coverage        prints how many seeds reached each coverage point; fails if a point or a counter is never reached
  --fail-fast       stops at the first seed that fails
  --twice           runs every seed twice, and compares the traces
  --jobs N          processes at a time (default: all processors)
  --workload NAME   gives every seed this workload, or several: backups,groups; churn always runs alone
  --alone           ... and no other, on three nodes without TLS
  --faults LIST     draws only these kinds of fault: Kill,SlowDisk
  --lasting KIND    gives every seed this lasting fault, and a cluster that suits it: StalledDisk
  --drill KIND      ends every seed with this drill, on at least three nodes: CrashAfterShrink
  --recovery        makes every seed destroy majorities, and recover them in place
  --actions LIST    draws only these actions of an operator
  --nodes N         gives every seed a cluster of this size
  --aim POINT       adds a crash, a network cut or a disk fault at this coverage point
  --regression NAME runs this script of regressions/ instead of a drawn plan
  --bug NAME        injects a bug of crates/hooks/src/injected.rs, and stops at the first seed that fails
  --bugs [LIST]     runs the test of each bug in bugs.rs, or of these, until it finds the bug (default: --seeds 1-200)
with --seed:
  --shrink          drops faults and workloads while the same rule breaks
  --without LIST    drops these, by number and name: 0,3,members,lasting,drill,layout,settings,links,knobs,moves,recovery
  --log LEVEL       adds the nodes' lines of this level: info, debug
  --from SECONDS    ... only from this simulated time on
  --keep            keeps the machines' directories";

#[derive(Debug, Clone, Default)]
pub struct Options {
    pub seed: Option<u64>,
    pub seeds: Option<RangeInclusive<u64>>,
    pub minutes: Option<u64>,
    pub twice: bool,
    pub coverage: bool,
    pub fail_fast: bool,
    pub jobs: Option<usize>,
    /// Which of the jobs this is.
    pub job: Option<usize>,
    pub workload: Option<String>,
    /// The seeds get no workloads but the named ones.
    pub is_alone: bool,
    /// The kinds that the seeds draw from; if empty, each seed chooses some.
    pub faults: Vec<FaultKind>,
    pub lasting: Option<LastingFaultKind>,
    pub drill: Option<Drill>,
    /// Every seed destroys majorities, and recovers them.
    pub recovery: bool,
    /// The names of the actions that the operator draws from; if absent, each seed chooses some.
    pub actions: Option<String>,
    pub nodes: Option<usize>,
    /// The coverage point at which an additional fault hits.
    pub aim: Option<String>,
    pub bug: Option<InjectedBug>,
    pub regression: Option<String>,
    pub all_bugs: bool,
    pub shrink: bool,
    pub without: Vec<String>,
    pub log: Option<slog::Level>,
    pub from_seconds: u64,
    pub keep: bool,
    /// Only the scripts with this in their names are run; with `--bugs`, it selects bugs.
    pub filter: String,
}

impl Options {
    pub fn parse(mut arguments: impl Iterator<Item = String>) -> Result<Self, String> {
        let mut options = Self::default();
        while let Some(flag) = arguments.next() {
            let mut value = || arguments.next().ok_or(format!("{flag} needs a value"));
            match flag.as_str() {
                "--seed" => options.seed = Some(parse(&value()?)?),
                "--seeds" => {
                    options.seeds = Some(parse_seeds(&value()?).ok_or("try --seeds 1-10")?)
                }
                "--minutes" => options.minutes = Some(parse(&value()?)?),
                "--twice" => options.twice = true,
                "--jobs" => {
                    options.jobs = Some(parse::<std::num::NonZero<usize>>(&value()?)?.get())
                }
                "--workload" => options.workload = Some(workload(value()?)?),
                "--alone" => options.is_alone = true,
                "--recovery" => options.recovery = true,
                "--faults" => {
                    options.faults = value()?
                        .split(',')
                        .map(|name| variant(name, &FaultKind::ALL))
                        .collect::<Result<_, _>>()?
                }
                "--lasting" => options.lasting = Some(variant(&value()?, &LastingFaultKind::ALL)?),
                "--drill" => options.drill = Some(variant(&value()?, &Drill::ALL)?),
                "--actions" => options.actions = Some(value()?),
                "--nodes" => options.nodes = Some(parse(&value()?)?),
                "--aim" => options.aim = Some(value()?),
                "--coverage" => options.coverage = true,
                "--fail-fast" => options.fail_fast = true,
                "--bug" => options.bug = Some(bug(&value()?)?),
                "--regression" => options.regression = Some(regression(value()?)?),
                "--bugs" => options.all_bugs = true,
                "--shrink" => options.shrink = true,
                "--without" => options.without = value()?.split(',').map(String::from).collect(),
                "--log" => options.log = Some(parse(&value()?)?),
                "--from" => options.from_seconds = parse(value()?.trim_end_matches('s'))?,
                "--keep" => options.keep = true,
                // `cargo test NAME` passes its filter and these to every test program.
                "--exact" | "--ignored" | "--include-ignored" => {}
                _ if !flag.starts_with('-') => options.filter = flag,
                _ => return Err(format!("unknown option {flag}")),
            }
        }
        if options.is_alone && options.workload.is_none() {
            return Err("--alone needs --workload".into());
        }
        if options.recovery && options.needs_ordinary_seed() {
            return Err("--recovery has its own clients and faults, and needs three nodes".into());
        }
        let shapes_cluster = options.lasting.is_some()
            || options.drill.is_some()
            || options.actions.is_some()
            || options.nodes.is_some();
        if shapes_cluster && options.workload.as_deref() == Some(workloads::churn::NAME) {
            return Err("the workload churn has three nodes, and only short faults".into());
        }
        Ok(options)
    }

    /// Returns whether an option selects something that seeds with a recovery do not have.
    pub fn needs_ordinary_seed(&self) -> bool {
        self.workload.is_some()
            || !self.faults.is_empty()
            || self.lasting.is_some()
            || self.drill.is_some()
            || self.actions.is_some()
            || self.nodes.is_some_and(|nodes| nodes < 3)
    }

    /// Returns whether `--without` leaves this part in the plan.
    pub fn keeps(&self, part: &str) -> bool {
        !self.without.iter().any(|dropped| dropped == part)
    }

    /// The options that, with a seed, decide what happens.
    pub fn of_plan(&self) -> Vec<String> {
        let without = (!self.without.is_empty()).then(|| self.without.join(","));
        let bug = self.bug.map(|bug| bug.name().to_owned());
        let kinds: Vec<_> = self.faults.iter().map(|kind| format!("{kind:?}")).collect();
        let faults = (!kinds.is_empty()).then(|| kinds.join(","));
        let nodes = self.nodes.map(|nodes| nodes.to_string());
        let lasting = self.lasting.map(|kind| format!("{kind:?}"));
        let drill = self.drill.map(|drill| format!("{drill:?}"));
        let all = [
            ("--workload", &self.workload),
            ("--faults", &faults),
            ("--lasting", &lasting),
            ("--drill", &drill),
            ("--actions", &self.actions),
            ("--nodes", &nodes),
            ("--aim", &self.aim),
            ("--regression", &self.regression),
            ("--bug", &bug),
            ("--without", &without),
        ];
        let given = all.into_iter().filter_map(|(flag, value)| Some([flag.into(), value.clone()?]));
        let switches = [self.is_alone.then_some("--alone"), self.recovery.then_some("--recovery")];
        given.flatten().chain(switches.into_iter().flatten().map(String::from)).collect()
    }

    /// The arguments of a seed's process. Their number does not depend on the logging, which would change the heap.
    pub fn of_process(&self) -> Vec<String> {
        let level = self.log.unwrap_or(slog::Level::Warning).as_str().into();
        let logging = ["--log".into(), level, "--from".into(), self.from_seconds.to_string()];
        self.of_plan().into_iter().chain(logging).collect()
    }
}

fn parse<T: FromStr>(text: &str) -> Result<T, String> {
    text.parse().map_err(|_| format!("\"{text}\" is no valid value"))
}

fn regression(name: String) -> Result<String, String> {
    let names: Vec<_> = crate::regressions::all().map(|it| it.name).collect();
    if names.contains(&&*name) { Ok(name) } else { Err(format!("the scripts are {names:?}")) }
}

fn bug(name: &str) -> Result<InjectedBug, String> {
    let all = InjectedBug::ALL.iter().copied();
    let names: Vec<_> = all.clone().map(InjectedBug::name).collect();
    all.clone().find(|bug| bug.name() == name).ok_or(format!("the bugs are {names:?}"))
}

fn variant<T: Copy + std::fmt::Debug>(name: &str, all: &[T]) -> Result<T, String> {
    let found = all.iter().copied().find(|kind| format!("{kind:?}") == name);
    found.ok_or(format!("the kinds are {all:?}"))
}

fn workload(list: String) -> Result<String, String> {
    let names: Vec<_> = workloads::ALL.iter().map(|kind| kind.name).collect();
    let kinds = workloads::ALL.iter().filter(|kind| list.split(',').any(|name| name == kind.name));
    if !workloads::can_meet(&kinds.collect::<Vec<_>>()) {
        Err(format!("the workloads {list} do not run together"))
    } else if list == workloads::churn::NAME || list.split(',').all(|name| names.contains(&name)) {
        Ok(list)
    } else {
        Err(format!("the workloads are {names:?}, or churn alone"))
    }
}
