//! The tools that `--allow-changes` enables. The node audits each of these changes, and no tool deletes anything.

use super::parameters::ToolParameterKind::{Flag, Number, Text, Texts};
use super::parameters::{INDEX, NAMES, ToolArguments, optional, required};
use super::program::ChildCommandLine;
use super::tool::ToolImplementation::Command;
use super::tool::ToolSideEffect::{Adds, Disrupts};
use super::tool::{Tool, ToolOutputKind};
use serde_json::json;

const VALUE_CHARS_MAX: usize = 64 << 10;

pub const TOOLS: &[Tool] = &[
    Tool {
        name: "produce",
        description: "Appends a record for each value to a topic, and returns once they are \
            stored. They cannot be taken back, and a second call appends them again. In a \
            compacted topic a record replaces the earlier ones with its key.",
        effect: Adds,
        parameters: &[
            required("topic", Text, "The topic."),
            required("values", Texts(VALUE_CHARS_MAX), "The values of the records."),
            optional("key", Text, "The key of every record."),
            optional("headers", NAMES, "The headers of every record, each as NAME=VALUE."),
            optional(
                "partition",
                INDEX,
                "Default: chosen by the key, as Kafka's Java client does.",
            ),
        ],
        action: Command(produce),
    },
    Tool {
        name: "create_topic",
        description: "Creates a topic, and waits until its partitions have leaders. Fails if it exists.",
        effect: Adds,
        parameters: &[
            required("topic", Text, "Its name: 1 to 249 of the characters A-Z a-z 0-9 . _ -"),
            optional("partitions", Number(1, 10_000), "Number of partitions. Default: 1."),
            optional("replication_factor", Number(1, 7), "Default: the cluster's setting."),
            optional("settings", NAMES, "Its own settings, such as retention_age=7d."),
        ],
        action: Command(|given| {
            let line = ChildCommandLine::new("topic create")
                .option("partitions", given, "partitions")
                .option("replication-factor", given, "replication_factor")
                .option("set", given, "settings");
            Ok((line.operand(given, "topic"), ToolOutputKind::Topics))
        }),
    },
    Tool {
        name: "reset_group",
        description: "Resets the committed offsets of a consumer group that has no members, and \
            returns them before and after. Its consumers then skip records or read them again. It \
            creates a group that does not exist.",
        effect: Disrupts,
        parameters: &[
            required("group", Text, "The group."),
            required(
                "to",
                Text,
                "start, end, an offset, @TIME such as @10min (ago), or -N or +N records from the \
                 current committed offset.",
            ),
            optional(
                "topics",
                NAMES,
                "TOPIC or TOPIC:PARTITION. Default: all that the group reads.",
            ),
            optional("dry_run", Flag, "Only show what would change."),
        ],
        action: Command(|given| {
            let line = ChildCommandLine::new("group reset")
                .option("to", given, "to")
                .option("topic", given, "topics")
                .switch("dry-run", given.is_set("dry_run"));
            Ok((line.operand(given, "group"), ToolOutputKind::Object))
        }),
    },
    Tool {
        name: "redrive_dead_letters",
        description: "Sends dead letters back to the queue they came from, so that workers run them \
            again, and returns their number.",
        effect: Disrupts,
        parameters: &[
            required("queue", Text, "The dead-letter queue: NAMESPACE/QUEUE.dead."),
            optional("id", Text, "Only the message with this id, from peek_queue. Default: all."),
        ],
        action: Command(|given| {
            let line = ChildCommandLine::new("queue redrive").option("id", given, "id");
            Ok((line.operand(given, "queue"), ToolOutputKind::Object))
        }),
    },
    Tool {
        name: "restart_actor",
        description: "Restarts an actor of one node, and the actors that depend on it. Requests to \
            them are rejected meanwhile. Acknowledged records are kept.",
        effect: Disrupts,
        parameters: &[
            required("node", Text, "The id or name of the node, from list_nodes."),
            required(
                "path",
                Text,
                "The actor's path from list_actors, or an unambiguous suffix of it.",
            ),
            required("reason", Text, "The reason to record in the node's log."),
        ],
        action: Command(|given| {
            let line = ChildCommandLine::new("actor restart").option("reason", given, "reason");
            Ok((line.operand(given, "path"), ToolOutputKind::Object))
        }),
    },
    Tool {
        name: "move_leader",
        description: "Moves the leadership of a partition to another of its replicas, which is \
            preferred from then on. Writes pause briefly. Succeeds once it has moved.",
        effect: Disrupts,
        parameters: &[
            required("partition", Text, "TOPIC/NUMBER, such as orders/0."),
            optional("to", Text, "The id or name of the node. Default: any that is up to date."),
        ],
        action: Command(|given| {
            let line = ChildCommandLine::new("topic transfer").option("to", given, "to");
            Ok((line.operand(given, "partition"), ToolOutputKind::Object))
        }),
    },
];

/// Builds the `produce` command. Every record has a value, so the tool cannot write a tombstone.
fn produce(arguments: &ToolArguments) -> Result<(ChildCommandLine, ToolOutputKind), String> {
    let record =
        |value: &String| format!("{}\n", json!({"key": arguments.text("key"), "value": value}));
    let partition = arguments.number("partition").map_or("key".into(), |number| number.to_string());
    let line = ChildCommandLine::new("produce --audit --input=records")
        .flag("partition", &partition)
        .option("header", arguments, "headers")
        .input(arguments.words("values").iter().map(record).collect());
    Ok((line.operand(arguments, "topic"), ToolOutputKind::Object))
}
