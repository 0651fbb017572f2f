//! Launches a new process of the same test program for each seed, because a simulation takes over its process
//! permanently.

use crate::boundary;
use crate::kernel::{self, Kernel};
use std::ffi::OsStr;
use std::io;
use std::ops::RangeInclusive;
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use tempfile::TempDir;

/// The environment variable that tells [`simulate`] which seeds to run, such as `7` or `1-10`. With `off`, tests run on
/// the real kernel.
pub const SEEDS_VARIABLE: &str = "DURAMEN_SIM_SEEDS";
/// The environment variable that passes the seed to a launched process.
const SEED_VARIABLE: &str = "DURAMEN_SIM_PROCESS_SEED";
/// The environment variable that tells a launched process whether to write [`TRACE_FILE`].
const TRACE_VARIABLE: &str = "DURAMEN_SIM_PROCESS_TRACE";
/// The environment variable that tells a launched process which of its allowed processors to use, by index.
const PROCESSOR_VARIABLE: &str = "DURAMEN_SIM_PROCESS_PROCESSOR";
/// The file in a run's directory that gets one line for each system call if the run is traced.
pub const TRACE_FILE: &str = "trace";
/// The prefix of the last line that a launched process prints.
const SUMMARY: &str = "simulation: ";

/// Runs the calling test in a simulation, once for each seed in [`SEEDS_VARIABLE`]. The default is seed 1 only.
///
/// Call it as the only statement of a `#[test]`. The test must start no other program.
///
/// # Panics
/// If the test fails with a seed.
pub fn simulate(test: impl FnOnce() + Send + 'static) {
    if let Some(seed) = launched_seed() {
        enter(seed, || {
            test();
            true
        });
    }
    let seeds = std::env::var(SEEDS_VARIABLE).unwrap_or_else(|_| "1".into());
    if seeds == "off" {
        return test();
    }
    let seeds = parse_seeds(&seeds)
        .unwrap_or_else(|| panic!("{SEEDS_VARIABLE}=\"{seeds}\" names no seeds; try 7 or 1-10"));
    for seed in seeds {
        let run = SimulationLauncher::this_test(seed).run().expect("the test program starts again");
        assert!(
            run.status.success() && run.hash.is_some(),
            "{}\nseed {seed} failed ({}); repeat it with {SEEDS_VARIABLE}={seed}",
            run.output,
            run.status
        );
    }
}

/// Parses a seed such as `7`, or an inclusive range of seeds such as `1-10`.
pub fn parse_seeds(text: &str) -> Option<RangeInclusive<u64>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    Some(first.parse().ok()?..=last.parse().ok()?).filter(|seeds| !seeds.is_empty())
}

/// The seed of this process, if a [`SimulationLauncher`] has started it.
pub fn launched_seed() -> Option<u64> {
    std::env::var(SEED_VARIABLE).ok()?.parse().ok()
}

/// Switches this process to the simulated kernel, runs `test`, and exits. The exit status is 0 if `test` returns true.
///
/// Call this only in a process that a [`SimulationLauncher`] has started. Other threads that already exist are not simulated,
/// so they must stay idle from now on.
pub fn enter(seed: u64, test: impl FnOnce() -> bool + Send + 'static) -> ! {
    let is_traced = std::env::var(TRACE_VARIABLE).is_ok_and(|it| it == "1");
    let processor = std::env::var(PROCESSOR_VARIABLE).ok().and_then(|it| it.parse().ok());
    boundary::start_simulating(Kernel::new(seed, is_traced), processor);
    // Run the test on a new thread to get reproducible stack addresses. On the main thread, they depend on the length
    // of the arguments and the environment.
    let thread = std::thread::Builder::new().name("test".into()).stack_size(8 << 20).spawn(test);
    let has_passed = thread.is_ok_and(|thread| thread.join().unwrap_or(false));
    boundary::unobserved(|| {
        let (hash, calls) = kernel::with(|kernel| kernel.trace.finish());
        let seconds = kernel::elapsed().as_secs_f64();
        println!("\n{SUMMARY}hash {hash:016x}, {seconds:.3} s, {calls} calls");
        boundary::exit(i32::from(!has_passed))
    })
}

