//! `duramen ps`: lists the actors of a node and their current state.

pub(crate) mod shards;

use crate::support::observer::{await_response, connect};
use crate::support::shape::OutputFormatArgs;
use crate::support::table::{align, dash, time, time_ms};
use crate::{Failure, NodeAddress, block_on};
use clap::Args;
use duramen_client::wire::pb::duramen::v1::{Place, TreeResponse};
use duramen_model::Timestamp;
use duramen_model::escape::one_line;
use duramen_ops::logger::rfc3339;
use std::fmt::Write;

/// The exit reason of an actor that stopped normally.
const NORMAL_EXIT_REASON: &str = "ended normally";

/// Arguments of `duramen ps`.
#[derive(Debug, Args)]
pub struct PsArgs {
    /// Show only actors whose path matches, for example partitions/**/log; matching a suffix of the path is enough.
    #[arg(value_name = "PATH-GLOB")]
    pattern: Option<String>,
    #[command(flatten)]
    output_format: OutputFormatArgs,
    #[command(flatten)]
    node: NodeAddress,
}

/// Requests the node's supervision tree and prints it.
pub fn run(args: &PsArgs) -> Result<(), Failure> {
    let pattern = args.pattern.as_deref().unwrap_or_default();
    let tree = block_on(async {
        let mut observer = connect(&args.node).await?;
        await_response(&args.node, observer.tree(pattern)).await
    })?;
    args.output_format.print(&tree, as_table)
}

fn as_table(tree: &TreeResponse) -> String {
    let mut text = headline(tree);
    let heads = [
        "PLACE",
        "STATE",
        "LIFE",
        "RESTARTS",
        "UPTIME",
        "MAILBOX",
        "IN-FLIGHT",
        "REFUSED",
        "MSG/S",
        "SLOWEST",
        "HANDLING",
    ];
    let mut rows = vec![heads.map(String::from).to_vec()];
    let mut above: Vec<&str> = Vec::new();
    for actor in &tree.places {
        while above.last().is_some_and(|path| !is_below(&actor.path, path)) {
            above.pop();
        }
        let name = above.last().map_or(&*actor.path, |path| &actor.path[path.len() + 1..]);
        rows.push(row(actor, format!("{:indent$}{name}", "", indent = 2 * above.len())));
        above.push(&actor.path);
    }
    shards::add_column(&mut rows, &tree.places.iter().collect::<Vec<_>>(), tree);
    text.push_str(&shards::table(tree, None));
    text.push_str(&align(&rows));
    append_details(&mut text, &tree.places);
    text
}

/// Returns the heading: the node, the time, and the numbers of dropped tap messages and log lines.
pub fn headline(tree: &TreeResponse) -> String {
    let TreeResponse { node_name, version, time_ms, taps, tap_dropped, log_dropped, .. } = tree;
    let at = rfc3339(Timestamp(*time_ms));
    let mut text = format!("node {node_name} (duramen {version}) at {at}");
    if *taps > 0 || *tap_dropped > 0 {
        write!(text, ", {taps} taps, {tap_dropped} messages dropped")
            .expect("writing to a String cannot fail");
    }
    if *log_dropped > 0 {
        write!(text, ", {log_dropped} log lines dropped").expect("writing to a String cannot fail");
    }
    text.push_str("\n\n");
    text
}

fn is_below(path: &str, above: &str) -> bool {
    path.strip_prefix(above).is_some_and(|rest| rest.starts_with('/'))
}

fn row(actor: &Place, name: String) -> Vec<String> {
    vec![
        name,
        actor.state.clone(),
        actor.generation.to_string(),
        actor.restarts.to_string(),
        time_ms(actor.uptime_ms),
        actor.mailbox.to_string(),
        actor.in_flight.to_string(),
        actor.refused.to_string(),
        actor.per_second.to_string(),
        slowest(actor),
        format_current_message(actor),
    ]
}

/// Formats the slowest message that the actor handled recently, and how long it took.
pub fn slowest(actor: &Place) -> String {
    actor.slowest.as_ref().map_or_else(dash, |slowest| {
        format!("{} {}", slowest.message, time(slowest.took_us.saturating_mul(1000)))
    })
}

