//! Scripts for alerts: no outage is silent, and no rolling restart pages. Faults of the swarm last seconds, and these last
//! minutes.

use crate::cluster::{ANSWER_MAX, Cluster, connect};
use crate::faults::{isolate, until};
use crate::node::{self, Excuse, Port};
use crate::regressions::{TOPIC, append, batch};
use crate::rights::client_options;
use crate::{connection, story};
use duramen::testing::Chance;
use duramen_client::Target;
use duramen_sim::{Machine, SimulatedDiskFault, elapsed};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// A partition that accepts no records for so long must page …
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// … and so long after all is healed, nothing may.
const AFTERMATH_MAX: Duration = Duration::from_secs(180);
const LOOK_INTERVAL: Duration = Duration::from_secs(2);
/// Longer than any alert needs to be raised.
const RESTART_TAKES: Duration = Duration::from_secs(45);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outage {
    Killed,
    Stopped,
    Paused,
    CutOff,
    /// It sends, and receives nothing.
    Deaf,
    FullDisk,
    FailingDisk,
    HungDisk,
}

const ALL: [Outage; 8] = [
    Outage::Killed,
    Outage::Stopped,
    Outage::Paused,
    Outage::CutOff,
    Outage::Deaf,
    Outage::FullDisk,
    Outage::FailingDisk,
    Outage::HungDisk,
];

impl Outage {
    async fn set(self, cluster: &Cluster, node: usize, is_on: bool) {
        let machine = Machine::new(node);
        match self {
            Self::Killed | Self::Stopped if !is_on => cluster.release(node),
            Self::Killed => cluster.hold(node),
            Self::Stopped => stop(cluster, node).await,
            Self::Paused if is_on => machine.pause(),
            Self::Paused => machine.resume(),
            Self::CutOff => isolate(cluster, node, is_on),
            Self::Deaf => {
                let others = cluster.nodes().into_iter().filter(|other| *other != node);
                others.for_each(|other| Machine::new(other).set_cut(machine, is_on));
            }
            Self::FullDisk => machine.set_disk_fault(is_on.then_some(SimulatedDiskFault::Full)),
            Self::FailingDisk => {
                machine.set_disk_fault(is_on.then_some(SimulatedDiskFault::Failing { one_in: 1 }));
            }
            Self::HungDisk => machine.set_disk_delay(2 * SILENCE_MAX * u32::from(is_on)),
        }
    }

    const fn leaves_it_running(self) -> bool {
        !matches!(self, Self::Killed | Self::Stopped | Self::Paused)
    }
}

async fn stop(cluster: &Cluster, node: usize) {
    let process = cluster.process(node).unwrap();
    process.state().must_stop = true;
    until(SILENCE_MAX, || process.state().has_stopped).await;
    cluster.hold(node);
}

/// The kinds that `duramen_alerts` counts at these nodes, without the warnings among them unless those are wanted.
async fn raised(nodes: &[usize], with_warnings: bool) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for &node in nodes {
        let asked = async {
            let opened = connection::open(node::address(node, Port::Http), &client_options()).await;
            connection::http(opened?, "GET /metrics", "").await
        };
        let Ok(Ok((_, text))) = timeout(ANSWER_MAX, asked).await else { continue };
        let active = text.lines().filter(|line| !line.ends_with(" 0"));
        let labels =
            active.filter_map(|line| line.strip_prefix("duramen_alerts")?.split(' ').next());
        let is_wanted =
            |kind: &&str| with_warnings || !text.contains(&format!("duramen_warnings{kind}"));
        found.extend(labels.filter(is_wanted).map(|kind| format!("n{node}{kind}")));
    }
    found
}

async fn accepts_a_record(node: usize) -> bool {
    let attempt = async {
        let mut client = connect(node, client_options()).await.ok()?;
        client.produce_once(&Target { topic: TOPIC.into(), partition: 0 }, batch(10)).await.ok()
    };
    matches!(timeout(ANSWER_MAX, attempt).await, Ok(Some(_)))
}

