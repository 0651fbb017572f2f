//! Repeatable randomness, from one seed that is printed when a test fails.

use std::hash::{BuildHasher, RandomState};

/// The environment variable that sets the seed, in decimal.
pub const SEED_VARIABLE: &str = "DURAMEN_SEED";

/// Returns the seed for a test: the value of [`SEED_VARIABLE`] if it is set, and otherwise a new random one.
///
/// # Panics
/// Panics if the variable is not a number.
pub fn seed() -> u64 {
    match std::env::var(SEED_VARIABLE) {
        Ok(text) => text.trim().parse().unwrap_or_else(|_| {
            panic!("{SEED_VARIABLE}=\"{text}\" is not a number; try {SEED_VARIABLE}=7")
        }),
        Err(_) => RandomState::new().hash_one(0),
    }
}
