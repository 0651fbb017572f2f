//! Starts a process for each seed, and reports what they found.

use crate::options::Options;
use crate::plan::Plan;
use crate::story::{BROKEN, COUNTED};
use crate::{bugs, counters, workloads};
use duramen_sim::{SimulationLauncher, SimulationRunResult};
use std::collections::BTreeMap;
use std::process::ExitCode;
use std::sync::Mutex;
use std::time::{Duration, Instant, UNIX_EPOCH};

const TWICE_ONE_IN: u64 = 10;

#[derive(Default)]
struct Totals {
    seeds: u64,
    repeated: u64,
    failed: Vec<u64>,
    simulated_seconds: f64,
    real_time: Duration,
    counters: BTreeMap<String, u64>,
}

pub fn run(options: &Options) -> ExitCode {
    workloads::prove();
    bugs::assert_all_have_tests();
    let has_passed = match (options.seed, options.seeds.clone(), options.minutes) {
        (Some(seed), ..) => tell(seed, options),
        (None, ..) if options.all_bugs => bugs::find_named(options),
        (None, Some(seeds), _) => search(seeds, options).print(),
        (None, None, Some(minutes)) => search_for(Duration::from_secs(minutes * 60), options),
        (None, None, None) => run_regressions(options),
    };
    if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn launch(seed: u64, options: &Options) -> SimulationLauncher {
    let launch = SimulationLauncher::new(seed, options.of_process());
    options.job.into_iter().fold(launch, SimulationLauncher::on_processor)
}

fn finish(launch: SimulationLauncher) -> SimulationRunResult {
    launch.run().expect("this program starts again")
}

/// Why a run failed, as `RULE: DETAIL`.
fn failure(run: &SimulationRunResult) -> Option<String> {
    if run.status.success() && run.hash.is_some() {
        return None;
    }
    let mut lines = run.output.lines();
    let broken = lines.clone().find_map(|line| line.split_once(BROKEN)).map(|(_, rest)| rest);
    let reason = broken.or_else(|| lines.find(|line| line.starts_with("simulation failed")));
    Some(reason.map_or_else(|| format!("the process ended: {}", run.status), String::from))
}

/// Runs one seed. Returns why it failed, if it did.
pub fn failure_of(seed: u64, options: &Options) -> Option<String> {
    failure(&finish(launch(seed, options)))
}

/// The command line that repeats a run.
pub fn command(seed: u64, options: &Options) -> String {
    let profile = if cfg!(debug_assertions) { "" } else { " --release" };
    let command =
        format!("cargo test{profile} --test sim -- --seed {seed} {}", options.of_plan().join(" "));
    command.trim_end().to_owned()
}

/// Runs one seed, and prints its story.
fn tell(seed: u64, options: &Options) -> bool {
    let mut run = finish(launch(seed, options));
    let mut options = options.clone();
    if options.shrink {
        run = shrink(seed, &mut options, run);
    }
    print!("{}", run.output);
    let difference = options.twice.then(|| difference(seed, &options, &run)).flatten();
    let failure = difference.or_else(|| failure(&run));
    if options.keep {
        println!("the machines' directories are in {}", run.directory.keep().display());
    }
    if let Some(failure) = &failure {
        println!("seed {seed}: {failure}\n  {}", command(seed, &options));
    }
    failure.is_none()
}

/// Adds to `options.without` whatever the failure does not need, and returns the last run that failed.
fn shrink(
    seed: u64,
    options: &mut Options,
    mut failed: SimulationRunResult,
) -> SimulationRunResult {
    let rule = |run: &SimulationRunResult| Some(failure(run)?.split(':').next()?.to_owned());
    let Some(broken) = rule(&failed) else { return failed };
    let plan = Plan::draw(seed, options);
    let faults = plan.faults.iter().rev().map(|fault| fault.number.to_string());
    for part in faults.chain(plan.workloads.iter().map(|(kind, _)| kind.name.to_owned())) {
        options.without.push(part);
        let run = finish(launch(seed, options));
        if rule(&run).as_ref() == Some(&broken) {
            println!("it also breaks without {}", options.without.join(","));
            failed = run;
        } else {
            options.without.pop();
        }
    }
    failed
}

/// Runs a seed again, with logging. If the hash differs, looks for the first call that does.
fn difference(seed: u64, options: &Options, first: &SimulationRunResult) -> Option<String> {
    let logging = Options { log: Some(slog::Level::Debug), ..options.clone() };
    if finish(launch(seed, &logging)).hash == first.hash {
        return None;
    }
    let [one, other] = [options, &logging].map(|options| {
        let run = finish(launch(seed, options).traced());
        std::fs::read_to_string(run.directory.path().join(duramen_sim::TRACE_FILE)).unwrap()
    });
    let calls = one.lines().zip(other.lines()).find(|(one, other)| one != other);
    Some(format!("two runs differ: first at {calls:?}"))
}

fn search_for(time: Duration, options: &Options) -> bool {
    let start = Instant::now();
    let first = UNIX_EPOCH.elapsed().unwrap().as_secs() * 1000;
    let totals = search((first..).take_while(|_| start.elapsed() < time), options);
    let has_passed = totals.print();
    let of_workloads = workloads::ALL.iter().flat_map(|kind| kind.counters.iter().copied());
    let due = of_workloads.chain(counters::names()).chain([crate::decay::REPAIRS]);
    let missing: Vec<_> =
        due.filter(|name| totals.counters.get(*name).is_none_or(|it| *it == 0)).collect();
    if !missing.is_empty() {
        println!("in no seed: {missing:?}");
    }
    has_passed && missing.is_empty()
}

fn run_regressions(options: &Options) -> bool {
    let mut has_passed = true;
    for regression in crate::regressions::ALL.iter().filter(|it| it.name.contains(&options.filter))
    {
        let options = Options { regression: Some(regression.name.into()), ..options.clone() };
        let Totals { failed, real_time, .. } = search(regression.seeds.clone(), &options);
        println!(
            "{}: {} in {real_time:.1?}",
            regression.name,
            if failed.is_empty() { "ok" } else { "FAILED" }
        );
        has_passed &= failed.is_empty();
    }
    bugs::find_scripted(options) && has_passed
}

/// Runs `work` once for each job, on threads of their own, and passes it the job's number.
pub fn on_all_jobs(options: &Options, work: impl Fn(usize) + Sync) {
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    let work = &work;
    std::thread::scope(|scope| {
        for job in 0..options.jobs.unwrap_or(processors) {
            scope.spawn(move || work(job));
        }
    });
}

fn search(seeds: impl Iterator<Item = u64> + Send, options: &Options) -> Totals {
    let start = Instant::now();
    let seeds = Mutex::new(seeds);
    let totals = Mutex::new(Totals::default());
    let is_found = || {
        options.bug.is_some()
            && options.regression.is_none()
            && !totals.lock().unwrap().failed.is_empty()
    };
    let next = || seeds.lock().unwrap().next().filter(|_| !is_found());
    let work = |job| {
        let options = &Options { job: Some(job), ..options.clone() };
        while let Some(seed) = next() {
            let run = finish(launch(seed, options));
            let is_repeated = options.twice
                || seed % TWICE_ONE_IN == 0
                    && options.bug.is_none()
                    && options.regression.is_none();
            let difference = is_repeated.then(|| difference(seed, options, &run)).flatten();
            let failure = difference.or_else(|| failure(&run));
            if let Some(failure) = &failure {
                println!("seed {seed}: {failure:.600}\n  {}", command(seed, options));
            }
            totals.lock().unwrap().add(&run, is_repeated, failure.map(|_| seed));
        }
    };
    on_all_jobs(options, work);
    Totals { real_time: start.elapsed(), ..totals.into_inner().unwrap() }
}

impl Totals {
    /// Returns whether all seeds have passed.
    fn print(&self) -> bool {
        let Self { seeds, repeated, failed, simulated_seconds, real_time, counters } = self;
        counters.iter().for_each(|(name, count)| println!("{count:>10} {name}"));
        println!(
            "{seeds} seeds, {repeated} of them twice: {simulated_seconds:.0} simulated seconds in {real_time:.0?}; failed: {failed:?}"
        );
        failed.is_empty()
    }

    fn add(&mut self, run: &SimulationRunResult, is_repeated: bool, failed: Option<u64>) {
        self.seeds += 1;
        self.repeated += u64::from(is_repeated);
        self.failed.extend(failed);
        self.simulated_seconds += run.simulated_seconds;
        for line in run.output.lines().filter_map(|line| line.strip_prefix(COUNTED)) {
            let (count, name) = line.split_once(' ').unwrap();
            *self.counters.entry(name.into()).or_default() += count.parse::<u64>().unwrap();
        }
    }
}
