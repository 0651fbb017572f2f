// The messages of a fail-over, from three nodes and in one order: live, and afterwards from the nodes' logs.

use crate::harness::binary::{Binary, EXE, run};
use crate::harness::cluster::BinaryCluster;
use crate::harness::process::Process;
use duramen::testing::{block_on, until};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{Client, ClientOptions};
use std::fs::File;
use std::process::Command;

/// Partition 0 of the topic `log`, as a node sees it.
fn partition(node: &Binary) -> Option<pb::PartitionPlacement> {
    let status = block_on(async {
        let client = Client::connect(&node.rpc, ClientOptions::default()).await.ok()?;
        client.admin().cluster_status(pb::ClusterStatusRequest {}).await.ok()
    });
    status?.topics.first()?.partitions.first().cloned()
}

/// The leader of the topic `log`, and its term.
fn leader_at(node: &Binary) -> Option<(u32, u64)> {
    let partition = partition(node)?;
    (partition.leader > 0).then_some((partition.leader, partition.term))
}

/// The leader of the topic `log` and its term, once that is the preferred one: any other is about to hand over.
fn preferred_leader(cluster: &BinaryCluster) -> (u32, u64) {
    let first = cluster.nodes().next().unwrap();
    let mut known = None;
    until("the preferred replica leads", || {
        known = leader_at(first);
        let preferred = partition(first).map(|partition| partition.replicas[0].node);
        known.is_some_and(|(node, _)| Some(node) == preferred)
            && cluster.nodes().all(|node| leader_at(node) == known)
    });
    known.unwrap()
}

/// A message of the group of the topic `log`, as a node sends or receives it.
#[derive(Debug, Clone)]
struct Step {
    node: u32,
    how: &'static str,
    /// Such as `Vote(1/0 n2#`.
    begins: String,
    term: u64,
}

impl Step {
    fn is_in(&self, line: &str) -> bool {
        let Self { node, how, begins, term } = self;
        let is_here = line.contains(&format!("  n{node}  ")) && line.contains(&format!("  {how} "));
        let mut said = line.split(')').filter_map(|message| message.split_once(begins));
        let is_whole = |before: &str| !before.ends_with(char::is_alphabetic);
        is_here
            && said
                .any(|(before, rest)| is_whole(before) && rest.contains(&format!(" term {term},")))
    }
}

/// The first step that is missing in a text. The steps must appear in order.
fn missing(text: &str, steps: &[Step]) -> Option<Step> {
    let mut lines = text.lines();
    steps.iter().find(|step| !lines.any(|line| step.is_in(line))).cloned()
}

/// The messages between two nodes until the first has replicated an entry of its term to the second.
fn fail_over(winner: u32, voter: u32, term: u64) -> Vec<Step> {
    let there = [("PreVote", "PreVoteAnswer"), ("Vote", "VoteAnswer"), ("Append", "AppendAnswer")];
    let mut steps = Vec::new();
    for (asked, answered) in there {
        for (kind, from, to) in [(asked, winner, voter), (answered, voter, winner)] {
            // The number of the node's replica is left out: it depends on how fast each one joined.
            let begins = format!("{kind}(1/0 n{from}#");
            for (node, how) in [(from, "Carry"), (to, "Carried")] {
                steps.push(Step { node, how, begins: begins.clone(), term });
            }
        }
    }
    steps
}

#[test]
fn every_message_of_a_fail_over_is_read_in_order_from_three_nodes_and_from_their_logs() {
    let directory = tempfile::tempdir().unwrap();
    let flags = ["--log", "info,partitions/**:trace,replicators/**:trace", "--log-format", "json"];
    let mut cluster = BinaryCluster::start(directory.path(), 3, &flags);
    let addresses = cluster.addresses();
    let tapped = directory.path().join("tapped");
    let tap = Process::spawn(
        Command::new(EXE)
            .args(["tap", "**", "--table", "-m", "Carry", "-m", "Carried", "--addr"])
            .arg(addresses.join(","))
            .stdout(File::create(&tapped).unwrap()),
    );
    let read = || std::fs::read_to_string(&tapped).unwrap();
    until("all three are tapped", || {
        // The replicas of an idle partition send nothing.
        run(&["produce", "log", "wake up", "--addr", &addresses[0]], b"");
        let shown = read();
        (1..=3).all(|number| shown.contains(&format!("  n{number}  ")))
    });

    let (leader, before) = preferred_leader(&cluster);
    cluster.take(leader as usize).kill();
    let logs = [1, 2, 3].map(|number| cluster.log(number).display().to_string()).join(",");
    let survivor = cluster.nodes().next().unwrap();
    let mut election = None;
    until("the tap shows a whole election, in order", || {
        // The winner may have handed over since, which needs no pre-vote.
        let shown = read();
        let latest = leader_at(survivor).map_or(0, |(_, term)| term);
        let terms =
            |winner| (before + 1..=latest).map(move |term| (winner, 6 - winner - leader, term));
        let mut possible = (1..=3).filter(|node| *node != leader).flat_map(terms);
        election = possible.find(|&(winner, voter, term)| {
            missing(&shown, &fail_over(winner, voter, term)).is_none()
        });
        election.is_some()
    });
    let (winner, voter, term) = election.unwrap();
    let steps = fail_over(winner, voter, term);
    tap.kill();

    // Messages that were not sent count as missing, and so do messages in another order.
    let mut reversed = steps.clone();
    reversed.reverse();
    let election: String =
        read().lines().filter(|line| line.contains("Vote")).map(|l| format!("{l}\n")).collect();
    assert!(missing(&election, &reversed).is_some(), "{election}");

    let from_logs = || {
        let output = run(
            &["tap", "**", "--table", "-m", "Carry", "-m", "Carried", "--from-log", &logs],
            b"",
        );
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    };
    until("the logs tell the same", || missing(&from_logs(), &steps).is_none());
    let drawn = run(&["tap", "**", "--sequence", "--from-log", &logs], b"");
    let drawn = String::from_utf8(drawn.stdout).unwrap();
    assert!(drawn.starts_with("sequenceDiagram\n"), "{drawn}");
    assert!(
        drawn.contains(&format!("n{winner}->>n{voter}: Vote 1/0 term {term}, last ")),
        "{drawn}"
    );
}
