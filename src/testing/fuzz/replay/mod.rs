//! Runs the fuzz targets as unit tests, without a fuzzer, on the stored corpus and on deterministic mutations of it.
//! See "Fuzzing" in `docs/dev/tests.md`.

#![allow(clippy::disallowed_methods, reason = "tests use real files and clocks")]
#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

mod counting_allocator;

use super::{TARGETS, Target, target};
use duramen_model::Chance;
use std::fmt::Write;
use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

#[global_allocator]
static METER: counting_allocator::CountingAllocator = counting_allocator::CountingAllocator;

/// The number of mutated inputs on which each fuzz target is run.
const MUTATIONS: u64 = 1_500;
/// The number of mutations for slow targets, which plan a cluster, open a log or compile a pattern in each run.
const MUTATIONS_OF_SLOW: u64 = 150;
const SLOW: [&str; 6] = ["index", "recovery", "placement", "model", "journal", "pattern"];
const SEED_VARIABLE: &str = "DURAMEN_SEED";
/// The maximum size of a corpus file, which keeps it small enough for a person to read.
const FILE_BYTES_MAX: usize = 4096;
const CORPUS_BYTES_MAX: usize = 300 << 10;

fn corpus_of(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus").join(name)
}

/// Returns the stored inputs of a target, sorted by file name.
fn corpus(name: &str) -> Vec<(String, Vec<u8>)> {
    let entries = fs::read_dir(corpus_of(name)).unwrap_or_else(|error| panic!("{name}: {error}"));
    let mut found: Vec<_> = entries
        .map(|entry| entry.unwrap())
        .map(|entry| (entry.file_name().into_string().unwrap(), fs::read(entry.path()).unwrap()))
        .collect();
    found.sort();
    found
}

/// Runs a target once. On failure, returns a description that includes the input.
fn fault_of(target: &Target, input: &[u8]) -> Option<String> {
    let mut outcome = Ok(());
    let most_bytes = counting_allocator::peak_bytes(|| {
        outcome = catch_unwind(AssertUnwindSafe(|| (target.run)(input)));
    });
    let bytes_max = target.memory_bytes_max(input.len());
    if outcome.is_ok() && most_bytes <= bytes_max {
        return None;
    }
    let mut hex = String::new();
    input.iter().for_each(|byte| write!(hex, "{byte:02x}").unwrap());
    let what = match outcome {
        Ok(()) => format!("{most_bytes} bytes of memory where {bytes_max} are allowed"),
        Err(_) => "a panic; its text is above".into(),
    };
    Some(format!("target {}, input of {} bytes {hex}: {what}", target.name, input.len()))
}

fn mutated(from: &[(String, Vec<u8>)], rng: &mut Chance) -> Vec<u8> {
    let pick = |rng: &mut Chance| &from[rng.below(from.len() as u64) as usize].1;
    let mut input = pick(rng).clone();
    for _ in 0..=rng.below(4) {
        let at = rng.below(input.len() as u64 + 1) as usize;
        let number = rng.next_u64();
        let odd = [0, 1, 0x7f, 0x80, 0xff, number as u8][rng.below(6) as usize];
        match rng.below(7) {
            0 => input.truncate(at),
            1 => input.insert(at, odd),
            2 if at < input.len() => drop(input.remove(at)),
            3 => {
                let other = pick(rng);
                let from = rng.below(other.len() as u64 + 1) as usize;
                let piece = other[from..].iter().take(1 + (number % 64) as usize);
                let piece: Vec<u8> = piece.copied().collect();
                input.splice(at..at, piece);
            }
            4 if at < input.len() => input[at] ^= 1 << (number % 8),
            5 => {
                let end = input.len().min(at + [1, 2, 4, 8][(number % 4) as usize]);
                input[at..end].fill(odd);
            }
            _ if at < input.len() => input[at] = odd,
            _ => {}
        }
    }
    input
}

/// Returns the numeric value of an environment variable, if it is set.
fn number_of(variable: &str) -> Option<u64> {
    std::env::var(variable).ok().map(|text| text.trim().parse().unwrap())
}

