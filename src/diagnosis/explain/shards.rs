//! Explains shard threads that do not respond.

use super::wording::plural;
use super::{Explanation, NodeDiagnosticSnapshot, Reason};
use duramen_model::format_duration;
use std::time::Duration;

/// The time after which an unresponsive shard thread is reported. Until then, the thread may just be busy.
const UNRESPONSIVE_AFTER: Duration = Duration::from_secs(1);

/// Returns an explanation for each shard thread that has been unresponsive for too long.
pub(super) fn unresponsive_shards(facts: &NodeDiagnosticSnapshot) -> Vec<Explanation> {
    let silent = facts.shards.each.iter().enumerate().filter_map(|(number, shard)| {
        let since = shard.silent_for.filter(|since| *since >= UNRESPONSIVE_AFTER)?;
        let path = format!("{}/shards/shard-{number}", facts.tree.path);
        Some(Explanation {
            sentence: format!(
                "the thread of shard {number} does not respond, and holds up {} and {}; new \
                 connections go to other shards",
                plural(shard.partitions, "partition"),
                plural(shard.connections, "connection")
            ),
            since: Some(since),
            next: format!(
                "it is replaced after {} without progress",
                format_duration(facts.hang_after)
            ),
            advice: "duramen ps shows what runs on it, and which message is being handled".into(),
            ..Explanation::blank(&path, Reason::Hung)
        })
    });
    silent.collect()
}

/// Adds the shard thread on which an actor runs to the actor's explanation, if the node has several such threads.
pub(super) fn with_shard(mut found: Explanation, facts: &NodeDiagnosticSnapshot) -> Explanation {
    let Some(number) = facts.shards.actors.get(&found.subject) else { return found };
    if facts.shards.each.len() > 1 {
        found.sentence += &format!(" (on shard {number})");
        let path = format!("/shard-{number}");
        let is_its = |silent: &Explanation| silent.subject.ends_with(&path);
        if let Some(silent) = unresponsive_shards(facts).into_iter().find(is_its) {
            return Explanation { also: vec![found], ..silent };
        }
    }
    found
}
