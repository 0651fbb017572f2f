//! Clusters of real processes under load and faults. They check that the simulated kernel of `tests/sim` hides nothing.
//!
//!     cargo test --test faults              only the tests of the checkers
//!     cargo test --test faults -- --gate    the subset that gates each change
//!     .ci/nightly faults power-cuts         all episodes, on the release build
//!     cargo test --test faults -- isolate-leader --episodes 30 --seed 7
//!
//! A failing run prints its seed and keeps the nodes' logs and directories.

#![allow(clippy::disallowed_methods, reason = "drives processes in real time, on real files")]
#![allow(clippy::unwrap_used, reason = "a scenario that cannot go on has failed")]

#[path = "../harness/arguments.rs"]
mod arguments;
mod checker;
mod cluster;
mod kill_leader;
mod load;
mod power;
#[allow(dead_code, reason = "shared with other test programs")]
#[path = "../harness/process.rs"]
mod process;
mod read;
mod scenarios;
#[path = "../harness/skip.rs"]
mod skip;
mod stage;

use checker::percentile;
use cluster::{Cluster, Net};
use duramen::testing::Chance;
use load::{Gap, Load};
use scenarios::{NODES, Needs, SCENARIOS, Scenario};
use stage::{Stage, TOPIC};
use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

const PARTITIONS: u32 = 3;
const PRODUCERS: u32 = 6;
const LOGS_ARE_WELL: &str = "lost 0, doubled 0, out of order 0, stale reads 0, replicas alike";
const KILL_LEADER: &str = "kill-leader";
/// How many leaders `kill-leader` kills. A full run takes two minutes; `--gate` is shorter.
const KILL_LEADER_FULL: u32 = 24;
const KILL_LEADER_GATE: u32 = 4;
const POWER_CUT: &str = "power-cut";
const POWER_CUT_FULL: u32 = 100;

#[derive(Debug, Default)]
struct Wishes {
    scenarios: Vec<String>,
    episodes: Option<u32>,
    seed: Option<u64>,
    gate: bool,
    full: bool,
}

fn wishes() -> Result<Wishes, String> {
    let mut wishes = Wishes::default();
    let mut arguments = arguments::own();
    while let Some(argument) = arguments.next() {
        let mut number = || {
            let value = arguments.next().ok_or(format!("{argument} needs a number"))?;
            value.parse::<u64>().map_err(|_| format!("{value:?} is no number"))
        };
        match argument.as_str() {
            "--episodes" => wishes.episodes = Some(number()? as u32),
            "--seed" => wishes.seed = Some(number()?),
            "--gate" => wishes.gate = true,
            "--full" => wishes.full = true,
            name if known().contains(&name) => wishes.scenarios.push(name.into()),
            other => {
                let known = known();
                return Err(format!(
                    "{other:?} is neither an option nor a scenario; scenarios: {known:?}"
                ));
            }
        }
    }
    Ok(wishes)
}

/// Returns the names of all scenarios. `kill-leader` and `power-cut` set up their own clusters,
/// so they are not in `SCENARIOS`.
fn known() -> Vec<&'static str> {
    let scenarios = SCENARIOS.iter().map(|scenario| scenario.name);
    std::iter::once(KILL_LEADER).chain(scenarios).chain([POWER_CUT]).collect()
}

