// Faults raise alerts, and reactions last as long as their alert. `.ci/check alerts` does so with the default interval.

use crate::harness::binary::{http, run};
use duramen::log::disk::SimDisk;
use duramen::testing::{Cluster, LoadPlan, PATIENCE, TestNode, block_on, eventually};
use duramen_api::partition::PartitionApi;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_model::{Record, Timestamp};
use duramen_observe::alerts::kinds;
use duramen_ops::settings::Settings;
use duramen_sim::simulate;
use duramen_supervision::Fault;
use pb::observe_client::ObserveClient;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;

const ROUND: Duration = Duration::from_millis(100);
const LIGHT: LoadPlan = LoadPlan { producers: 1, consumers: 0, records: 1, value_bytes: 100 };

fn quick(settings: &mut Settings) {
    settings.alerts.interval = ROUND;
}

fn active(node: &TestNode, kind: &str, subject: &str) -> Option<pb::Alert> {
    // Each look opens a connection, and alerts change only once a round.
    std::thread::sleep(ROUND / 4);
    active_alerts(node).into_iter().find(|alert| alert.kind == kind && alert.subject == subject)
}

fn active_alerts(node: &TestNode) -> Vec<pb::Alert> {
    let mut client =
        block_on(ObserveClient::connect(format!("http://{}", node.rpc_addr()))).unwrap();
    let all = block_on(client.alerts(pb::AlertsRequest {})).unwrap().into_inner().alerts;
    all.into_iter().filter(|alert| alert.ended_ms.is_none()).collect()
}

/// Waits until an alert of this kind fires on the node. Call it under `simulate`, because some kinds take minutes.
pub fn until_alert_fires(node: &TestNode, kind: &kinds::Kind) -> pb::Alert {
    let alert = eventually(kind.after + 2 * PATIENCE, || {
        // Poll only as often as the node evaluates its alerts, to save CPU time.
        std::thread::sleep(node.settings().alerts.interval);
        active_alerts(node).into_iter().find(|alert| alert.kind == kind.name)
    });
    alert.unwrap_or_else(|| panic!("{} did not fire; active: {:?}", kind.name, active_alerts(node)))
}

/// Appends a record in each of so many rounds that the node learns what is usual.
fn teach(node: &TestNode) {
    for _ in 0..30 {
        node.until("a record is stored", |node| append(node, 1).0 < 300);
        std::thread::sleep(ROUND);
    }
}

