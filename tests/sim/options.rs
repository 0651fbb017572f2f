//! The command line. The process of a seed gets the options that shape its run.

use crate::workloads;
use duramen_sim::parse_seeds;
use std::ops::RangeInclusive;
use std::str::FromStr;

pub const USAGE: &str = "\
usage: cargo test --test sim -- [OPTIONS]
  --seed N          runs one seed, and tells its story
  --seeds A-B       runs many, and every tenth twice
  --minutes N       runs new seeds for so long; fails if a counter stays at zero
  --twice           runs every seed twice, and compares the traces
  --jobs N          processes at a time (default: all processors)
  --workload NAME   gives every seed this workload
  --bug NAME        injects a bug of crates/state/src/injected.rs (debug builds only)
with --seed:
  --shrink          drops faults and workloads while the same rule breaks
  --without LIST    drops these, by number and name: 0,3,members
  --log LEVEL       adds the nodes' lines of this level: info, debug
  --from SECONDS    ... only from this simulated time on
  --keep            keeps the machines' directories";

#[derive(Debug, Clone, Default)]
pub struct Options {
    pub seed: Option<u64>,
    pub seeds: Option<RangeInclusive<u64>>,
    pub minutes: Option<u64>,
    pub twice: bool,
    pub jobs: Option<usize>,
    pub workload: Option<String>,
    pub bug: Option<String>,
    pub shrink: bool,
    pub without: Vec<String>,
    pub log: Option<slog::Level>,
    pub from_seconds: u64,
    pub keep: bool,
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
                "--bug" => options.bug = Some(value()?),
                "--shrink" => options.shrink = true,
                "--without" => options.without = value()?.split(',').map(String::from).collect(),
                "--log" => options.log = Some(parse(&value()?)?),
                "--from" => options.from_seconds = parse(value()?.trim_end_matches('s'))?,
                "--keep" => options.keep = true,
                // `cargo test NAME` passes its filter and these to every test program.
                "--exact" | "--ignored" | "--include-ignored" => {}
                _ if !flag.starts_with('-') => {}
                _ => return Err(format!("unknown option {flag}")),
            }
        }
        Ok(options)
    }

    /// The options that, with a seed, decide what happens.
    pub fn of_plan(&self) -> Vec<String> {
        let without = (!self.without.is_empty()).then(|| self.without.join(","));
        let all = [("--workload", &self.workload), ("--bug", &self.bug), ("--without", &without)];
        let given = all.into_iter().filter_map(|(flag, value)| Some([flag.into(), value.clone()?]));
        given.flatten().collect()
    }

    /// The arguments of a seed's process.
    pub fn of_process(&self) -> Vec<String> {
        let mut arguments = self.of_plan();
        if let Some(level) = self.log {
            let from = self.from_seconds.to_string();
            arguments.extend(["--log".into(), level.as_str().into(), "--from".into(), from]);
        }
        arguments
    }
}

fn parse<T: FromStr>(text: &str) -> Result<T, String> {
    text.parse().map_err(|_| format!("\"{text}\" is no valid value"))
}

fn workload(name: String) -> Result<String, String> {
    let names = workloads::ALL.map(|kind| kind.name);
    if names.contains(&name.as_str()) {
        Ok(name)
    } else {
        Err(format!("the workloads are {names:?}"))
    }
}
