//! Starts a process for each seed, and reports what they found.

use crate::options::Options;
use crate::plan::Plan;
use crate::search::{Totals, search, search_for};
use crate::story::BROKEN;
use crate::{agreement, bugs, coverage, recovery, workloads};
use duramen_sim::{SimulationLauncher, SimulationRunResult};
use std::process::ExitCode;
use std::time::Duration;

pub fn run(options: &Options) -> ExitCode {
    if let Some(point) = &options.aim {
        let points = coverage::declared_points();
        if !points.contains(point) {
            eprintln!("there is no coverage point {point}; the points are {points:?}");
            return ExitCode::from(2);
        }
    }
    agreement::prove();
    workloads::prove();
    recovery::prove();
    bugs::assert_all_have_tests();
    let has_passed = match (options.seed, options.seeds.clone(), options.minutes) {
        (Some(seed), ..) => tell(seed, options),
        (None, ..) if options.all_bugs => bugs::find_named(options),
        (None, Some(seeds), _) => search(seeds, options).report(options.coverage),
        (None, None, Some(minutes)) => search_for(Duration::from_secs(minutes * 60), options),
        (None, None, None) => run_regressions(options),
    };
    if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

pub fn launch(seed: u64, options: &Options) -> SimulationLauncher {
    let launch = SimulationLauncher::new(seed, options.of_process());
    options.job.into_iter().fold(launch, SimulationLauncher::on_processor)
}

pub fn finish(launch: SimulationLauncher) -> SimulationRunResult {
    launch.run().expect("this program starts again")
}

/// Why a run failed, as `RULE: DETAIL`.
pub fn failure(run: &SimulationRunResult) -> Option<String> {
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
    let profile = if cfg!(debug_assertions) { "" } else { " --profile simulation" };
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
    for part in Plan::draw(seed, options).parts() {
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
pub fn difference(seed: u64, options: &Options, first: &SimulationRunResult) -> Option<String> {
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

fn run_regressions(options: &Options) -> bool {
    let mut has_passed = true;
    for regression in crate::regressions::all().filter(|it| it.name.contains(&options.filter)) {
        let options = Options { regression: Some(regression.name.into()), ..options.clone() };
        let Totals { failed, real_time, .. } = search(regression.seeds.clone(), &options);
        println!(
            "{}: {} in {real_time:.1?}",
            regression.name,
            if failed.is_empty() { "ok" } else { "FAILED" }
        );
        has_passed &= failed.is_empty();
    }
    has_passed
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
