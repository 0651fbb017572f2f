// Several nodes as one: what a cluster promises to clients and operators.

mod addresses;
mod balance;
mod decommission;
mod deposed;
mod failover;
pub mod five_nodes;
mod formation;
mod frame_calls;
mod gossip;
mod groups;
mod health;
mod identity;
mod idle_groups;
mod init;
mod interrupted;
mod leader_moves;
mod loading;
mod lost_vote;
mod minority;
mod moves;
mod names;
mod node_heartbeats;
mod orchestrated;
mod order;
mod placement;
mod recovery;
mod reports;
mod rollback;
mod round_trips;
mod routing;
mod settings_changes;
mod shortened;
mod sick_nodes;
mod small_segments;
mod undelete;
mod unequal_settings;
mod zones;

use duramen::testing::{Cluster, LoadPlan, block_on};
use duramen_api::partition::PartitionApi;
use duramen_client::Admin;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_model::{Offset, Record, Timestamp};

/// A load that leaves most of the machine to the nodes.
fn small() -> LoadPlan {
    LoadPlan { producers: 2, consumers: 1, ..LoadPlan::default() }
}

fn status(admin: &mut Admin) -> pb::ClusterStatus {
    block_on(admin.cluster_status(pb::ClusterStatusRequest {})).unwrap()
}

/// A running node other than this one.
fn other_than(cluster: &Cluster, number: usize) -> usize {
    cluster.nodes().map(|(other, _)| other).find(|other| *other != number).unwrap()
}

/// Appends at the leader of the topic `log`, and tries again if the leader changes.
fn append(cluster: &Cluster, value: &str) -> Offset {
    cluster.until_some("a leader takes a record", |cluster| {
        let leader = cluster.leader_now(cluster.group("log", 0))?;
        let record = Record::of_value(value.as_bytes().to_vec(), Timestamp(0));
        let pending = cluster.node(leader).log().propose_records(vec![record]).ok()?;
        block_on(pending).ok().map(|ack| ack.base_offset)
    })
}
