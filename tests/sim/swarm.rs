//! The program, on platforms that have the simulated kernel.

pub mod agreement;
#[path = "../harness/arguments.rs"]
pub mod arguments;
pub mod availability;
pub mod bugs;
pub mod clocks;
pub mod cluster;
pub mod connection;
pub mod counters;
pub mod coverage;
pub mod drills;
pub mod excuses;
pub mod faults;
pub mod kafka;
pub mod knobs;
pub mod layout;
pub mod node;
pub mod operator;
pub mod options;
pub mod plan;
pub mod recovery;
pub mod regressions;
pub mod replica_state;
pub mod rights;
pub mod runner;
pub mod scenario;
pub mod search;
pub mod settings_changes;
pub mod slow_links;
pub mod state_machines;
pub mod story;
pub mod unequal_settings;
pub mod workloads;

// Shared with the tests of real processes.
#[path = "../faults/checker.rs"]
#[allow(dead_code, reason = "the other user needs more")]
pub mod checker;
#[path = "../faults/read.rs"]
#[allow(dead_code, reason = "the other user needs more")]
pub mod read;

pub use rights::client_options;

pub fn main() -> std::process::ExitCode {
    let options = match options::Options::parse(arguments::own()) {
        Ok(options) => options,
        Err(error) => {
            eprintln!("{error}\n{}", options::USAGE);
            return std::process::ExitCode::from(2);
        }
    };
    if let Some(seed) = duramen_sim::launched_seed() {
        duramen_sim::enter(seed, move || scenario::play(seed, &options));
    }
    runner::run(&options)
}
