//! Deliberate bugs that tests inject into the log, to prove that the tests would detect such bugs. Outside of tests,
//! `is_injected` is always false, and the compiler removes the calls.

use duramen_hooks::injected::{self, IS_OWN_TEST_BUILD, InjectedBug};
use std::cell::Cell;

/// A bug that a test can inject.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InjectedLogBug {
    /// Checksums of stored bytes are not verified.
    IgnoreChecksums,
    /// Recovery also drops the last whole frame before the first bad position.
    DropWholeFrame,
    /// Recovery accepts any whole frame as the next one.
    TakeStaleFrames,
    /// Recovery does not search for frames after damage.
    StopAtDamage,
    /// Recovery accepts frames of another log.
    IgnoreIdentity,
    /// Recovery trusts an index that does not cover the whole segment.
    TrustShortIndex,
    /// A reset removes the old segments before its checkpoint is written.
    DropBeforeCheckpoint,
    /// A write that fails on a full disk leaves its partial data in the file.
    LeaveHalfAWrite,
    /// The journal writes its staged entries, but does not sync them.
    JournalNotSynced,
    /// A log relies on the journal for new entries, although its earlier entries are not durable anywhere.
    JournalAfterGap,
    /// The journal reuses files that hold entries which their logs have not synced yet.
    ReuseNeededFiles,
    /// Truncating or resetting a log does not invalidate the journal's copies of its entries.
    CutsNotCounted,
    /// A reopened log uses the journal at once, although a truncation from before the restart may still be unsynced.
    IgnoreRemains,
    /// A background sync counts for the entries that were appended after it began.
    SyncCoversLaterAppends,
    /// A background sync counts although the log was truncated or reset after it began.
    SyncOutlivesCut,
    /// A background checkpoint is written although entries were removed after it began.
    CheckpointNotCancelled,
}

thread_local!(static INJECTED: Cell<Option<InjectedLogBug>> = const { Cell::new(None) });

/// Runs `run` with `bug` injected on this thread.
pub fn with_injected<T>(bug: InjectedLogBug, run: impl FnOnce() -> T) -> T {
    INJECTED.set(Some(bug));
    let outcome = run();
    INJECTED.set(None);
    outcome
}

/// Returns whether a test injects `bug` on this thread. The cluster simulation can inject only `JournalNotSynced`.
pub(crate) fn is_injected(bug: InjectedLogBug) -> bool {
    let is_simulated = || {
        bug == InjectedLogBug::JournalNotSynced
            && injected::is_injected(InjectedBug::JournalNotSynced)
    };
    (cfg!(test) || IS_OWN_TEST_BUILD) && (INJECTED.get() == Some(bug) || is_simulated())
}

#[cfg(test)]
mod tests {
    /// The source code of the tests that inject bugs to prove that their checks detect them.
    const CONTROLS: [&str; 5] = [
        include_str!("tests/background.rs"),
        include_str!("tests/damage.rs"),
        include_str!("tests/faults.rs"),
        include_str!("tests/journal.rs"),
        include_str!("tests/reset.rs"),
    ];

    #[test]
    fn every_bug_is_injected_by_a_test() {
        let (_, declaration) =
            include_str!("control.rs").split_once("enum InjectedLogBug {").unwrap();
        let (variants, _) = declaration.split_once("\n}").unwrap();
        let lines = variants.lines().map(str::trim).filter(|line| !line.starts_with("//"));
        let bugs: Vec<_> = lines.filter_map(|line| line.strip_suffix(',')).collect();
        assert!(bugs.contains(&"IgnoreChecksums"), "the declaration was misread: {bugs:?}");
        for bug in bugs {
            assert!(CONTROLS.iter().any(|source| source.contains(bug)), "no test injects {bug}");
        }
    }
}
