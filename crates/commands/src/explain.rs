//! `duramen explain`: shows why something is waiting, since when, what will happen next, and which command to run.

use crate::group::explain_group as explained_group;
use crate::queue::explain_queue as explained_queue;
use crate::support::admin::ClusterCommonArgs;
use crate::support::observer::{NodeCommonArgs, await_response, connect};
use crate::support::table::time_ms;
use crate::{Failure, block_on};
use clap::{Args, Subcommand};
use duramen_client::wire::pb::duramen::v1::Explanation;
use duramen_client::wire::pb::duramen::v1::explain_request::Subject;
use duramen_model::escape::one_line;

/// Arguments of `duramen explain`.
#[derive(Debug, Args)]
pub struct ExplainArgs {
    #[command(subcommand)]
    subject: ExplainCommand,
}

#[derive(Debug, Subcommand)]
enum ExplainCommand {
    /// Diagnose the whole node, listing the most serious problem first.
    Node {
        #[command(flatten)]
        common: NodeCommonArgs,
    },
    /// Diagnose a partition.
    Partition {
        /// The partition: TOPIC/NUMBER.
        #[arg(default_value = "log/0")]
        name: String,
        #[command(flatten)]
        common: NodeCommonArgs,
    },
    /// Diagnose a supervisor, an actor or a worker thread.
    Actor {
        /// The actor's path, or an unambiguous suffix of it; `duramen ps` lists all paths.
        path: String,
        #[command(flatten)]
        common: NodeCommonArgs,
    },
    /// Diagnose whether a consumer group is stuck, too slow, catching up or healthy.
    Group {
        /// The group.
        name: String,
        #[command(flatten)]
        common: ClusterCommonArgs,
    },
    /// Diagnose why workers receive no messages from a queue.
    Queue {
        /// The queue, as NAMESPACE/QUEUE.
        name: String,
        #[command(flatten)]
        common: ClusterCommonArgs,
    },
}

/// Requests the explanation and prints it.
pub fn run(args: ExplainArgs) -> Result<(), Failure> {
    let (subject, NodeCommonArgs { output_format, node }) = match args.subject {
        ExplainCommand::Node { common } => (Subject::Node(true), common),
        ExplainCommand::Partition { name, common } => (Subject::Partition(name), common),
        ExplainCommand::Actor { path, common } => (Subject::Actor(path), common),
        ExplainCommand::Group { name, common: about } => {
            return about.output_format.print(&explained_group(&name, &about)?, as_text);
        }
        ExplainCommand::Queue { name, common: about } => {
            return about.output_format.print(&explained_queue(&name, &about)?, as_text);
        }
    };
    let explanation = block_on(async {
        let mut observer = connect(&node).await?;
        await_response(&node, observer.explain(subject)).await
    })?;
    output_format.print(&explanation, as_text)
}

fn as_text(explanation: &Explanation) -> String {
    let mut lines = Vec::new();
    add(explanation, &mut lines);
    for also in &explanation.also {
        lines.push(String::new());
        add(also, &mut lines);
    }
    lines.push(String::new());
    lines.join("\n")
}

fn add(explanation: &Explanation, lines: &mut Vec<String>) {
    let Explanation { subject, sentence, reason, .. } = explanation;
    let since = explanation.since_ms.map(|ms| format!("for {}", time_ms(Some(ms))));
    let details = match since {
        None if reason.is_empty() => String::new(),
        None => format!(" ({reason})"),
        Some(since) if reason.is_empty() => format!(" ({since})"),
        Some(since) => format!(" ({reason}, {since})"),
    };
    lines.push(one_line(&format!("{subject}: {sentence}{details}")).into_owned());
    for (label, text) in [("next", &explanation.next), ("try", &explanation.advice)] {
        if !text.is_empty() {
            lines.push(format!("{:<6}{}", format!("{label}:"), one_line(text)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_client_made_up_forges_no_line_and_moves_no_cursor() {
        let sentence = "the last: x\ntry:  rm -r /\x1b[1A".into();
        let text = as_text(&Explanation { sentence, ..Default::default() });
        assert_eq!(text.lines().count(), 1, "{text}");
        assert!(text.contains("x\\ntry:  rm -r /\\u{1b}[1A"), "{text}");
    }

    #[test]
    fn an_explanation_without_a_reason_has_no_empty_parentheses() {
        let ready = Explanation {
            subject: "queue/a/b".into(),
            sentence: "ready: 1".into(),
            ..Default::default()
        };
        assert_eq!(as_text(&ready), "queue/a/b: ready: 1\n");
    }

    #[test]
    fn an_explanation_is_a_sentence_then_what_comes_next_and_what_to_type() {
        let also = Explanation {
            subject: "node/b".into(),
            reason: "running".into(),
            sentence: "it runs".into(),
            ..Default::default()
        };
        let explanation = Explanation {
            subject: "node/a".into(),
            reason: "quarantined".into(),
            sentence: "it left service: fsync failed".into(),
            since_ms: Some(1500),
            next: "nothing".into(),
            advice: "duramen actor release node/a".into(),
            also: vec![also],
        };
        assert_eq!(
            as_text(&explanation),
            "node/a: it left service: fsync failed (quarantined, for 1.5 s)\nnext: nothing\n\
             try:  duramen actor release node/a\n\nnode/b: it runs (running)\n"
        );
    }
}
