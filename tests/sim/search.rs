//! Runs many seeds in parallel, and sums up their failures, counters and coverage points.

use crate::coverage::{self, REACHED};
use crate::options::Options;
use crate::runner::{command, difference, failure, finish, launch, on_all_jobs};
use crate::story::COUNTED;
use crate::{counters, operator, workloads};
use duramen_sim::SimulationRunResult;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, UNIX_EPOCH};

const TWICE_ONE_IN: u64 = 10;
/// A search prints its progress after this many seeds.
const PROGRESS_SEEDS: u64 = 10;
/// A coverage point is rare while at most one in this many seeds has reached it.
const RARE_ONE_IN: u64 = 10;

#[derive(Default)]
pub struct Totals {
    pub failed: Vec<u64>,
    pub real_time: Duration,
    seeds: u64,
    repeated: u64,
    varied: u64,
    simulated_seconds: f64,
    counters: BTreeMap<String, u64>,
    seeds_by_point: BTreeMap<String, u64>,
}

/// Runs new seeds for this long. Returns whether all have passed, and have reached every coverage point and counter.
pub fn search_for(time: Duration, options: &Options) -> bool {
    let start = Instant::now();
    let first = UNIX_EPOCH.elapsed().unwrap().as_secs() * 1000;
    search((first..).take_while(|_| start.elapsed() < time), options).report(true)
}

pub fn search(seeds: impl Iterator<Item = u64> + Send, options: &Options) -> Totals {
    let start = Instant::now();
    let seeds = Mutex::new(seeds);
    let totals = Mutex::new(Totals::default());
    let finished = AtomicU64::new(0);
    let stops_early = options.fail_fast || (options.bug.is_some() && options.regression.is_none());
    let next_seed = || {
        if stops_early && !totals.lock().unwrap().failed.is_empty() {
            return None;
        }
        seeds.lock().unwrap().next()
    };
    on_all_jobs(options, |job| {
        let options = Options { job: Some(job), ..options.clone() };
        while let Some(seed) = next_seed() {
            run_seed(seed, &options, &totals);
            let done = finished.fetch_add(1, Ordering::Relaxed) + 1;
            if done.is_multiple_of(PROGRESS_SEEDS) && options.regression.is_none() {
                let failed = totals.lock().unwrap().failed.clone();
                println!("{done} seeds after {:.0?}; failed so far: {failed:?}", start.elapsed());
            }
        }
    });
    Totals { real_time: start.elapsed(), ..totals.into_inner().unwrap() }
}

fn run_seed(seed: u64, options: &Options, totals: &Mutex<Totals>) {
    let report_failure = |failure: String, options: &Options| {
        println!("seed {seed}: {failure:.600}\n  {}", command(seed, options));
        totals.lock().unwrap().failed.push(seed);
    };
    let run = finish(launch(seed, options));
    totals.lock().unwrap().add(&run);
    if let Some(failure) = failure(&run) {
        report_failure(failure, options);
        return save_story(seed, options, &run);
    }

    let is_plain_search = options.bug.is_none() && options.regression.is_none();
    if options.twice || (is_plain_search && seed.is_multiple_of(TWICE_ONE_IN)) {
        totals.lock().unwrap().repeated += 1;
        if let Some(difference) = difference(seed, options, &run) {
            return report_failure(difference, options);
        }
    }

    // A seed that has reached rare code is worth more than a new one: repeat it with a fault at that very moment.
    let rare_point = totals.lock().unwrap().rarest_point(&run);
    if options.minutes.is_some() && rare_point.is_some() {
        totals.lock().unwrap().varied += 1;
        let options = Options { aim: rare_point, ..options.clone() };
        if let Some(failure) = failure(&finish(launch(seed, &options))) {
            report_failure(failure, &options);
        }
    }
}

/// Keeps the output of a failed run, so that reading it takes no second run.
fn save_story(seed: u64, options: &Options, run: &SimulationRunResult) {
    let name = options.regression.as_deref().unwrap_or("seed");
    let path = format!("{}/sim-{name}-{seed}.log", env!("CARGO_TARGET_TMPDIR"));
    if std::fs::write(&path, &run.output).is_ok() {
        println!("  its story is in {path}");
    }
}

fn points_of(run: &SimulationRunResult) -> impl Iterator<Item = &str> {
    run.output.lines().filter_map(|line| line.split_once(REACHED)).map(|(_, point)| point)
}

impl Totals {
    /// Prints the totals. Returns whether all seeds have passed and, if required, have covered everything.
    pub fn report(&self, requires_coverage: bool) -> bool {
        for (name, count) in &self.counters {
            println!("{count:>10} {name}");
        }
        let is_covered = !requires_coverage || self.report_coverage();
        let Self { seeds, repeated, varied, failed, simulated_seconds, real_time, .. } = self;
        println!(
            "{seeds} seeds, {repeated} of them twice, {varied} varied: {simulated_seconds:.0} simulated seconds in {real_time:.0?}; failed: {failed:?}"
        );
        failed.is_empty() && is_covered
    }

    fn report_coverage(&self) -> bool {
        for (point, seeds) in &self.seeds_by_point {
            println!("{seeds:>10} seeds reached {point}");
        }
        let points = coverage::declared_points();
        let mut missing: Vec<&str> = points.iter().map(String::as_str).collect();
        missing.retain(|point| !self.seeds_by_point.contains_key(*point));
        println!(
            "{} of {} coverage points were reached",
            points.len() - missing.len(),
            points.len()
        );

        let of_workloads = workloads::ALL.iter().flat_map(|kind| kind.counters);
        let of_workloads = of_workloads.chain(workloads::churn::KIND.counters);
        for name in of_workloads.chain(operator::COUNTERS).copied().chain(counters::names()) {
            if self.counters.get(name).is_none_or(|count| *count == 0) {
                missing.push(name);
            }
        }
        if !missing.is_empty() {
            println!("in no seed: {missing:?}");
        }
        missing.is_empty()
    }

    fn add(&mut self, run: &SimulationRunResult) {
        self.seeds += 1;
        self.simulated_seconds += run.simulated_seconds;
        for line in run.output.lines().filter_map(|line| line.strip_prefix(COUNTED)) {
            let (count, name) = line.split_once(' ').unwrap();
            *self.counters.entry(name.into()).or_default() += count.parse::<u64>().unwrap();
        }
        for point in points_of(run) {
            *self.seeds_by_point.entry(point.into()).or_default() += 1;
        }
    }

    /// Returns the run's point that the fewest seeds have reached, if that point is new or rare.
    fn rarest_point(&self, run: &SimulationRunResult) -> Option<String> {
        let (seeds, point) =
            points_of(run).map(|point| (self.seeds_by_point[point], point)).min()?;
        (seeds <= self.seeds.div_ceil(RARE_ONE_IN)).then(|| point.to_owned())
    }
}