fn replay(target: &Target) {
    let seed = number_of(SEED_VARIABLE).unwrap_or(1);
    let kept = corpus(target.name);
    // Run the target once unmeasured, so that one-time allocations such as keys do not count against its memory limit.
    (target.run)(&kept[0].1);
    for (file, input) in &kept {
        if let Some(fault) = fault_of(target, input) {
            panic!("{}: {fault}", corpus_of(target.name).join(file).display());
        }
    }
    let mut rng = Chance::new(seed);
    let is_slow = SLOW.contains(&target.name);
    let mutations = if is_slow { MUTATIONS_OF_SLOW } else { MUTATIONS };
    for number in 0..number_of("DURAMEN_FUZZ_MUTATIONS").unwrap_or(mutations) {
        let input = mutated(&kept, &mut rng);
        if let Some(fault) = fault_of(target, &input) {
            panic!("mutation {number} with {SEED_VARIABLE}={seed}: {fault}");
        }
    }
}

macro_rules! replays {
    ($($name:ident)+) => {
        $(#[test]
        fn $name() {
            replay(target(stringify!($name)).unwrap());
        })+

        #[test]
        fn every_target_is_replayed_and_fuzzed() {
            let tested = [$(stringify!($name)),+];
            let known: Vec<&str> = TARGETS.iter().map(|target| target.name).collect();
            assert_eq!(known, tested, "the table, and the tests");
            let fuzz = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz");
            let manifest = fs::read_to_string(fuzz.join("Cargo.toml")).unwrap();
            for name in tested {
                assert!(manifest.contains(&format!("name = \"{name}\"")), "{name}: no binary");
                let body = fs::read_to_string(fuzz.join(format!("fuzz_targets/{name}.rs"))).unwrap();
                assert!(body.contains(&format!("\"{name}\"")), "{name}: another target's binary");
            }
        }
    };
}

replays!(batch frame index recovery store cold catalogue backup placement peer files input http kafka manifest
    settings policy model records journal token scram transactions pattern certificate forwarded schemas);

#[test]
fn a_target_that_panics_or_takes_too_much_is_found_and_named() {
    let planted = Target {
        name: "planted",
        run: |input| assert!(!input.starts_with(b"bug"), "planted"),
        seeds: Vec::new,
        memory_bytes: 4096,
        memory_per_byte: 1,
    };
    assert_eq!(fault_of(&planted, b"fine"), None);
    let message = fault_of(&planted, b"bug").unwrap();
    assert!(message.contains("planted") && message.contains("627567"), "{message}");
    let hungry = Target { run: |input| drop(vec![0_u8; 1024 * input.len()]), ..planted };
    assert_eq!(fault_of(&hungry, b"abc"), None);
    let message = fault_of(&hungry, b"abcdef").unwrap();
    assert!(message.contains("6144 bytes of memory where 4102"), "{message}");
}

#[test]
fn mutations_reach_what_is_a_few_bytes_away() {
    let kept = vec![("seed".to_owned(), b"bag".to_vec())];
    let mut rng = Chance::new(1);
    let found = (0..20_000).any(|_| {
        let input = mutated(&kept, &mut rng);
        input.len() > 3 && input.starts_with(b"ba") && input.contains(&0xff)
    });
    assert!(found, "no mutation did what it is for");
}

#[test]
fn corpora_are_small_enough_to_be_kept() {
    let mut total = 0;
    for target in TARGETS {
        for (file, input) in corpus(target.name) {
            assert!(input.len() <= FILE_BYTES_MAX, "{}/{file}: {} bytes", target.name, input.len());
            total += input.len();
        }
    }
    assert!(total <= CORPUS_BYTES_MAX, "{total} bytes in all");
}

/// Regenerates the seed inputs, and keeps the inputs that a fuzzer found (`found-…`). Run it with
/// `cargo test --lib fuzz::replay::write -- --ignored`.
#[test]
#[ignore = "writes into the repository"]
fn write_the_inputs_to_begin_with() {
    for target in TARGETS {
        let directory = corpus_of(target.name);
        fs::create_dir_all(&directory).unwrap();
        for (file, _) in corpus(target.name) {
            if file.starts_with("seed-") {
                fs::remove_file(directory.join(file)).unwrap();
            }
        }
        for (number, input) in (target.seeds)().into_iter().enumerate() {
            fs::write(directory.join(format!("seed-{number:02}")), input).unwrap();
        }
    }
}
