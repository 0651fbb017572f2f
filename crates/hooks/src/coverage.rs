//! Coverage points, which mark rare branches for the simulation.
//!
//! The simulation counts how often each point is reached, fails a long search that misses one, and aims faults at
//! them. It finds the points by searching the source for `coverage_point!`, so a new point needs no registration.
//! Without the feature `injected-bugs`, which only tests enable, a point compiles to nothing.

/// Marks a rare branch, with a unique name of the form `area.event`. With a condition, the point counts only if the
/// condition holds. The condition must have no side effects, because only test builds evaluate it.
#[macro_export]
macro_rules! coverage_point {
    ($name:literal) => {
        if $crate::injected::IS_OWN_TEST_BUILD {
            $crate::coverage::report($name);
        }
    };
    ($name:literal, $condition:expr $(,)?) => {
        if $crate::injected::IS_OWN_TEST_BUILD && $condition {
            $crate::coverage::report($name);
        }
    };
}

#[cfg(feature = "injected-bugs")]
static OBSERVER: std::sync::OnceLock<fn(&'static str)> = std::sync::OnceLock::new();

/// Calls `observer` whenever a thread of this process reaches a point. The call is made on that thread.
///
/// # Panics
/// Panics if the process already has an observer.
#[cfg(feature = "injected-bugs")]
pub fn observe(observer: fn(&'static str)) {
    assert!(OBSERVER.set(observer).is_ok(), "a process can have only one coverage observer");
}

#[cfg(feature = "injected-bugs")]
pub fn report(point: &'static str) {
    if let Some(observer) = OBSERVER.get() {
        observer(point);
    }
}

#[cfg(not(feature = "injected-bugs"))]
pub const fn report(_: &'static str) {}