fn main() -> ExitCode {
    let wishes = match wishes() {
        Ok(wishes) => wishes,
        Err(error) => {
            eprintln!("{error}");
            return ExitCode::from(2);
        }
    };
    checker::prove();
    if arguments::own().next().is_none() {
        println!(
            "the checkers work; `-- --gate`, `-- --full` or the name of a scenario injects faults"
        );
        return ExitCode::SUCCESS;
    }
    let begun = Instant::now();
    let seed = wishes.seed.unwrap_or_else(|| {
        let since = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
        since.as_nanos() as u64
    });
    let mut failed = Vec::new();
    let is_named = |name: &str| wishes.scenarios.iter().any(|scenario| scenario == name);
    if is_named(KILL_LEADER) || wishes.scenarios.is_empty() {
        let kills = wishes.episodes.unwrap_or(if wishes.full {
            KILL_LEADER_FULL
        } else {
            KILL_LEADER_GATE
        });
        if !std::thread::spawn(move || kill_leaders(kills)).join().unwrap_or(false) {
            failed.push(KILL_LEADER);
        }
    }
    for scenario in &SCENARIOS {
        if !wishes.scenarios.is_empty() && !is_named(scenario.name) {
            continue;
        }
        if let Some(missing) = scenario.needs.missing() {
            skip::skip(scenario.name, &missing);
            continue;
        }
        let count = if wishes.full { scenario.full } else { scenario.gate };
        let count = wishes.episodes.unwrap_or(count);
        // On its own thread: a panic fails this scenario only, and its nodes are killed.
        let played = std::thread::spawn(move || play(scenario, count, seed)).join();
        if !played.unwrap_or(false) {
            failed.push(scenario.name);
        }
    }
    if is_named(POWER_CUT) || wishes.scenarios.is_empty() {
        let cuts = wishes.episodes.unwrap_or(if wishes.full { POWER_CUT_FULL } else { 1 });
        if !std::thread::spawn(move || cut_power(cuts, seed)).join().unwrap_or(false) {
            failed.push(POWER_CUT);
        }
    }
    println!("all of it in {:.0?}", begun.elapsed());
    if failed.is_empty() {
        return ExitCode::SUCCESS;
    }
    println!("failed: {} (seed {seed})", failed.join(", "));
    ExitCode::FAILURE
}

fn cut_power(count: u32, seed: u64) -> bool {
    if let Some(missing) = power::missing() {
        skip::skip(POWER_CUT, &missing);
        return true;
    }
    println!(
        "{POWER_CUT}: power cuts of a node with 100 busy partitions ({count} episodes, seed {seed})"
    );
    let Some((directory, _lock)) = directory_of(POWER_CUT) else { return false };
    verdict(&power::play(&directory, count, seed), &directory, "lost 0, doubled 0, out of order 0")
}

/// For `read`, which the simulation uses with certificates.
fn client_options() -> duramen_client::ClientOptions {
    Default::default()
}

/// Whether each episode is reported.
fn is_verbose() -> bool {
    std::env::var_os("DURAMEN_FAULTS_VERBOSE").is_some()
}

/// An empty directory, and the lock that keeps other runs of the scenario out of it.
fn directory_of(scenario: &str) -> Option<(PathBuf, File)> {
    let directory = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(format!("faults-{scenario}"));
    let lock = File::create(directory.with_extension("lock")).expect("a lock file");
    if lock.try_lock().is_err() {
        let path = directory.display();
        println!(
            "{scenario}: another run of it is under way in {path}: wait for its end, or give this \
             one a directory of its own with CARGO_TARGET_DIR"
        );
        return None;
    }
    let _ = std::fs::remove_dir_all(&directory);
    std::fs::create_dir_all(&directory).expect("a directory for the nodes");
    Some((directory, lock))
}

/// Prints what is wrong; true if nothing is. A successful run leaves no files behind.
fn verdict(wrong: &[String], directory: &Path, all_well: &str) -> bool {
    for text in wrong.iter().take(20) {
        println!("  WRONG: {text}");
    }
    if wrong.is_empty() {
        println!("  {all_well}");
        if std::env::var_os("DURAMEN_FAULTS_KEEP").is_none() {
            let _ = std::fs::remove_dir_all(directory);
        }
    } else {
        println!("  {} violations; logs and directories: {}", wrong.len(), directory.display());
    }
    wrong.is_empty()
}

fn kill_leaders(kills: u32) -> bool {
    println!("{KILL_LEADER}: a real file through `duramen produce` under kill -9 ({kills} kills)");
    let Some((directory, _lock)) = directory_of(KILL_LEADER) else { return false };
    let wrong = kill_leader::play(&directory, kills, &[]).err().unwrap_or_default();
    verdict(&wrong, &directory, LOGS_ARE_WELL)
}

