//! Explains the state of an actor or a supervisor.

use super::cluster::joining;
use super::partition::{disk, partition};
use super::wording::format_waiting_count;
use super::{Explanation, NodeDiagnosticSnapshot, PartitionFacts, Reason};
use duramen_model::format_duration;
use duramen_supervision::{ExitReason, Kind, State, TreeStatus};
use std::time::Duration;

/// The minimum run time at which a message handler is reported as hung.
const HUNG_HANDLER_THRESHOLD: Duration = Duration::from_secs(1);

pub(super) fn actor(path: &str, facts: &NodeDiagnosticSnapshot) -> Explanation {
    let member = facts.tree.find(&path.into());
    if let Some(member) = member.filter(|member| member.kind == Kind::Supervisor) {
        return supervisor(member, facts);
    }
    if let Some(found) = member.and_then(|member| explain_state(member, facts)) {
        return found;
    }
    if let Some(found) = joining(facts).filter(|found| found.subject == path) {
        return found;
    }
    if member.is_some()
        && let Some(found) = long_handler(path, facts)
    {
        return found;
    }
    let partition_of = |known: &&PartitionFacts| path.starts_with(&format!("{}/", known.path()));
    let known = facts.partitions.iter().find(partition_of);
    if let Some(found) = known.and_then(|known| disk(known, facts)) {
        return Explanation { subject: path.into(), ..found };
    }
    let Some(reading) = facts.reading(path) else {
        return Explanation {
            sentence: "it is running, and has no recorded activity".into(),
            next: "nothing".into(),
            ..Explanation::blank(path, Reason::Idle)
        };
    };
    let waiting = format_waiting_count("message", reading.mailbox as usize);
    match reading.handling {
        Some((message, id, since_ns)) => Explanation {
            sentence: format!("it is handling {message} (message {}); {waiting}", id.0),
            since: Some(facts.now.saturating_sub(Duration::from_nanos(since_ns))),
            next: "it takes the next message when it is done".into(),
            ..Explanation::blank(path, Reason::Handling)
        },
        None if reading.mailbox > 0 => Explanation {
            sentence: format!("{waiting} for it: its thread is busy with others"),
            next: "it runs when its thread becomes free".into(),
            ..Explanation::blank(path, Reason::Handling)
        },
        None => Explanation {
            sentence: format!("it waits for messages; it has handled {} so far", reading.handled),
            next: "nothing, until a message arrives".into(),
            ..Explanation::blank(path, Reason::Idle)
        },
    }
}

fn supervisor(member: &TreeStatus, facts: &NodeDiagnosticSnapshot) -> Explanation {
    let path = member.path.as_str();
    if let Some(known) = facts.partitions.iter().find(|known| known.path() == path) {
        return partition(known, facts);
    }
    let mut below: Vec<Explanation> = Vec::new();
    visit_tree(member, &mut |inner| below.extend(explain_state(inner, facts)));
    below.sort_by_key(|explanation| explanation.reason.general());
    match explain_state(member, facts) {
        Some(found) => Explanation { also: below, ..found },
        None if below.is_empty() => Explanation {
            sentence: format!("it runs, and so do all {} below it", member.len() - 1),
            since: member.uptime,
            next: "nothing, until one of them exits".into(),
            ..Explanation::blank(path, Reason::Serving)
        },
        None => {
            let worst = below.remove(0);
            Explanation { also: below, ..worst }
        }
    }
}

/// Explains why an actor or supervisor is not running. Returns `None` if it is running.
pub(super) fn explain_state(
    member: &TreeStatus,
    facts: &NodeDiagnosticSnapshot,
) -> Option<Explanation> {
    let path = member.path.as_str();
    let last = member.last_exit.as_ref().filter(|exit| exit.is_crash());
    let because = last.map(|exit| format!(": {exit}")).unwrap_or_default();
    Some(match &member.state {
        State::Running => return None,
        State::Quarantined { reason, since } => Explanation {
            sentence: format!("it is quarantined: {reason}"),
            since: u64::try_from(facts.wall.0.saturating_sub(since.0))
                .ok()
                .map(Duration::from_millis),
            next: "nothing, until it is released; committed records can be read meanwhile".into(),
            advice: if facts.cluster.is_rolled_back {
                "replace this node: see \"A disk was rolled back\" in docs/runbooks.md".into()
            } else if has_crashed(member) {
                format!("duramen crash show latest; fix the cause; duramen actor release {path}")
            } else {
                format!("duramen actor release {path}, once it may serve again")
            },
            ..Explanation::blank(path, Reason::Quarantined)
        },
        State::Restarting { until } => {
            let crashed = has_crashed(member);
            Explanation {
                sentence: if crashed {
                    format!("it crashed and is waiting to restart{because}")
                } else {
                    "it was stopped, and is waiting to restart".to_owned()
                },
                next: format!(
                    "it starts again in {}",
                    format_duration(until.saturating_sub(facts.now))
                ),
                advice: if crashed { "duramen crash show latest" } else { "" }.into(),
                ..Explanation::blank(path, Reason::Restarting)
            }
        }
        State::Stopping => Explanation {
            sentence: "it is finishing its work in progress before it exits".into(),
            next: "it exits when that is done, or when the grace period expires".into(),
            ..Explanation::blank(path, Reason::Stopping)
        },
        State::Stopped => Explanation {
            sentence: format!("it has exited{because}"),
            next: "nothing: it does not restart automatically".into(),
            advice: format!("duramen actor restart {path}"),
            ..Explanation::blank(path, Reason::Stopped)
        },
        State::Starting => Explanation {
            sentence: "it was not started yet, or its children were not".into(),
            next: "it starts when its dependencies have started".into(),
            ..Explanation::blank(path, Reason::Starting)
        },
    })
}

/// Returns whether a crash, rather than an operator, caused the current state.
fn has_crashed(member: &TreeStatus) -> bool {
    let crashed = |child: &TreeStatus| child.last_exit.as_ref().is_some_and(ExitReason::is_crash);
    crashed(member) || member.children.iter().any(crashed)
}

pub(super) fn long_handler(path: &str, facts: &NodeDiagnosticSnapshot) -> Option<Explanation> {
    let (message, id, since_ns) = facts.reading(path)?.handling?;
    let since = facts.now.saturating_sub(Duration::from_nanos(since_ns));
    (since >= HUNG_HANDLER_THRESHOLD).then(|| Explanation {
        sentence: format!(
            "it is still handling one {message} (message {}) and does not respond",
            id.0
        ),
        since: Some(since),
        next: format!(
            "it is replaced after {} without progress",
            format_duration(facts.hang_after)
        ),
        advice: "wait, or: duramen actor restart ".to_owned() + path,
        ..Explanation::blank(path, Reason::Hung)
    })
}

pub(super) fn visit_tree<'t>(member: &'t TreeStatus, visit: &mut dyn FnMut(&'t TreeStatus)) {
    visit(member);
    for child in &member.children {
        visit_tree(child, visit);
    }
}
