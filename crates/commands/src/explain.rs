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
use std::collections::BTreeMap;

/// The maximum number of further subjects that are named below a diagnosis that they share.
const OTHER_SUBJECTS_MAX: usize = 5;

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
    for (diagnosis, other_subjects) in distinct_diagnoses(explanation) {
        add(diagnosis, &mut lines);
        if !other_subjects.is_empty() {
            lines.push(format!("also: {}", one_line(&list_subjects(&other_subjects))));
        }
        lines.push(String::new());
    }
    lines.join("\n")
}

/// Returns the first occurrence of each diagnosis, with the other subjects that have the same one. A single cause, such
/// as a full disk, can affect every partition of a node.
fn distinct_diagnoses(explanation: &Explanation) -> Vec<(&Explanation, Vec<&str>)> {
    let mut distinct: Vec<(&Explanation, Vec<&str>)> = Vec::new();
    let mut indexes = BTreeMap::new();
    for diagnosis in std::iter::once(explanation).chain(&explanation.also) {
        let Explanation { subject, reason, sentence, next, advice, .. } = diagnosis;
        let index = *indexes.entry([reason, sentence, next, advice]).or_insert(distinct.len());
        if index == distinct.len() {
            distinct.push((diagnosis, Vec::new()));
        }
        let (first, other_subjects) = &mut distinct[index];
        if first.subject != *subject {
            other_subjects.push(subject.as_str());
        }
    }
    distinct
}

fn list_subjects(subjects: &[&str]) -> String {
    let (named, omitted) = subjects.split_at(subjects.len().min(OTHER_SUBJECTS_MAX));
    let names = named.join(", ");
    match omitted.len() {
        0 => names,
        count => format!("{names} and {count} more (--json lists all)"),
    }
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
    fn a_diagnosis_that_several_subjects_share_is_printed_once() {
        let diagnosis = |partition: u32, sentence: &str| Explanation {
            subject: format!("t/{partition}"),
            sentence: sentence.into(),
            ..Default::default()
        };
        let mut explanation = diagnosis(0, "full");
        explanation.also = vec![diagnosis(0, "slow"), diagnosis(0, "full"), diagnosis(1, "full")];
        assert_eq!(as_text(&explanation), "t/0: full\nalso: t/1\n\nt/0: slow\n");

        explanation.also = (1..=7).map(|partition| diagnosis(partition, "full")).collect();
        assert_eq!(
            as_text(&explanation),
            "t/0: full\nalso: t/1, t/2, t/3, t/4, t/5 and 2 more (--json lists all)\n"
        );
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
