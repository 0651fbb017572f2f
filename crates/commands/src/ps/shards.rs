//! Shows a node's shard threads, which run its connections and partitions, in the tables of `duramen ps` and
//! `duramen top`. Nothing is shown for a node with a single shard thread.

use crate::support::table::{align, dash, time_ms};
use duramen_client::wire::pb::duramen::v1::{Place, ShardThread, TreeResponse};

/// Adds a column that shows each actor's shard thread. `rows` must hold a header, followed by one row for each entry of
/// `actors`.
pub fn add_column(rows: &mut [Vec<String>], actors: &[&Place], tree: &TreeResponse) {
    if tree.shards.len() < 2 {
        return;
    }
    let cells = actors.iter().map(|actor| actor.shard.map_or_else(dash, |shard| shard.to_string()));
    for (row, cell) in rows.iter_mut().zip(std::iter::once("SHARD".into()).chain(cells)) {
        row.insert(2, cell);
    }
}

/// Formats one row per shard thread. The `BUSY` column is the thread's CPU usage since the earlier response `before`.
pub fn table(tree: &TreeResponse, before: Option<&TreeResponse>) -> String {
    if tree.shards.len() < 2 {
        return String::new();
    }
    let busy = |shard: &ShardThread| {
        let before = before?;
        let passed_ms = u64::try_from(tree.time_ms.checked_sub(before.time_ms)?).ok()?;
        let then_ms = before.shards.get(shard.shard as usize)?.cpu_ms.unwrap_or(0);
        let percent =
            shard.cpu_ms?.checked_sub(then_ms)?.saturating_mul(100).checked_div(passed_ms)?;
        Some(format!("{}%", percent.min(100)))
    };
    let heads = ["SHARD", "STATE", "PARTITIONS", "CONNECTIONS", "CPU-TIME"];
    let mut rows = vec![heads.map(String::from).to_vec()];
    rows[0].extend(before.map(|_| "BUSY".to_owned()));
    for shard in &tree.shards {
        let mut row = vec![
            shard.shard.to_string(),
            shard.state.clone(),
            shard.partitions.to_string(),
            shard.connections.to_string(),
            time_ms(shard.cpu_ms),
        ];
        row.extend(before.map(|_| busy(shard).unwrap_or_else(dash)));
        rows.push(row);
    }
    align(&rows) + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tree(time_ms: i64, cpu_ms: &[u64]) -> TreeResponse {
        let shard = |(shard, ms): (u32, &u64)| ShardThread {
            shard,
            cpu_ms: Some(*ms),
            ..Default::default()
        };
        let shards = (0..).zip(cpu_ms).map(shard).collect();
        TreeResponse { time_ms, shards, ..Default::default() }
    }

    #[test]
    fn busy_is_the_share_of_the_time_between_two_looks_and_unknown_for_a_new_thread() {
        let text = table(&tree(3000, &[600, 10]), Some(&tree(1000, &[100, 900])));
        let last: Vec<_> = text.lines().filter_map(|line| line.split_whitespace().last()).collect();
        assert_eq!(last, ["BUSY", "25%", "-"], "{text}");
        assert_eq!(table(&tree(1, &[5]), None), "", "one shard");
    }
}
