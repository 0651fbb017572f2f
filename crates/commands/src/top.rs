//! `duramen top`: a periodically refreshed list of a node's actors, the busiest first.

use crate::ps::{append_details, format_current_message, headline, shards, slowest};
use crate::support::duration::duration;
use crate::support::observer::{await_response, connect};
use crate::support::shape::{OutputFormatArgs, json_line};
use crate::support::stdout;
use crate::support::table::align;
use crate::{Failure, NodeAddress, block_on};
use clap::Args;
use duramen_client::wire::pb::duramen::v1::{Place, TreeResponse};
use duramen_model::escape;
use std::collections::HashMap;
use std::io::{IsTerminal, Write};
use std::time::Duration;

/// Arguments of `duramen top`.
#[derive(Debug, Args)]
#[command(after_help = "With --json, each update is one object, as `duramen ps --json` prints it.")]
pub struct TopArgs {
    /// Show only actors whose path matches, for example partitions/**/log; matching a suffix of the path is enough.
    #[arg(value_name = "PATH-GLOB")]
    pattern: Option<String>,
    /// Time between two updates.
    #[arg(short, long, value_name = "TIME", default_value = "1s", value_parser = interval)]
    interval: Duration,
    /// Stop after this many updates.
    #[arg(short = 'n', long, value_name = "UPDATES")]
    count: Option<u64>,
    #[command(flatten)]
    output_format: OutputFormatArgs,
    #[command(flatten)]
    node: NodeAddress,
}

/// The minimum refresh interval. A shorter interval would mostly measure `top` itself.
const INTERVAL_MIN: Duration = Duration::from_millis(50);

fn interval(text: &str) -> Result<Duration, String> {
    let read = duration(text)?;
    if read < INTERVAL_MIN {
        return Err(format!("at least {}ms", INTERVAL_MIN.as_millis()));
    }
    Ok(read)
}

/// Refreshes the display until `--count` updates have been shown or the user presses Ctrl-C. Both count as success.
pub fn run(args: &TopArgs) -> Result<(), Failure> {
    block_on(async {
        tokio::select! {
            result = run_refresh_loop(args) => result,
            _ = tokio::signal::ctrl_c() => Ok(()),
        }
    })
}

async fn run_refresh_loop(args: &TopArgs) -> Result<(), Failure> {
    let mut observer = connect(&args.node).await?;
    let pattern = args.pattern.as_deref().unwrap_or_default();
    let is_json = args.output_format.is_json();
    let redraws = !is_json && std::io::stdout().is_terminal();
    let mut output = stdout::buffered()?;
    let mut ticks = tokio::time::interval(args.interval);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut before: Option<TreeResponse> = None;
    let mut polls = 0;
    while args.count.is_none_or(|count| polls < count) {
        ticks.tick().await;
        let tree = await_response(&args.node, observer.tree(pattern)).await?;
        let table = || escape::lines(&as_table(&tree, before.as_ref())).into_owned();
        let text = match (is_json, redraws) {
            (true, _) => json_line(&tree),
            (false, true) => redrawn(&table(), polls == 0),
            (false, false) => table() + "\n",
        };
        let written = output.write_all(text.as_bytes()).and_then(|()| output.flush());
        if !stdout::check_write(written)? {
            return Ok(());
        }
        before = Some(tree);
        polls += 1;
    }
    Ok(())
}

/// Adds terminal escape codes that make `text` overwrite the previous output line by line, which avoids flicker.
fn redrawn(text: &str, is_first: bool) -> String {
    let clear = if is_first { "\x1b[2J" } else { "" };
    format!("{clear}\x1b[H{}\x1b[J", text.replace('\n', "\x1b[K\n"))
}

