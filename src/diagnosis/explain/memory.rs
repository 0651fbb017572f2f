//! Explains what holds the node's memory.

use super::wording::plural;
use super::{Explanation, NodeDiagnosticSnapshot, Reason};
use duramen_model::format_size;
use duramen_model::memory::{MemoryBudget, RESERVE_FROM_PERCENT};
use std::cmp::Reverse;

/// The pools that stay full until somebody acts, each with the percentage from which it counts as full, the requests
/// that are then rejected, and the remedy.
const STATE_POOLS: [(&str, u64, &str, &str); 2] = [
    ("queue", 100, "new queue messages", "let workers catch up, or purge a queue"),
    (
        "services",
        RESERVE_FROM_PERCENT,
        "new groups, transactional ids and schemas",
        "delete unused groups or schemas, and reuse transactional ids",
    ),
];
const MORE_MEMORY: &str = "give the node more memory (node.memory_bytes), and restart it";

/// The state of one pool of the memory budget.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemoryPoolUsage {
    name: &'static str,
    used_bytes: u64,
    bytes_max: u64,
    shortages: u64,
}

impl MemoryPoolUsage {
    /// Reads all pools, and returns those that hold the most first.
    pub fn of_all(budget: &MemoryBudget) -> Vec<Self> {
        let mut pools = budget.pools().map(|(name, pool)| Self {
            name,
            used_bytes: pool.used_bytes() as u64,
            bytes_max: pool.bytes_max() as u64,
            shortages: pool.shortages(),
        });
        pools.sort_by_key(|pool| Reverse(pool.used_bytes));
        pools.into()
    }

    fn describe(&self) -> String {
        let used = format_size(self.used_bytes);
        let text = format!("{} {used} of {}", self.name, format_size(self.bytes_max));
        match self.shortages {
            0 => text,
            count => format!("{text} ({} since the start)", plural(count as usize, "shortage")),
        }
    }
}

/// Explains each pool of replicated state that is full.
pub(super) fn full_pools(facts: &NodeDiagnosticSnapshot) -> impl Iterator<Item = Explanation> {
    STATE_POOLS.into_iter().filter_map(move |(name, full_percent, rejected, remedy)| {
        let pool = facts.cluster.memory.iter().find(|pool| pool.name == name)?;
        (pool.used_bytes * 100 >= pool.bytes_max.saturating_mul(full_percent)).then(|| {
            Explanation {
                sentence: format!(
                    "the memory pool `{name}` is full, at {}",
                    format_size(pool.used_bytes)
                ),
                next: format!("{rejected} are rejected if this node would hold a replica of them"),
                advice: format!("{remedy}; or {MORE_MEMORY}"),
                ..Explanation::blank(facts.tree.path.as_str(), Reason::Overloaded)
            }
        })
    })
}

/// Lists the pools that are in use, if any is half full or has had a shortage. That alone is not a problem.
pub(super) fn holders(facts: &NodeDiagnosticSnapshot) -> Option<Explanation> {
    let pools = &facts.cluster.memory;
    if pools.iter().all(|pool| pool.shortages == 0 && pool.used_bytes < pool.bytes_max / 2) {
        return None;
    }
    let in_use = pools.iter().filter(|pool| pool.used_bytes > 0 || pool.shortages > 0);
    let listed: Vec<_> = in_use.map(MemoryPoolUsage::describe).collect();
    Some(Explanation {
        sentence: format!("its memory is held by: {}", listed.join(", ")),
        next: "a full pool delays or rejects only the work that needs it".into(),
        advice: format!("only if shortages keep rising: {MORE_MEMORY}"),
        ..Explanation::blank(facts.tree.path.as_str(), Reason::Serving)
    })
}
