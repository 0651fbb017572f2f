//! Regression scripts for the placement of replicas, voters and leaders, and for what `cluster health` says about it.

use super::{Regression, TOPIC, batch};
use crate::availability::{LastingFault, LastingFaultKind, OUTAGE_MAX};
use crate::cluster::{Cluster, connect, health, leader_in, machine_of, replica_nodes, status};
use crate::drills::{Drill, losses, zones};
use crate::faults::decay::flip_bit;
use crate::layout::ZONE_LABEL;
use crate::node::Excuse;
use crate::operator::{moves, nodes};
use crate::replica_state;
use crate::rights::{STALE_AFTER, application_options};
use crate::scenario::within;
use duramen::testing::Chance;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{Admin, Target};
use duramen_sim::{Machine, PowerCutDataLoss};
use std::time::Duration;
use tokio::time::sleep;

/// The scripts that need TLS and access control.
pub const SECURE_SCRIPTS: [&str; 2] =
    ["broken-link-to-the-controller", "clock-beyond-the-certificates"];

pub static ALL: &[Regression] = &[
    Regression {
        name: "shrink-with-a-damaged-replica",
        nodes: 3,
        seeds: 1..=3,
        script: |cluster, seed| Box::pin(drill(cluster, Drill::ShrinkDamagedTopic, seed)),
    },
    Regression {
        name: "crash-after-a-shrink-to-one-voter",
        nodes: 3,
        seeds: 1..=6,
        script: |cluster, seed| Box::pin(drill(cluster, Drill::CrashAfterShrink, seed)),
    },
    Regression {
        name: "broken-link-to-the-controller",
        nodes: 0,
        seeds: 1..=1,
        script: |cluster, _| Box::pin(broken_link_to_the_controller(cluster)),
    },
    Regression {
        name: "clock-beyond-the-certificates",
        nodes: 0,
        seeds: 1..=1,
        script: |cluster, _| Box::pin(clock_beyond_the_certificates(cluster)),
    },
    Regression {
        name: "start-with-a-damaged-controller",
        nodes: 3,
        seeds: 1..=1,
        script: |cluster, _| Box::pin(start_with_a_damaged_controller(cluster)),
    },
    Regression {
        name: "reads-hang-on-one-node",
        nodes: 3,
        seeds: 1..=1,
        script: |cluster, seed| Box::pin(reads_hang(cluster, seed)),
    },
    Regression {
        name: "fourth-node-in-three-zones",
        nodes: 0,
        seeds: 1..=1,
        script: |cluster, _| Box::pin(fourth_node_in_three_zones(cluster)),
    },
    Regression {
        name: "moves-within-a-zone",
        nodes: 0,
        seeds: 1..=1,
        script: |cluster, _| Box::pin(moves_within_a_zone(cluster)),
    },
    Regression {
        name: "health-allows-the-loss-of-two-nodes",
        nodes: 0,
        seeds: 1..=1,
        script: |cluster, _| Box::pin(health_allows_the_loss_of_two_nodes(cluster)),
    },
    Regression {
        name: "health-just-after-a-power-cut",
        nodes: 3,
        seeds: 1..=1,
        script: |cluster, _| Box::pin(health_just_after_a_power_cut(cluster)),
    },
];

async fn drill(cluster: &Cluster, drill: Drill, seed: u32) {
    drill.run(cluster, &mut Chance::new(seed.into())).await;
}

async fn reads_hang(cluster: &Cluster, seed: u32) {
    let fault = LastingFault::of_kind(LastingFaultKind::HangingReads, seed.into());
    fault.run(cluster, Box::pin(async {})).await;
}

/// Starts four nodes in three zones. The nodes 1 and 4 share a zone.
async fn start_four_nodes(cluster: &Cluster) {
    for zone in ["a", "b", "c", "a"] {
        cluster.add(|settings| {
            settings.node.labels.0.insert(ZONE_LABEL.into(), zone.into());
        });
        cluster.until_whole().await;
    }
}

/// A node that cannot confirm its access policy rejects clients, so it must not keep its partitions from them.
async fn broken_link_to_the_controller(cluster: &Cluster) {
    const PARTITIONS: u32 = 4;
    start_four_nodes(cluster).await;
    cluster.create_topic(TOPIC, PARTITIONS, &[]).await;
    cluster.admit_application().await;
    let before = cluster.until_whole().await;
    assert_eq!(machine_of(&before, before.controller_leader), 1, "the controller's leader");
    let is_on_n4 = |it: &u32| replica_nodes(&before, TOPIC, *it as usize).unwrap().contains(&4);
    let partition = (0..PARTITIONS).find(is_on_n4).unwrap();
    let request = pb::TransferLeaderRequest { topic: TOPIC.into(), partition, to: "n4".into() };
    let transfer = async |mut admin: Admin| admin.transfer_leader(request.clone()).await;
    cluster.administer("n4 leads a partition", transfer).await;

    let _cut = cluster.cuts.cut(vec![(1, 4), (4, 1)]);
    let produce = async || {
        let status = status(2).await?;
        for partition in 0..PARTITIONS {
            let leader = leader_in(&status, TOPIC, partition)?;
            let mut client = connect(leader, application_options()).await?;
            let target = Target { topic: TOPIC.into(), partition };
            let stored = client.produce_once(&target, batch(10)).await;
            stored.map_err(|error| format!("n{leader}: {error}"))?;
        }
        Ok(())
    };
    let served = async {
        sleep(STALE_AFTER * 2).await;
        cluster.retry("all leaders accept a record", produce).await;
    };
    within(OUTAGE_MAX, "one broken link stops no partition", served).await;
}

