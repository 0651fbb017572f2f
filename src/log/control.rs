//! Bugs that tests inject into the log, to verify that their checks detect them. A check that misses such a bug proves
//! nothing. Outside of tests no bug is ever injected, and the compiler removes the query.

/// A bug that a test can inject.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum InjectedBug {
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
    /// A round of the journal is written, but not synced.
    JournalNotSynced,
    /// A log uses the journal although earlier entries are neither synced nor in it.
    JournalAfterGap,
    /// The journal reuses files whose logs have not synced.
    ReuseNeededFiles,
    /// A truncation or reset leaves the log's copies in the journal valid.
    CutsNotCounted,
    /// A log uses the journal although a truncation before its start may be unsynced.
    IgnoreRemains,
}

#[cfg(test)]
pub(crate) use injected::{is_injected, with_injected};

/// Whether the simulation has injected `bug` into whole nodes.
#[cfg(not(test))]
pub(super) fn is_injected(bug: InjectedBug) -> bool {
    use duramen_metadata::injected::{InjectedBug as OfNodes, is_injected};
    bug == InjectedBug::JournalNotSynced && is_injected(OfNodes::JournalNotSynced)
}

#[cfg(test)]
mod injected {
    use super::InjectedBug;
    use std::cell::Cell;

    thread_local!(static INJECTED: Cell<Option<InjectedBug>> = const { Cell::new(None) });

    /// Runs `run` with `bug` injected on this thread.
    pub fn with_injected<T>(bug: InjectedBug, run: impl FnOnce() -> T) -> T {
        INJECTED.set(Some(bug));
        let outcome = run();
        INJECTED.set(None);
        outcome
    }

    /// True while a test injects `bug` on this thread.
    pub fn is_injected(bug: InjectedBug) -> bool {
        INJECTED.get() == Some(bug)
    }
}

#[cfg(test)]
mod tests {
    /// The tests that inject bugs, and expect their checks to fail.
    const CONTROLS: [&str; 4] = [
        include_str!("tests/damage.rs"),
        include_str!("tests/faults.rs"),
        include_str!("tests/journal.rs"),
        include_str!("tests/reset.rs"),
    ];

    #[test]
    fn every_bug_is_injected_by_a_test() {
        let (_, declaration) = include_str!("control.rs").split_once("enum InjectedBug {").unwrap();
        let (variants, _) = declaration.split_once("\n}").unwrap();
        let lines = variants.lines().map(str::trim).filter(|line| !line.starts_with("//"));
        let bugs: Vec<_> = lines.filter_map(|line| line.strip_suffix(',')).collect();
        assert!(bugs.contains(&"IgnoreChecksums"), "the declaration was misread: {bugs:?}");
        for bug in bugs {
            assert!(CONTROLS.iter().any(|source| source.contains(bug)), "no test injects {bug}");
        }
    }
}
