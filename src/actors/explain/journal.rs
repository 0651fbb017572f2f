//! Explains the journal: why logs sync their own segments, or what it does.

use super::wording::{blank, plural};
use super::{Explanation, Facts, Reason};
use crate::log::journal::JournalTrouble;

/// The journal's actor.
pub(super) fn path(facts: &Facts) -> String {
    format!("{}/journal", facts.tree.path)
}

/// Why the journal is not used, if something keeps it from that.
pub(super) fn trouble(facts: &Facts) -> Option<Explanation> {
    let trouble = facts.journal.trouble.as_ref()?;
    let (reason, next, advice) = match trouble {
        JournalTrouble::Failed(_) => (
            Reason::SlowFlush,
            "it is used again after the next start",
            "look at the disk (dmesg), then restart the node",
        ),
        JournalTrouble::NoRoom => (
            Reason::Serving,
            "it is tried again with later appends",
            "free some space, or lower log.journal_bytes",
        ),
        JournalTrouble::ShortOfFiles => (
            Reason::Serving,
            "it is tried again with later appends",
            "raise the limit of open files (ulimit -n, LimitNOFILE=)",
        ),
        JournalTrouble::AllNeeded(_) => (
            Reason::Serving,
            "it is used again when the logs of its oldest file have synced",
            "bring back partitions that are out of service, or raise log.journal_bytes",
        ),
    };
    Some(Explanation {
        sentence: format!("{trouble}; each log syncs by itself, which is slower and loses nothing"),
        next: next.into(),
        advice: advice.into(),
        ..blank(&path(facts), reason)
    })
}

/// Adds the journal's state to the explanation of its actor.
pub(super) fn with_journal(mut actor: Explanation, facts: &Facts) -> Explanation {
    if actor.subject != path(facts) || !actor.reason.is_well() {
        return actor;
    }
    let status = &facts.journal;
    actor.sentence += &format!(
        "; {} served {}, and {} entries that are durable only here",
        plural(status.syncs as usize, "sync"),
        plural(status.appends as usize, "append"),
        if status.logs == 1 { "1 log has".into() } else { format!("{} logs have", status.logs) },
    );
    trouble(facts).unwrap_or(actor)
}
