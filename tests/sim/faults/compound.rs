//! Sequences of faults that independent faults would hardly ever form by chance.

use super::network::links_of;
use super::{Fault, Impairment};
use crate::cluster::Cluster;
use crate::plan::{pick, up_to};
use crate::story;
use duramen::testing::Chance;
use duramen_sim::{Machine, PowerCutDataLoss};
use std::time::Duration;
use tokio::time::sleep;

/// The time in which a client that is woken begins its request.
const WAKE_TIME: Duration = Duration::from_millis(1);
/// The time in which a request reaches the followers' files.
const WRITE_TIME: Duration = Duration::from_millis(60);
/// The time in which a restarted follower acknowledges the entries that it has recovered.
const RECOVERY_TIME: Duration = Duration::from_millis(900);
/// The time in which a majority usually elects new leaders.
const FAILOVER_TIME: Duration = Duration::from_millis(1500);
/// The time in which a leader begins to upload a segment that was closed.
const UPLOAD_DELAY: Duration = Duration::from_millis(600);
const STORE_DELAYS_MS: [u64; 3] = [100, 400, 2000];
const ISOLATIONS: usize = 3;

impl Fault {
    /// Kills all nodes but `spared` between a write and its sync, so that they recover entries that are only in the
    /// page cache. Then all nodes lose power, and those that were killed must do without `spared` for a while.
    ///
    /// The clients are silent meanwhile, because any further append would sync the recovered entries too.
    pub(super) async fn kill_then_cut_power(
        &self,
        cluster: &Cluster,
        spared: usize,
        chance: &mut Chance,
    ) {
        let mut victims = cluster.nodes_except(&[spared]);
        if victims.is_empty() {
            victims.push(spared);
        }
        let stall = cluster.history.begin_everywhere(Impairment::DiskSlow);
        for &node in &victims {
            Machine::new(node).set_disk_stalled(true);
        }
        if chance.coin() {
            cluster.wake.send_replace(());
            sleep(WAKE_TIME).await;
        } else {
            sleep(WRITE_TIME).await;
        }
        cluster.silence(WRITE_TIME + RECOVERY_TIME);
        sleep(WRITE_TIME).await;
        for &node in &victims {
            cluster.hold(node);
            Machine::new(node).set_disk_stalled(false);
            cluster.release(node);
        }
        drop(stall);
        sleep(RECOVERY_TIME - up_to(chance, RECOVERY_TIME / 2)).await;

        story::say("all nodes lose power");
        Machine::new(spared).cut_power(PowerCutDataLoss::Lost);
        cluster.hold(spared);
        let brief = Self { lasts: Duration::ZERO, ..self.clone() };
        brief.cut_power(cluster, &victims, chance).await;
        sleep(FAILOVER_TIME).await;
        cluster.release(spared);
    }

    /// The node's deposed leaders have to store a new term and replace entries just when its disk is full.
    pub(super) async fn rejoin_with_full_disk(
        &self,
        cluster: &Cluster,
        node: usize,
        chance: &mut Chance,
    ) {
        isolate_under_load(cluster, node, FAILOVER_TIME).await;
        let longer = Self { lasts: self.lasts + RECOVERY_TIME, ..self.clone() };
        longer.fill_disk(cluster, node, chance).await;
    }

    /// The node has to recover logs that it has just truncated or reset, and to which it has appended since.
    pub(super) async fn rejoin_then_cut_power(
        &self,
        cluster: &Cluster,
        node: usize,
        chance: &mut Chance,
    ) {
        isolate_under_load(cluster, node, FAILOVER_TIME + self.lasts).await;
        cluster.wake.send_replace(());
        sleep(up_to(chance, RECOVERY_TIME)).await;
        story::say(format!("n{node} loses power"));
        let brief = Self { lasts: Duration::ZERO, ..self.clone() };
        brief.cut_power(cluster, &[node], chance).await;
    }
}

/// The node's deposed leaders continue their requests to the store at the same time as their successors.
pub(super) async fn fail_over_with_slow_store(cluster: &Cluster, node: usize, chance: &mut Chance) {
    let _recorded = cluster.history.begin_everywhere(Impairment::StoresAway);
    let delay = Duration::from_millis(pick(chance, &STORE_DELAYS_MS));
    cluster.tier.1.set_delay(delay);
    cluster.hurry();
    sleep(UPLOAD_DELAY + delay).await;
    isolate_under_load(cluster, node, FAILOVER_TIME).await;
    cluster.tier.1.set_delay(Duration::ZERO);
}

pub(super) async fn isolate_in_turn(cluster: &Cluster, chance: &mut Chance) {
    for _ in 0..ISOLATIONS {
        let node = pick(chance, &cluster.nodes());
        let time = FAILOVER_TIME / 2 + up_to(chance, FAILOVER_TIME);
        isolate_under_load(cluster, node, time).await;
    }
}

async fn isolate_under_load(cluster: &Cluster, node: usize, time: Duration) {
    story::say(format!("n{node} is cut off for {time:?}"));
    let _cut = cluster.cuts.cut(links_of(cluster, node));
    cluster.hurry();
    sleep(time).await;
}