/// Configures and starts a child process of this test binary, which runs the simulation for one seed.
#[derive(Debug)]
pub struct SimulationLauncher {
    command: Command,
}

/// The result of a simulated process that has exited.
#[derive(Debug)]
pub struct SimulationRunResult {
    /// The exit status.
    pub status: ExitStatus,
    /// The standard output, followed by the standard error.
    pub output: String,
    /// The hash of all system calls, or `None` if the process exited before its test completed.
    pub hash: Option<u64>,
    /// The simulated duration of the test.
    pub simulated_seconds: f64,
    /// The working directory, which is removed when this value is dropped.
    pub directory: TempDir,
}

impl SimulationLauncher {
    /// Prepares to run this program with these arguments. The program must call [`enter`] if there is a
    /// [`launched_seed`].
    pub fn new(seed: u64, arguments: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Self {
        // `/proc/self/exe` stays valid even if a build replaces the program's file.
        let mut command = Command::new("/proc/self/exe");
        command.args(arguments).env_clear().stdin(Stdio::null());
        command.env(SEED_VARIABLE, seed.to_string()).env("TZ", "UTC0");
        command.env("TMPDIR", Path::new(kernel::files::ROOT).join("tmp"));
        // Always set these variables, so that giving them other values does not change the heap layout. The layout
        // matters because parking_lot's fairness depends on addresses.
        command.env(TRACE_VARIABLE, "0").env(PROCESSOR_VARIABLE, "any");
        // Use one malloc arena, because creating more reads files in `/proc` while holding the allocator's lock.
        command.env("MALLOC_ARENA_MAX", "1");
        // Keep freed memory in the process, which saves page faults.
        command
            .env("MALLOC_MMAP_THRESHOLD_", "33554432")
            .env("MALLOC_TRIM_THRESHOLD_", "268435456");
        boundary::prepare_child(&mut command);
        Self { command }
    }

    /// Prepares to run the calling `#[test]`.
    ///
    /// # Panics
    /// Panics if the calling thread has no name. The name identifies the test, because the test harness names each
    /// thread after its test.
    pub fn this_test(seed: u64) -> Self {
        let thread = std::thread::current();
        let name = thread.name().expect("called on the thread of a test");
        Self::new(seed, [name, "--exact", "--include-ignored", "--nocapture", "--test-threads=1"])
    }

    /// Pins the child process to the allowed CPU with index `cpu_index`, so that parallel simulations do not share a CPU.
    #[must_use]
    pub fn on_processor(self, cpu_index: usize) -> Self {
        self.env(PROCESSOR_VARIABLE, cpu_index.to_string())
    }

    /// Sets an environment variable for the child process, which does not inherit this process's environment.
    #[must_use]
    pub fn env(mut self, name: &str, value: impl AsRef<OsStr>) -> Self {
        self.command.env(name, value);
        self
    }

    /// Makes the process write a line for each system call to [`TRACE_FILE`], to find where two runs diverge.
    #[must_use]
    pub fn traced(self) -> Self {
        self.env(TRACE_VARIABLE, "1")
    }

    /// Runs the process to completion, in a new directory.
    ///
    /// # Errors
    /// If the directory or the process cannot be created.
    pub fn run(mut self) -> io::Result<SimulationRunResult> {
        let directory = TempDir::with_prefix("duramen-sim-")?;
        std::fs::create_dir(directory.path().join("tmp"))?;
        let ended = self.command.current_dir(directory.path()).output()?;
        let output = String::from_utf8_lossy(&[ended.stdout, ended.stderr].concat()).into_owned();
        let (hash, simulated_seconds) = output.lines().find_map(parse_summary).unzip();
        let simulated_seconds = simulated_seconds.unwrap_or_default();
        Ok(SimulationRunResult { status: ended.status, output, hash, simulated_seconds, directory })
    }
}

fn parse_summary(line: &str) -> Option<(u64, f64)> {
    let (hash, rest) = line.strip_prefix(SUMMARY)?.strip_prefix("hash ")?.split_once(", ")?;
    Some((u64::from_str_radix(hash, 16).ok()?, rest.split_once(' ')?.0.parse().ok()?))
}