/// Formats the message currently being handled, and how long that has taken so far.
pub fn format_current_message(actor: &Place) -> String {
    actor.handling.as_ref().map_or_else(dash, |handling| {
        format!("{} for {}", handling.message, time(handling.for_us.saturating_mul(1000)))
    })
}

/// Appends the details that go below the table: each actor's resources, its quarantine reason and its last exit.
pub fn append_details(text: &mut String, actors: &[Place]) {
    // Actors that were quarantined together have the same reason, so show it only for the topmost actor.
    let mut listed: Vec<(&str, &str)> = Vec::new();
    for actor in actors.iter().filter(|actor| !actor.reason.is_empty()) {
        let of_one_above =
            |(path, reason): &(&str, &str)| is_below(&actor.path, path) && actor.reason == *reason;
        if listed.iter().any(of_one_above) {
            continue;
        }
        listed.push((&actor.path, &actor.reason));
        let since = actor.since_ms.map(|ms| format!(" since {}", rfc3339(Timestamp(ms))));
        let path = &actor.path;
        let state = &actor.state;
        let reason = one_line(&actor.reason);
        let since = since.unwrap_or_default();
        write!(text, "\n{path}: {state}{since}: {reason}\n")
            .expect("writing to a String cannot fail");
    }
    for actor in actors {
        if let Some(content) = &actor.content {
            write!(text, "\n{}: {}\n", actor.path, one_line(content))
                .expect("writing to a String cannot fail");
        }
        let exit = actor.last_exit.as_ref().filter(|exit| *exit != NORMAL_EXIT_REASON);
        if actor.restarts > 0
            && let Some(exit) = exit
        {
            write!(text, "\n{}: last exit: {}\n", actor.path, one_line(exit))
                .expect("writing to a String cannot fail");
        }
        if let Some(ms) = actor.again_in_ms {
            let path = &actor.path;
            let wait = time(ms.saturating_mul(1_000_000));
            write!(text, "\n{path}: restarts in {wait}\n")
                .expect("writing to a String cannot fail");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_client::wire::pb::duramen::v1::SlowestMessage;

    fn place(path: &str) -> Place {
        Place { path: path.into(), state: "running".into(), ..Default::default() }
    }

    fn tree() -> TreeResponse {
        let mut partition = place("node/partitions/log/0");
        partition.state = "quarantined".into();
        partition.reason = "fsync failed".into();
        let slowest = SlowestMessage { message: "Write".into(), took_us: 1500 };
        let flush = Place { slowest: Some(slowest), ..place("node/partitions/log/0/log/flush") };
        let log = place("node/partitions/log/0/log");
        let log = Place { reason: partition.reason.clone(), ..log };
        let raft = Place {
            restarts: 1,
            last_exit: Some("panicked at a.rs:1: no\x1b[A\nnode: fine".into()),
            ..place("node/partitions/log/0/raft")
        };
        let actors = vec![place("node"), place("node/partitions"), partition, log, flush, raft];
        TreeResponse { places: actors, ..Default::default() }
    }

    #[test]
    fn places_are_indented_below_those_above_them() {
        let text = as_table(&tree());
        for line in ["\nnode  ", "\n  partitions", "\n    log/0", "\n      log", "\n        flush"]
        {
            assert!(text.contains(line), "{line:?} in\n{text}");
        }
        assert!(text.contains("\n      raft"), "{text}");
        assert!(text.contains("Write 1.50 ms"), "{text}");
        assert!(text.contains("\nnode/partitions/log/0: quarantined: fsync failed\n"), "{text}");
        assert_eq!(text.matches("fsync failed").count(), 1, "once for its whole domain: {text}");
        assert!(
            text.contains("/raft: last exit: panicked at a.rs:1: no\\u{1b}[A\\nnode: fine\n"),
            "{text}"
        );
    }

    #[test]
    fn a_part_of_the_tree_begins_with_a_whole_path() {
        let mut tree = tree();
        tree.places.drain(..3);
        let text = as_table(&tree);
        assert!(text.contains("\nnode/partitions/log/0/log "), "{text}");
        assert!(text.contains("\n  flush "), "{text}");
    }
}
