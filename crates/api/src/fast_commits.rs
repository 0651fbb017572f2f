//! The thresholds by which a leader decides that its majority is nearby. Waiting for the previous commit then costs
//! little, and makes both a partition's entries and a service's rounds larger.

use std::time::Duration;

/// A commit that completes within this time is fast.
pub const FAST_COMMIT_MAX: Duration = Duration::from_millis(10);
/// How long one fast commit counts. Most commits of a busy node are slow, and that is when batching helps most.
pub const FAST_COMMIT_MEMORY: Duration = Duration::from_secs(10);
