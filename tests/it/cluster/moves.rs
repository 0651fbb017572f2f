// An operator's moves and maintenance, on running nodes.

use super::*;
use duramen::testing::PATIENCE;
use duramen_metadata::cluster::Command;
use duramen_model::{GroupId, NodeId};
use duramen_sim::simulate;

fn until_move(cluster: &Cluster, what: &str, holds: impl Fn(Option<&pb::PartitionMove>) -> bool) {
    let mut client = cluster.admin(2).placement();
    cluster.until(what, |_| {
        std::thread::sleep(std::time::Duration::from_millis(200));
        let listed = block_on(client.list_moves(pb::ListMovesRequest {}));
        listed.is_ok_and(|listed| holds(listed.moves.iter().find(|it| it.topic == "hot")))
    });
}

pub(super) fn limit_copies(cluster: &Cluster, bytes_per_second: u64) {
    let request =
        pb::SetQuotaRequest { copy_bytes_per_second: Some(bytes_per_second), ..Default::default() };
    cluster.until("the limit is stored", |_| {
        block_on(cluster.admin(2).set_quota(request.clone())).is_ok()
    });
}

fn move_to(cluster: &Cluster, node: &str) -> pb::PartitionMove {
    let request = pb::MovePartitionRequest {
        topic: "hot".into(),
        partition: 0,
        to: vec![node.into()],
        force: true,
    };
    block_on(cluster.admin(2).placement().move_partition(request)).unwrap()
}

fn until_pinned(cluster: &Cluster, node: &str) {
    until_move(cluster, "the move ends", |it| {
        it.is_some_and(|it| it.state == "pinned" && it.nodes == [node])
    });
}

fn fill_on_n2(cluster: &Cluster) {
    move_to(cluster, "n2");
    until_pinned(cluster, "n2");
    for key in 0..64_u8 {
        let mut record = Record::of_value(vec![0; 64 << 10], Timestamp(0));
        record.key = Some(vec![key].into());
        block_on(cluster.node(2).partition("hot", 0).propose_records(vec![record]).unwrap())
            .unwrap();
    }
}

/// Starts a throttled move, and waits until it shows its progress.
fn move_slowly_to(cluster: &Cluster, node: &str) {
    limit_copies(cluster, 128 << 10);
    move_to(cluster, node);
    until_move(cluster, "the progress is known", |it| {
        it.is_some_and(|it| it.copied_bytes > 0 && it.remaining_ms > Some(5_000))
    });
}

#[test]
fn a_move_shows_the_progress_of_cold_files() {
    simulate(|| {
        let cluster = Cluster::start(2);
        let mut admin = cluster.admin(2);
        let values = [("cleanup".to_owned(), "compact".to_owned())].into();
        let topic = pb::CreateTopicRequest {
            name: "hot".into(),
            partitions: 1,
            replication_factor: 1,
            settings: Some(pb::TopicSettings { values }),
        };
        block_on(admin.create_led_topic(topic, PATIENCE)).unwrap();
        fill_on_n2(&cluster);
        block_on(admin.compact_topic(pb::CompactTopicRequest { name: "hot".into() })).unwrap();
        cluster.until("the topic is compacted", |_| {
            let request = pb::DescribeCompactionRequest { name: "hot".into() };
            let replicas = block_on(admin.describe_compaction(request)).unwrap().replicas;
            replicas[0].compaction.as_ref().is_some_and(|it| !it.requested)
        });
        move_slowly_to(&cluster, "n1");
    });
}

#[test]
fn a_move_shows_its_progress_can_be_cancelled_and_survives_a_crash_of_the_controller() {
    simulate(|| {
        let mut cluster = Cluster::start(3);
        cluster.create_topic("hot", 1, 1);
        fill_on_n2(&cluster);
        move_slowly_to(&cluster, "n3");
        let request = pb::PartitionRequest { topic: "hot".into(), partition: 0 };
        block_on(cluster.admin(3).placement().cancel_move(request)).unwrap();
        until_pinned(&cluster, "n2");

        move_to(&cluster, "n3");
        cluster
            .until("n1 leads the controller", |it| it.leader_now(GroupId::CONTROLLER) == Some(1));
        cluster.crash(1);
        limit_copies(&cluster, 0);
        until_pinned(&cluster, "n3");
        assert_eq!(*cluster.node(3).partition("hot", 0).watch().borrow(), Offset(64));
    });
}

#[test]
fn a_move_reports_its_zones_and_a_pinned_partition_its_repair() {
    simulate(|| {
        let cluster = Cluster::start_with(2, |settings| {
            let zone = settings.node.name.clone().unwrap();
            settings.node.labels.0.insert("rack".into(), zone);
        });
        cluster.create_topic("hot", 1, 2);
        let moved = move_to(&cluster, "n2");
        assert_eq!((moved.zones, moved.target_zones), (2, 1));

        fill_on_n2(&cluster);
        limit_copies(&cluster, 128 << 10);
        block_on(cluster.node(1).cluster().control.change(Command::Leave { node: NodeId(2) }))
            .unwrap();
        until_move(&cluster, "the repair is listed", |it| {
            it.is_some_and(|it| it.state == "repairing" && it.adding == ["n1"])
        });
    });
}

#[test]
fn a_node_leads_nothing_until_its_maintenance_ends_and_no_second_node_may_stop() {
    simulate(|| {
        let cluster = Cluster::start(3);
        cluster.create_topic("orders", 3, 3);
        cluster.until_healthy();
        let set = |node: &str, on| {
            let request = pb::SetMaintenanceRequest { node: node.into(), on, force: true };
            block_on(cluster.admin(3).placement().set_maintenance(request))
        };
        set("n1", true).unwrap();
        let mut client = cluster.admin(3).placement();
        cluster.until("n1 may be stopped", |_| {
            let request = pb::DescribeMaintenanceRequest { node: "n1".into() };
            block_on(client.describe_maintenance(request)).is_ok_and(|it| it.may_stop)
        });
        let during = cluster.node(3).cluster().status();
        assert!(during.nodes[0].maintenance);
        assert_eq!(during.nodes[0].leaders, 0);
        assert_ne!(during.controller_leader, 1);
        let refusal = set("n2", true).unwrap_err().to_string();
        assert!(refusal.contains("would lose their majority"), "{refusal}");
        assert!(refusal.contains("already in maintenance: n1"), "{refusal}");

        let request = pb::ReplaceNodeRequest { dead: "n2".into(), replacement: "n1".into() };
        let refusal = block_on(cluster.admin(3).replace_node(request)).unwrap_err().to_string();
        assert!(refusal.contains("is in maintenance"), "{refusal}");

        assert!(!set("n1", false).unwrap().on);
        cluster.until("n1 leads again", |it| it.node(3).cluster().status().nodes[0].leaders > 0);
    });
}