fn append(node: &TestNode, records: usize) -> (u16, String) {
    let body = format!(r#"{{"records":[{}]}}"#, vec![r#"{"value":"x"}"#; records].join(","));
    http(&node.http_addr().to_string(), "POST", "/v1/topics/log/records", &body)
}

/// A soak: it runs for a fixed time, and needs flushes that are usually fast.
#[test]
#[ignore = "soak: run by .ci/nightly"]
fn a_node_leads_nothing_while_its_disk_is_slow() {
    let mut cluster = Cluster::start(2);
    let disk = SimDisk::new();
    let reacts =
        cluster.builder().settings(quick).settings(|all| all.alerts.hand_over_leadership = true);
    cluster.admit(reacts.sim_disk(&disk).start());
    cluster.create_topic("more", 2, 3);
    let leads = |cluster: &Cluster| {
        let groups =
            [("log", 0), ("more", 0), ("more", 1)].map(|(topic, n)| cluster.group(topic, n));
        groups.map(|group| cluster.leader_now(group)).contains(&Some(3))
    };
    cluster.until_healthy();
    cluster.until("node 3 leads its share", leads);
    teach(cluster.node(3));
    let load = cluster.load("log", LIGHT);
    disk.set_sync_hook(Some(Arc::new(|_| std::thread::sleep(ROUND))));
    let alert =
        cluster.until_some("an alert", |cluster| active(cluster.node(3), "slow_disk", "disk"));
    assert!(alert.reaction.contains("leadership"), "{alert:?}");
    cluster.until("others lead", |cluster| !leads(cluster));
    disk.set_sync_hook(None);
    load.finish();
    cluster.until("node 3 leads again", leads);
}

#[test]
fn the_leader_reports_a_follower_until_it_has_caught_up() {
    simulate(|| {
        let mut cluster = Cluster::start_with(3, quick);
        cluster.crash(3);
        cluster.until("a record is stored", |cluster| append(cluster.node(1), 1).0 < 300);
        let is_reported = |cluster: &Cluster| {
            cluster.nodes().any(|(_, node)| active(node, "lagging_follower", "node 3").is_some())
        };
        cluster.until("an alert", is_reported);
        cluster.restart(3);
        cluster.until("its end", |cluster| !is_reported(cluster));
    });
}

#[test]
fn a_crashed_node_raises_node_lost_and_later_too_few_replicas() {
    simulate(|| {
        let mut cluster = Cluster::start(3);
        cluster.until_healthy();
        // Only a partition's leader reports its unreachable replicas.
        let leader = cluster.leader_of("log", 0);
        let follower = leader % 3 + 1;
        cluster.crash(follower);

        let node_lost = until_alert_fires(cluster.node(leader), &kinds::NODE_LOST);
        assert_eq!(node_lost.subject, format!("node {follower}"));
        let current_leader = cluster.node(cluster.leader_of("log", 0));
        let too_few_replicas = until_alert_fires(current_leader, &kinds::TOO_FEW_REPLICAS);
        assert!(node_lost.since_ms < too_few_replicas.since_ms, "{too_few_replicas:?}");
    });
}

#[test]
fn a_partition_crash_raises_restarts() {
    simulate(|| {
        let node = TestNode::start();
        node.inject("node/partitions/log/0/log", Fault::Panic("injected".into()));
        assert_eq!(until_alert_fires(&node, &kinds::RESTARTS).subject, "log/0");
    });
}

#[test]
fn a_quarantined_replica_raises_out_of_service() {
    simulate(|| {
        let node = TestNode::start();
        block_on(node.tree().quarantine(&node.path("partitions/log/0"), "a test")).unwrap();
        let alert = until_alert_fires(&node, &kinds::OUT_OF_SERVICE);
        assert!(alert.sentence.contains("log/0"), "{alert:?}");
    });
}

#[test]
fn a_blocked_sync_raises_stalled() {
    simulate(|| {
        let disk = SimDisk::new();
        let node = TestNode::builder().sim_disk(&disk).start();
        let hold = disk.hold_syncs();
        let record = Record::of_value("x", Timestamp(0));
        let _pending = node.log().propose_records(vec![record]).unwrap();
        until_alert_fires(&node, &kinds::STALLED);
        hold.release();
    });
}

#[test]
fn metrics_name_a_lost_node_and_count_the_partitions_that_suffer() {
    simulate(|| {
        let mut cluster = Cluster::start(3);
        cluster.create_topic("orders", 2, 3);
        let until_shown = |cluster: &Cluster, lines: &[&str]| {
            cluster.until(&lines.join(", "), |cluster| {
                std::thread::sleep(ROUND);
                let (_, text) =
                    http(&cluster.node(1).http_addr().to_string(), "GET", "/metrics", "");
                lines.iter().all(|wanted| text.lines().any(|line| line == *wanted))
            });
        };
        until_shown(&cluster, &["duramen_cluster_under_replicated_partitions 0"]);
        cluster.crash(3);
        let degraded = [
            r#"duramen_node_reachable{node="n2",name="n2"} 1"#,
            r#"duramen_node_reachable{node="n3",name="n3"} 0"#,
            r#"duramen_topic_under_replicated_partitions{topic="orders"} 2"#,
            "duramen_cluster_leaderless_partitions 0",
        ];
        until_shown(&cluster, &degraded);
        cluster.crash(2);
        until_shown(&cluster, &[r#"duramen_topic_leaderless_partitions{topic="orders"} 2"#]);
    });
}

#[test]
fn the_command_shows_the_alerts_of_other_nodes_and_names_those_that_it_cannot_reach() {
    let mut cluster = Cluster::start_with(3, quick);
    cluster.until_healthy();
    cluster.crash(3);
    cluster.until("a record is stored", |cluster| append(cluster.node(1), 1).0 < 300);
    // Only the leader reports a follower, and the command asks the other node.
    let (json, leader) = cluster.until_some("the leader's alert is shown", |cluster| {
        std::thread::sleep(ROUND);
        let leader = cluster.leader_now(cluster.group("log", 0)).filter(|node| *node != 3)?;
        let address = cluster.node(3 - leader).rpc_addr().to_string();
        let output = run(&["alerts", "--json", "--addr", &address], b"");
        assert!(output.status.success(), "{output:?}");
        let json: Value = serde_json::from_slice(&output.stdout).unwrap();
        let is_shown = json["other_nodes"][0]["alerts"].to_string().contains("lagging_follower");
        is_shown.then_some((json, leader))
    });
    assert_eq!(json["other_nodes"][0]["id"], leader, "{json}");
    assert_eq!(json["node"]["id"], 3 - leader, "{json}");
    assert_eq!(json["unreachable"][0]["name"], "n3", "{json}");
}

#[test]
fn a_dead_letter_raises_an_alert_that_names_its_queue() {
    let node = TestNode::builder().settings(quick).start();
    let post = |path: &str, body: &str| http(&node.http_addr().to_string(), "POST", path, body);
    let job = r#""namespace":"mail","topic":"welcome""#;
    assert!(post("/ns", r#"{"name":"mail"}"#).0 < 300);
    let enqueue = format!(r#"{{{job},"payload":"x","attempts":1}}"#);
    node.until("it is stored", |_| post("/message/enqueue", &enqueue).0 < 300);
    let alert = node.until_some("an alert", |node| {
        let (_, leased) = post("/message/dequeue", &format!(r#"{{{job},"timeoutSeconds":1}}"#));
        let leased: serde_json::Value = serde_json::from_str(&leased).unwrap_or_default();
        if let Some(id) = leased["messages"][0]["id"].as_str() {
            post("/message/ack", &format!(r#"[{{"id":"{id}","ack":false}}]"#));
        }
        active(node, "dead_letters", "queue/mail/welcome")
    });
    assert_eq!(alert.advice, "duramen explain queue mail/welcome");
    let (_, metrics) = http(&node.http_addr().to_string(), "GET", "/metrics", "");
    let culprit = metrics.lines().find(|line| line.contains(r#"culprit{kind="dead_letters""#));
    assert!(culprit.is_some_and(|line| line.ends_with(r#"queue="mail/welcome"} 1"#)), "{metrics}");
}

/// A soak: it runs for a fixed time, and needs a steady thousand records a second.
#[test]
#[ignore = "soak: run by .ci/nightly"]
fn a_flood_names_its_client_and_slows_it_down_only_if_that_is_turned_on() {
    for throttles in [false, true] {
        let builder = TestNode::builder().sim_disk(&SimDisk::new()).settings(|settings| {
            settings.alerts.interval = 2 * ROUND;
            settings.alerts.throttle_floods = throttles;
        });
        let node = builder.start();
        teach(&node);
        let load = node.load(LoadPlan { producers: 2, records: 300, value_bytes: 30, ..LIGHT });
        let alert = node.until_some("the client is named", |node| {
            active(node, "flood", "log/0")
                .filter(|alert| alert.sentence.ends_with("client is 127.0.0.1"))
        });
        assert_eq!(alert.reaction.is_empty(), !throttles);
        let (_, metrics) = http(&node.http_addr().to_string(), "GET", "/metrics", "");
        assert!(metrics.contains("duramen_alerts{kind=\"flood\"} 1\n"));
        if throttles {
            node.until("it is slowed down", |node| append(node, 1).1.contains("throttle_floods"));
        } else {
            load.await_acknowledged(10_000);
            assert_eq!(load.errors(), 0);
        }
        load.finish();
        node.until("the alert ends", |node| active(node, "flood", "log/0").is_none());
        assert!((0..3).all(|_| append(&node, 1000).0 < 300));
    }
}

#[test]
fn every_kind_has_a_rule_with_its_severity_and_a_runbook_that_exists() {
    let read = |path| std::fs::read_to_string(format!("{}/{path}", env!("CARGO_MANIFEST_DIR")));
    let rules = read("deploy/prometheus/rules.yaml").unwrap();
    for kind in kinds::ALL {
        let selector = format!("kind=\"{}\"", kind.name);
        let rule = rules.split("- alert:").find(|rule| rule.contains(&selector)).expect(kind.name);
        // Stopped backups are no single node's fault.
        let metric = if **kind == kinds::BACKUPS_STOPPED { "warnings" } else { "alert_culprit" };
        for text in [
            format!("duramen_{metric}{{job!=\"\", {selector}}}"),
            format!("severity: {}", kind.severity.name()),
            format!("runbook: {}\n", kind.runbook),
        ] {
            assert!(rule.contains(&text), "{rule} lacks {text}");
        }
        let (page, anchor) = kind.runbook.split_once('#').unwrap();
        let heading = format!("## {}\n", anchor.replace('-', " "));
        let renamed = format!("<a id=\"{anchor}\"></a>\n\n## ");
        let text = read(page).unwrap().to_lowercase();
        assert!(text.contains(&heading) || text.contains(&renamed), "{page} lacks {heading}");
    }
}

#[test]
fn the_free_space_of_the_disk_is_a_metric_while_nobody_appends() {
    let node = TestNode::builder().settings(quick).start();
    let free_bytes: f64 = node.until_some("the disk is measured", |node| {
        let (_, text) = http(&node.http_addr().to_string(), "GET", "/metrics", "");
        text.lines().find_map(|line| line.strip_prefix("duramen_disk_free_bytes ")?.parse().ok())
    });
    assert!(free_bytes > 0.0);
}