/// A majority of the nodes has an outage. The first seeds give all the same one, and later ones mix them. Nobody writes
/// in those with an even seed, unless only a write can find the fault.
pub async fn outage(cluster: &Cluster, seed: u32) {
    let chance = &mut Chance::new(seed.into());
    cluster.create_topic(TOPIC, 1, &[]).await;
    append(cluster, 1, 0, 10).await;
    cluster.until_whole().await;
    let nodes = cluster.nodes();
    let same = ALL.get(seed as usize - 1).copied();
    let spared = (nodes.len() > 1).then(|| crate::plan::pick(chance, &nodes));
    let choices = if spared.is_some() { &ALL[..] } else { &ALL[5..] };
    let mut draw =
        || same.filter(|same| choices.contains(same)).unwrap_or(crate::plan::pick(chance, choices));
    let hit = nodes.iter().filter(|node| Some(**node) != spared);
    let hit: Vec<(usize, Outage)> = hit.map(|node| (*node, draw())).collect();
    story::say(format!("the outage begins: {hit:?}"));
    let excused: Vec<_> =
        hit.iter().map(|(node, _)| cluster.excuse(*node, Excuse::Outage)).collect();
    for (node, outage) in &hit {
        outage.set(cluster, *node, true).await;
    }
    let running =
        hit.iter().filter(|(_, outage)| outage.leaves_it_running()).map(|(node, _)| *node);
    let running: Vec<usize> = running.chain(spared).collect();
    let is_idle =
        seed.is_multiple_of(2) && hit.iter().all(|(_, outage)| !ALL[5..].contains(outage));
    until_paged(&running, is_idle).await;
    for (node, outage) in &hit {
        outage.set(cluster, *node, false).await;
        // Only an operator ends a quarantine.
        if *outage == Outage::FailingDisk {
            cluster.hold(*node);
            cluster.release(*node);
        }
    }
    story::say("all is healed");
    let healed = elapsed();
    append(cluster, 1, 0, 10).await;
    cluster.until_whole().await;
    drop(excused);
    loop {
        let pages = raised(&nodes, false).await;
        if pages.is_empty() {
            return story::say(format!("no page is left after {:?}", elapsed() - healed));
        } else if elapsed() > healed + AFTERMATH_MAX {
            return story::broken("pages end after healing", format!("{pages:?}"));
        }
        sleep(LOOK_INTERVAL).await;
    }
}

async fn until_paged(running: &[usize], is_idle: bool) {
    let mut accepted = elapsed();
    for turn in 0.. {
        if !is_idle && accepts_a_record(running[turn % running.len()]).await {
            accepted = elapsed();
        }
        let silence = elapsed() - accepted;
        let pages = raised(running, false).await;
        if !pages.is_empty() {
            return story::say(format!("after {silence:?} without a record: {pages:?}"));
        } else if silence >= SILENCE_MAX {
            return story::broken("an outage pages", format!("none of {running:?} does"));
        }
        sleep(LOOK_INTERVAL).await;
    }
}

/// Nothing appears in `duramen_alerts`, on which users page, while a client writes.
pub async fn rolling_restart(cluster: &Cluster) {
    cluster.create_topic(TOPIC, 1, &[]).await;
    let serve_for = async |time: Duration| {
        let end = elapsed() + time;
        while elapsed() < end {
            let running: Vec<_> = cluster
                .nodes()
                .into_iter()
                .filter(|node| cluster.process(*node).is_some())
                .collect();
            append(cluster, running[0], 0, 10).await;
            let alerts = raised(&running, true).await;
            if !alerts.is_empty() {
                story::broken("a rolling restart pages nobody", format!("{alerts:?}"));
            }
            sleep(LOOK_INTERVAL).await;
        }
    };
    // First without any fault.
    serve_for(RESTART_TAKES).await;
    for node in cluster.nodes() {
        stop(cluster, node).await;
        serve_for(RESTART_TAKES).await;
        cluster.release(node);
        cluster.until_whole().await;
    }
    serve_for(RESTART_TAKES).await;
}