/// Formats a table of the actors, the busiest first. Rates are computed from the change since `before`, the previous
/// response. If there is no previous response, the table shows the rates that the node reports.
fn as_table(tree: &TreeResponse, before: Option<&TreeResponse>) -> String {
    let known: HashMap<&str, &Place> = before
        .map(|before| before.places.iter().map(|actor| (&*actor.path, actor)).collect())
        .unwrap_or_default();
    let passed_ms = before.map_or(0, |before| tree.time_ms.saturating_sub(before.time_ms));
    let rate = |now: u64, then: u64| -> Option<u64> {
        let passed_ms = u64::try_from(passed_ms).ok().filter(|ms| *ms > 0)?;
        Some(now.saturating_sub(then).saturating_mul(1000) / passed_ms)
    };
    let mut busy: Vec<(u64, u64, &Place)> = Vec::new();
    for actor in tree.places.iter().filter(|actor| actor.kind != "supervisor") {
        let then = known.get(&*actor.path);
        let handled = then.and_then(|then| rate(actor.handled, then.handled));
        let refused = then.and_then(|then| rate(actor.refused, then.refused));
        busy.push((handled.unwrap_or(actor.per_second), refused.unwrap_or(0), actor));
    }
    busy.sort_by_key(|(handled, _, _)| std::cmp::Reverse(*handled));
    let heads =
        ["PLACE", "STATE", "MSG/S", "MAILBOX", "IN-FLIGHT", "REFUSED/S", "SLOWEST", "HANDLING"];
    let mut rows = vec![heads.map(String::from).to_vec()];
    let places: Vec<&Place> = busy.iter().map(|(_, _, actor)| *actor).collect();
    for (handled, refused, actor) in busy {
        rows.push(vec![
            actor.path.clone(),
            actor.state.clone(),
            handled.to_string(),
            actor.mailbox.to_string(),
            actor.in_flight.to_string(),
            refused.to_string(),
            slowest(actor),
            format_current_message(actor),
        ]);
    }
    shards::add_column(&mut rows, &places, tree);
    let mut text = headline(tree);
    text.push_str(&shards::table(tree, before));
    text.push_str(&align(&rows));
    append_details(&mut text, &tree.places);
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tree(time_ms: i64, handled: [u64; 2]) -> TreeResponse {
        let actor = |path: &str, handled| Place {
            path: path.into(),
            kind: "actor".into(),
            handled,
            per_second: 7,
            ..Default::default()
        };
        let root = Place { kind: "supervisor".into(), path: "node".into(), ..Default::default() };
        let places = vec![root, actor("node/a", handled[0]), actor("node/b", handled[1])];
        TreeResponse { time_ms, places, ..Default::default() }
    }

    fn rows(text: &str) -> Vec<Vec<&str>> {
        text.lines()
            .filter(|line| line.starts_with("node/"))
            .map(|line| line.split_whitespace().collect())
            .collect()
    }

    #[test]
    fn rates_are_those_between_two_looks_and_the_busiest_comes_first() {
        let first = tree(1000, [10, 10]);
        let second = tree(3000, [20, 210]);
        let text = as_table(&second, Some(&first));
        let rows = rows(&text);
        assert_eq!((rows[0][0], rows[0][1]), ("node/b", "100"), "{text}");
        assert_eq!((rows[1][0], rows[1][1]), ("node/a", "5"), "{text}");
        assert_eq!(rows.len(), 2, "supervisors handle nothing");
    }

    #[test]
    fn the_first_look_has_the_nodes_own_rates_and_a_restarted_node_none_below_zero() {
        assert!(as_table(&tree(1, [1, 1]), None).contains(" 7 "));
        let text = as_table(&tree(2000, [0, 0]), Some(&tree(1000, [50, 50])));
        assert_eq!(rows(&text)[0][1], "0", "{text}");
    }

    #[test]
    fn an_interval_that_would_measure_itself_is_refused() {
        assert_eq!(interval("2s"), Ok(Duration::from_secs(2)));
        assert!(interval("1ms").is_err() && interval("2").is_err());
    }
}
