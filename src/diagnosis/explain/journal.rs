//! Explains the state of the journal: why logs sync their own segments instead of using it, why an old journal file is
//! kept, or what the journal is doing.

use super::rules::LISTED_PER_KIND_MAX;
use super::wording::plural;
use super::{Explanation, NodeDiagnosticSnapshot, Reason};
use duramen_log::journal::JournalTrouble;

/// Returns the path of the journal's actor.
pub(super) fn path(facts: &NodeDiagnosticSnapshot) -> String {
    format!("{}/journal", facts.tree.path)
}

/// Explains why the journal is not in use, if something prevents its use.
pub(super) fn journal_problem(facts: &NodeDiagnosticSnapshot) -> Option<Explanation> {
    let problem = facts.journal.trouble.as_ref()?;
    let (reason, next, advice) = match problem {
        JournalTrouble::Failed(_) => (
            Reason::SlowFlush,
            "it is used again after the next start",
            "check the disk (dmesg), then restart the node",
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
        sentence: format!("{problem}; each log syncs by itself, which is slower and loses nothing"),
        next: next.into(),
        advice: advice.into(),
        ..Explanation::blank(&path(facts), reason)
    })
}

/// Adds the journal's state to the explanation of its actor.
pub(super) fn with_journal(mut actor: Explanation, facts: &NodeDiagnosticSnapshot) -> Explanation {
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
    explain_retained_files(facts).next().or_else(|| journal_problem(facts)).unwrap_or(actor)
}

/// Returns an explanation if this partition prevents an old journal file from being erased.
pub(super) fn explain_retained_file(
    partition: &str,
    facts: &NodeDiagnosticSnapshot,
) -> Option<Explanation> {
    facts.cluster.journal_holders.iter().any(|holder| holder == partition).then(|| Explanation {
        sentence: format!(
            "a file of the journal stays beyond log.journal_age_max, because {partition} is out of \
             service and may need it; it can hold deleted records of any topic"
        ),
        next: "it is erased once that partition has started again, or its replica is gone".into(),
        advice: format!(
            "bring it back, repair it, or purge its topic: duramen explain partition {partition}"
        ),
        ..Explanation::blank(&path(facts), Reason::ServiceFailing)
    })
}

/// Returns an explanation for each of the first few partitions that prevent a journal file from being erased.
pub(super) fn explain_retained_files(
    facts: &NodeDiagnosticSnapshot,
) -> impl Iterator<Item = Explanation> {
    let holders = facts.cluster.journal_holders.iter().take(LISTED_PER_KIND_MAX);
    holders.filter_map(|holder| explain_retained_file(holder, facts))
}
