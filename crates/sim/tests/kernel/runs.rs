// Tests that the same seed always produces the same simulation run, and that a run that cannot continue reports why.

use crate::millis;
use duramen_sim::{
    SimulationLauncher, SimulationRunResult, elapsed, launched_seed, simulate, unobserved,
};
use std::collections::HashSet;
use std::sync::{Mutex, mpsc};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

/// Simulates `program` in a child process for each seed, and returns the outcomes. Each child process runs the calling
/// test again, and in that process this function runs `program` and never returns.
fn runs<const N: usize>(seeds: [u64; N], program: fn()) -> [SimulationRunResult; N] {
    if launched_seed().is_some() {
        simulate(program);
    }
    seeds.map(|seed| SimulationLauncher::this_test(seed).run().unwrap())
}

fn assert_ends_with(run: &SimulationRunResult, reason: &str) {
    assert!(!run.status.success() && run.output.contains(reason), "{}", run.output);
}

#[test]
fn a_seed_decides_the_order_of_threads_and_all_chance() {
    let [first, again, other] = runs([1, 1, 2], || {
        let order = Mutex::new(Vec::new());
        let work = |own: u32| {
            for _ in 0..20 {
                thread::yield_now();
                order.lock().unwrap().push(own);
            }
        };
        thread::scope(|scope| (0..4).for_each(|own| drop(scope.spawn(move || work(own)))));
        let file = tempfile::NamedTempFile::new().unwrap();
        println!("\norder {order:?}");
        let host = (SystemTime::now(), std::process::id(), file.path());
        println!("chance {:?} {host:?}", (0..20).collect::<HashSet<u32>>());
    });
    for begin in ["order", "chance"] {
        let line = |run: &SimulationRunResult| {
            run.output.lines().find(|it| it.starts_with(begin)).unwrap().to_owned()
        };
        assert_eq!(line(&first), line(&again));
        assert_ne!(line(&first), line(&other));
    }
    assert!(first.hash.is_some() && first.hash == again.hash && first.hash != other.hash);
}

#[test]
fn the_hash_covers_written_bytes_but_nothing_unobserved() {
    if launched_seed().is_some() {
        simulate(|| {
            if std::env::var_os("LOGS").is_some() {
                unobserved(|| std::fs::write("log", format!("{:?}", Instant::now())).unwrap());
            }
            std::fs::write("file", std::env::var("TEXT").unwrap()).unwrap();
        });
    }
    let writing = |text| SimulationLauncher::this_test(1).env("TEXT", text);
    let hash = |launch: SimulationLauncher| launch.run().unwrap().hash.unwrap();
    assert_eq!(hash(writing("a")), hash(writing("a").env("LOGS", "1")));
    assert_ne!(hash(writing("a")), hash(writing("b")));
}

#[test]
fn time_jumps_when_all_threads_wait_and_creeps_when_one_spins() {
    let [run] = runs([1], || {
        thread::sleep(Duration::from_secs(20 * 3600));
        let start = Instant::now();
        while start.elapsed() < millis(1) {}
        assert_eq!(elapsed().as_secs(), 20 * 3600);
    });
    assert!(run.status.success() && run.simulated_seconds >= 72_000.0, "{}", run.output);
}

#[test]
fn an_unknown_call_ends_the_run_with_a_backtrace() {
    let [run] = runs([1], || drop(std::io::pipe()));
    assert_ends_with(&run, "system call 293 is not simulated");
    assert_ends_with(&run, "runs::an_unknown_call_ends_the_run_with_a_backtrace");
}

#[test]
fn a_deadlock_ends_the_run() {
    let [run] = runs([1], || {
        let (_sender, receiver) = mpsc::channel::<()>();
        receiver.recv().unwrap();
    });
    assert_ends_with(&run, "all threads wait for ever");
}

#[test]
#[should_panic(expected = "on purpose")]
fn a_panic_in_the_simulation_fails_the_test() {
    simulate(|| panic!("on purpose"));
}
