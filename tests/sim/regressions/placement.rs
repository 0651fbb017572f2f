//! Regression scripts for the placement of replicas, voters and leaders, and for what `cluster health` says about it.

use super::Regression;
use crate::availability::{LastingFault, LastingFaultKind};
use crate::cluster::{Cluster, health};
use crate::drills::{Drill, losses, zones};
use crate::layout::ZONE_LABEL;
use duramen::testing::Chance;
use duramen_sim::{Machine, PowerCutDataLoss};

/// The script that needs TLS and access control.
pub const SECURE_SCRIPT: &str = "broken-link-to-the-controller";

pub static ALL: &[Regression] = &[
    Regression {
        name: "shrink-with-a-damaged-replica",
        nodes: 3,
        seeds: 1..=2,
        script: |cluster, seed| Box::pin(drill(cluster, Drill::ShrinkDamagedTopic, seed)),
    },
    Regression {
        name: "crash-after-a-shrink-to-one-voter",
        nodes: 3,
        seeds: 1..=4,
        script: |cluster, seed| Box::pin(drill(cluster, Drill::CrashAfterShrink, seed)),
    },
    Regression {
        name: "broken-link-to-the-controller",
        nodes: 3,
        seeds: 1..=1,
        script: |cluster, seed| Box::pin(lasting(cluster, LastingFaultKind::ControllerLink, seed)),
    },
    Regression {
        name: "reads-hang-on-one-node",
        nodes: 3,
        seeds: 1..=1,
        script: |cluster, seed| Box::pin(lasting(cluster, LastingFaultKind::HangingReads, seed)),
    },
    Regression {
        name: "fourth-node-in-three-zones",
        nodes: 0,
        seeds: 1..=1,
        script: |cluster, _| Box::pin(fourth_node_in_three_zones(cluster)),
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

async fn lasting(cluster: &Cluster, kind: LastingFaultKind, seed: u32) {
    LastingFault::of_kind(kind, seed.into()).run(cluster, Box::pin(async {})).await;
}

/// The zone with two nodes must not get half of the controller's voters.
async fn fourth_node_in_three_zones(cluster: &Cluster) {
    for zone in ["a", "b", "c", "a"] {
        cluster.add(|settings| {
            settings.node.labels.0.insert(ZONE_LABEL.into(), zone.into());
        });
        cluster.until_whole().await;
    }
    zones::expect_spread(cluster).await;
    let report = losses::health_at_rest(cluster).await;
    assert_eq!(report["survives_zone_loss"], true, "{report}");
    losses::expect_to_survive(cluster, &[1, 4]).await;
}

/// The swarm rarely has this tolerance, because its workloads' topics have three replicas.
async fn health_allows_the_loss_of_two_nodes(cluster: &Cluster) {
    for _ in 0..5 {
        cluster.add(|settings| settings.cluster.replication_factor = 5);
    }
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