/// Starts a scenario's cluster and its load.
fn under_load(scenario: &Scenario, directory: &Path) -> Stage {
    let net = if scenario.needs == Needs::Namespaces { Net::Namespaces } else { Net::Loopback };
    let mut cluster = Cluster::new(directory, NODES, net, &[]);
    if scenario.needs == Needs::Released {
        cluster.exe = cluster::released().expect("looked for already");
    }
    let partitions = PARTITIONS;
    let producers = PRODUCERS;
    let begun = Instant::now();
    cluster.start();
    let mut stage = Stage { cluster, load: None, partitions };
    stage.until_whole();
    let count = partitions.to_string();
    let replicas = NODES.to_string();
    let numbers = ["--partitions", &count, "--replication-factor", &replicas];
    let create = [&["topic", "create", TOPIC][..], &numbers].concat();
    // An attempt that has timed out may have created it.
    stage.until("the topic exists", |stage| {
        stage.ask(&create).is_ok() || stage.ask(&["topic", "describe", TOPIC]).is_ok()
    });
    stage.until_whole();
    println!(
        "  formed, with a topic of {partitions} x {replicas} replicas, in {:?}",
        begun.elapsed()
    );
    stage.load = Some(Load::start(&stage.cluster.addresses(), TOPIC, partitions, producers, true));
    stage.until_acknowledged("before the first fault");
    stage
}

/// Runs a scenario's episodes; true if all checks pass.
fn play(scenario: &Scenario, count: u32, seed: u64) -> bool {
    println!("{}: {} ({count} episodes, seed {seed})", scenario.name, scenario.about);
    let Some((directory, _lock)) = directory_of(scenario.name) else { return false };
    let mut stage = under_load(scenario, &directory);
    let mut chance = Chance::new(seed);
    let begun = Instant::now();
    let mut gaps: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    for number in 0..count {
        stage.load.as_ref().expect("under load").longest_gap();
        let began = Instant::now();
        let what = (scenario.episode)(&mut stage, &mut chance, number);
        let gap = stage.load.as_ref().expect("under load").longest_gap();
        gaps.entry(what).or_default().push(gap.length.as_millis() as u64);
        tell_gap(&format!("episode {number}: {what}"), gap, began);
        // A pause, so that the episodes do not merge into one long fault.
        stage.wait(Duration::from_millis(100 + chance.below(300)));
    }
    let lasted = begun.elapsed();
    let (ledger, mut wrong) = stage.judge();
    let acked = ledger.acked.len();
    let sent = ledger.sent.values().sum::<u64>();
    let reads = |event: &&checker::Event| matches!(event, checker::Event::ReadSaw { .. });
    let reads = ledger.history.iter().filter(reads).count();
    println!(
        "  {count} episodes in {lasted:.1?}: {acked} of {sent} records acknowledged, {reads} \
         linearizable reads"
    );
    tell_gaps(&mut gaps);
    for (error, times) in &ledger.errors {
        println!("  failed for good, {times} times: {error}");
    }
    // Without a load the checks prove nothing.
    if (acked as u64) < u64::from(count) * 10 || reads == 0 {
        wrong.push("no verdict: too few acknowledgements, or reads".into());
    }
    drop(stage);
    verdict(&wrong, &directory, LOGS_ARE_WELL)
}

/// Prints the longest gap and when in the episode it began, if that is wanted.
fn tell_gap(what: &str, gap: Gap, began: Instant) {
    if is_verbose() {
        let Gap { partition, from, length } = gap;
        let from = from.saturating_duration_since(began);
        println!("  {what}: longest gap {length:.2?}, partition {partition}, from {from:.2?} on");
    }
}

/// Prints for each kind of episode how long the slowest partition acknowledged nothing.
fn tell_gaps(gaps: &mut BTreeMap<&str, Vec<u64>>) {
    for (what, gaps) in gaps {
        let [p50, p99, longest] = [0.5, 0.99, 1.0].map(|share| percentile(gaps, share));
        let count = gaps.len();
        println!(
            "  longest gap in acknowledgements, {what} ({count}): p50 {p50} ms, p99 {p99} ms, \
             longest {longest} ms"
        );
    }
}
