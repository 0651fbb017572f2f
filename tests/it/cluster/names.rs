// In a cluster whose names and numbers differ, texts for people name the node that is meant.

use crate::harness::binary::{http, run};
use duramen::testing::{Cluster, until_ok};
use serde_json::{Value, json};

/// Node 2 is called n3, and node 3 is called n2.
fn crossed() -> Cluster {
    Cluster::start_with(3, |settings| {
        settings.node.name = settings.node.name.take().map(|name| match &*name {
            "n2" => "n3".into(),
            "n3" => "n2".into(),
            _ => name,
        });
    })
}

/// All that a command prints when it asks the first node.
fn printed(cluster: &Cluster, line: &str) -> String {
    let line = format!("{line} --addr {}", cluster.node(1).rpc_addr());
    let output = run(&line.split(' ').collect::<Vec<_>>(), b"");
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

/// Repeats a command until it prints `wanted`, where one blank stands for any number of them.
fn until_printed(cluster: &Cluster, line: &str, wanted: &str) {
    until_ok(&format!("`{line}` prints `{wanted}`"), || {
        let text = printed(cluster, line);
        let words = text.split(' ').filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ");
        if words.contains(wanted) { Ok(()) } else { Err(text) }
    });
}

#[test]
fn commands_and_metrics_give_the_name_with_or_in_place_of_the_number() {
    let cluster = crossed();
    for (line, wanted) in [
        ("topic transfer log/0 --to n3 --table", "n3 (node 2) is now the leader of log/0"),
        ("topic describe log --table", "REPLICAS\n0 n3 "),
        ("describe log", "\n0 serving n3 "),
        ("node list --table", "\nn3 2 active"),
        ("cluster status --table", "as n1 (node 1) sees it"),
        ("partition check log --node n3 --table", "\nlog/0 n3 "),
        ("node replace n3 --yes", "n3 (node 2) is still running: `duramen node leave n3`"),
        ("node remove n9 --yes", "there are: n1 (node 1), n3 (node 2), n2 (node 3)"),
        ("ps --table", "node n1 (duramen "),
    ] {
        until_printed(&cluster, line, wanted);
    }
    let topic: Value = serde_json::from_str(&printed(&cluster, "topic describe log")).unwrap();
    assert_eq!(topic["partitions"][0]["leader"], 2, "{topic}");
    assert_eq!(topic["node_names"], json!({"1": "n1", "2": "n3", "3": "n2"}));
    let (_, metrics) = http(&cluster.node(1).http_addr().to_string(), "GET", "/metrics", "");
    let info = r#"duramen_node_info{node="n2",name="n3"} 1"#;
    assert!(metrics.lines().any(|line| line == info), "{metrics}");
}

#[test]
fn a_dead_node_is_reported_by_its_name() {
    let mut cluster = crossed();
    let second = cluster.node(2).rpc_addr();
    let third = cluster.node(3).rpc_addr();
    cluster.crash(2);
    until_printed(&cluster, "cluster health --table", &format!("n3 (node 2, {second})"));
    until_printed(&cluster, "partition check log --table", "log/0 on n3 (node 2) was not checked");
    until_printed(&cluster, "partition repair log/0 --node n3", "`duramen node replace n3`");
    until_printed(
        &cluster,
        "node remove n2 --yes",
        "without n2 (node 3) these Raft groups are left",
    );
    cluster.crash(3);
    until_printed(&cluster, "explain partition log/0 --table", &format!("n2 (node 3, {third})"));
}
