//! Random numbers for jitter and for unique ids.

use duramen_model::Chance;

/// Returns a random number generator that is seeded by the operating system.
pub fn chance_of_machine() -> Chance {
    Chance::new(uuid::Uuid::new_v4().as_u64_pair().0)
}
