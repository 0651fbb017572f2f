//! A disk that decays, and the operator who repairs the replica as `docs/runbooks.md` says.

use super::Impairment;
use crate::cluster::Cluster;
use crate::node::Excuse;
use crate::plan::pick;
use crate::{replica_state, story};
use duramen::testing::Chance;
use duramen_client::Admin;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_sim::Machine;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub const REPAIRS: &str = "damaged replicas repaired";
/// Their replicas are read to the end by the checks, so damage that is served shows.
const TOPICS: [&str; 2] = ["records", "output"];

/// Changes a bit in a closed segment while the node is down. Returns once no replica there is damaged.
pub async fn decay_and_repair(
    cluster: &Cluster,
    node: usize,
    lasts: Duration,
    chance: &mut Chance,
) {
    let _topology = cluster.topology.lock().await;
    if !cluster.is_redundant() || !cluster.nodes().contains(&node) {
        return;
    }
    let mut segments = Vec::new();
    for topic in TOPICS {
        let directory = Machine::new(node).directory().join(format!("data/partitions/{topic}/0"));
        segments.extend(closed_segments(&directory).into_iter().map(|file| (topic, file)));
    }
    if segments.is_empty() {
        return;
    }
    let (topic, file) = pick(chance, &Vec::from_iter(&segments)).clone();
    let seed = chance.next_u64();
    story::say(format!("a bit of {} changes", file.display()));
    let _excused = cluster.excuse(node, Excuse::Damage);
    let _recorded = cluster.history.begin(node, Impairment::FileDamaged);
    replica_state::expect_damage();
    cluster.hold(node);
    // A further kill may end the thread, which then never finishes.
    Machine::new(node).spawn(move || drop(flip_bit(&file, seed)));
    tokio::time::sleep(lasts).await;
    cluster.release(node);
    cluster
        .retry("the damaged replica is repaired", async || repair(cluster, node, topic).await)
        .await;
    // Until the new replica has its vote, its group needs both others.
    cluster.until_whole().await;
}

/// Damage at the end of the last one could not be told from a write that a power cut has torn.
pub fn closed_segments(directory: &Path) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(directory).into_iter().flatten().flatten().map(|it| it.path());
    let mut segments: Vec<_> =
        paths.filter(|it| it.extension() == Some("store".as_ref())).collect();
    segments.sort();
    segments.pop();
    segments
}

pub fn flip_bit(path: &Path, seed: u64) -> std::io::Result<()> {
    let file = std::fs::File::options().read(true).write(true).open(path)?;
    let mut byte = [0];
    let at = seed % file.metadata()?.len().max(1);
    file.read_exact_at(&mut byte, at)?;
    file.write_all_at(&[byte[0] ^ 1], at)?;
    file.sync_all()
}

/// Checks the node's replica, and succeeds only if that finds no damage.
async fn repair(cluster: &Cluster, node: usize, topic: &str) -> Result<(), String> {
    let mut admin = cluster.admin().await?;
    let found = check(&mut admin, node, topic, 0).await?;
    if found.damage.is_empty() && found.check == "done" {
        return Ok(());
    }
    if !found.damage.is_empty() {
        let pb::ReplicaCheck { group, node, incarnation, .. } = found;
        let repaired = admin.repair_replica(pb::RepairReplicaRequest { group, node, incarnation });
        repaired.await.map_err(|error| error.to_string())?;
        story::count(REPAIRS, 1);
    }
    Err(format!("{found:?}"))
}

/// Has a node read the files of its replica, and returns the result.
pub async fn check(
    admin: &mut Admin,
    node: usize,
    topic: &str,
    partition: u32,
) -> Result<pb::ReplicaCheck, String> {
    let topic = topic.into();
    let node = format!("n{node}");
    let mut request = pb::CheckReplicasRequest {
        topic,
        partition: Some(partition),
        node,
        start: true,
        tiered: false,
    };
    loop {
        let checks = admin.check_replicas(request.clone()).await.map_err(|it| it.to_string())?;
        let own = checks.replicas.into_iter().find(|replica| replica.node == checks.node);
        match own {
            Some(replica) if replica.check == "running" => request.start = false,
            Some(replica) => return Ok(replica),
            // The repair has placed the new replica elsewhere.
            None => return Ok(pb::ReplicaCheck { check: "done".into(), ..Default::default() }),
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}