/// A node that fails all new handshakes must not lead, although its open connections to the other nodes keep working.
async fn clock_beyond_the_certificates(cluster: &Cluster) {
    const TWENTY_YEARS_MS: i64 = 20 * 365 * 86_400_000;
    start_four_nodes(cluster).await;
    cluster.create_topic(TOPIC, 1, &[]).await;
    moves::start(cluster, TOPIC, 0, &[1, 2, 3]).await;
    moves::expect_pinned(cluster, TOPIC, 0, &[&[1, 2, 3]]).await;
    let before = cluster.until_whole().await;
    assert_eq!(machine_of(&before, before.controller_leader), 1, "the controller's leader");

    Machine::new(1).set_clock_offset(TWENTY_YEARS_MS);
    let attempt = async || {
        let status = status(2).await?;
        let has_moved = ![0, before.controller_leader].contains(&status.controller_leader)
            && leader_in(&status, TOPIC, 0)? != 1;
        if has_moved { Ok(()) } else { Err("n1 has no successor".to_owned()) }
    };
    let handed_over = cluster.retry("other nodes lead", attempt);
    within(OUTAGE_MAX, "a node without a valid certificate does not lead", handed_over).await;
    Machine::new(1).set_clock_offset(0);
}

/// A node without a catalogue serves no client, so it must not lead, even where it is the preferred leader.
async fn start_with_a_damaged_controller(cluster: &Cluster) {
    const DAMAGE_POSITION: u64 = 20;
    cluster.create_topic(TOPIC, 1, &[]).await;
    moves::start(cluster, TOPIC, 0, &[3, 1, 2]).await;
    let until_led_by = async |nodes: &[usize]| {
        let attempt = async || {
            let leader = leader_in(&status(1).await?, TOPIC, 0)?;
            if nodes.contains(&leader) { Ok(()) } else { Err(format!("n{leader} leads")) }
        };
        cluster.retry("the right node leads", attempt).await;
    };
    let restart_with_flipped_bit = async || {
        cluster.hold(3);
        let file = Machine::new(3).directory().join("data/controller/vote");
        Machine::new(3).spawn(move || flip_bit(&file, DAMAGE_POSITION).unwrap());
        sleep(Duration::from_secs(1)).await;
        cluster.release(3);
    };
    until_led_by(&[3]).await;
    let _excused = cluster.excuse(3, Excuse::Outage);
    replica_state::expect_damage();
    restart_with_flipped_bit().await;
    // A healthy node would have its leadership back after this time.
    sleep(OUTAGE_MAX).await;
    within(OUTAGE_MAX, "a node without a catalogue does not lead", until_led_by(&[1, 2])).await;

    // Undoing the damage is safe, because the replica has not run since.
    restart_with_flipped_bit().await;
    until_led_by(&[3]).await;
}

/// The zone with two nodes must not get half of the controller's voters.
async fn fourth_node_in_three_zones(cluster: &Cluster) {
    start_four_nodes(cluster).await;
    zones::expect_spread(cluster).await;
    let report = losses::health_at_rest(cluster).await;
    assert_eq!(report["survives_zone_loss"], true, "{report}");
    losses::expect_to_survive(cluster, &[1, 4]).await;
}

/// The nodes 1 and 4 must never vote together while one replaces the other, in a partition or in the controller.
async fn moves_within_a_zone(cluster: &Cluster) {
    start_four_nodes(cluster).await;
    cluster.create_topic(TOPIC, 1, &[]).await;
    let with_all_nodes = cluster.until_whole().await;
    // The second move replaces the leader, and the third a follower.
    for target in [[1, 2, 3], [2, 3, 4], [2, 3, 1]] {
        moves::start(cluster, TOPIC, 0, &target).await;
        moves::expect_pinned(cluster, TOPIC, 0, &[&target]).await;
    }
    nodes::decommission(cluster, 1).await;
    zones::assert_always_spread(&with_all_nodes);
}

/// The swarm rarely has this tolerance, because its workloads' topics have three replicas.
async fn health_allows_the_loss_of_two_nodes(cluster: &Cluster) {
    for _ in 0..5 {
        cluster.add(|settings| settings.cluster.replication_factor = 5);
    }
    let request =
        pb::AlterTopicRequest { name: "log".into(), replication_factor: 5, ..Default::default() };
    let alter = async |mut admin: Admin| admin.alter_topic(request.clone()).await;
    cluster.administer("the replication factor is raised", alter).await;
    let report = losses::health_at_rest(cluster).await;
    assert_eq!(report["failure_tolerance"], 2, "{report}");
    losses::expect_to_survive(cluster, &[1, 2]).await;
}

/// The other nodes have not noticed the loss yet, so only the missing response reveals it.
async fn health_just_after_a_power_cut(cluster: &Cluster) {
    Machine::new(3).cut_power(PowerCutDataLoss::Lost);
    cluster.hold(3);
    let report = health(1).await.unwrap();
    assert_eq!(report["healthy"], false, "{report}");
    assert_eq!(report["failure_tolerance"], 0, "{report}");
    assert!(report["troubles"].to_string().contains("returned no status"), "{report}");
    cluster.release(3);
}
