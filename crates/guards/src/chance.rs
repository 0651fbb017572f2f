//! Random numbers for jitter and for ids that must differ.

use duramen_model::Chance;

/// Seeded with random numbers of the operating system.
pub fn chance_of_machine() -> Chance {
    Chance::new(uuid::Uuid::new_v4().as_u64_pair().0)
}
