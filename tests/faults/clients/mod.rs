//! Rungs K1 to K3: clients of the Kafka port, of consumer groups and of the work queue, under faults.
//!
//! `episodes` injects the faults while the clients of `roles` record a `history`, which `checks` judges.

mod caller;
mod checks;
mod episodes;
mod history;
pub mod kafka;
mod proof;
mod queue;
mod roles;
mod scene;

pub use history::RECORDS;
pub use proof::prove;

use crate::cluster::{Cluster, Net};
use crate::rungs::Needs;
use duramen::testing::Chance;
use episodes::Episode;
use scene::{Scene, Stall, Waited};
use std::path::Path;
use std::time::Instant;

pub struct Rung {
    pub name: &'static str,
    pub about: &'static str,
    /// Episodes of a full run, and of the subset that gates each change.
    pub full: u32,
    pub gate: u32,
    pub needs: Needs,
    nodes: usize,
    /// Taken in turn.
    episodes: &'static [Episode],
}

pub const RUNGS: [Rung; 3] = [
    Rung {
        name: "K1",
        about: "Kafka, groups and the queue while a single node restarts",
        full: 50,
        gate: 3,
        needs: Needs::Nothing,
        nodes: 1,
        episodes: episodes::RESTARTS,
    },
    Rung {
        name: "K2",
        about: "Kafka, groups and the queue while nodes are killed and paused",
        full: 28,
        gate: 2,
        needs: Needs::Nothing,
        nodes: 3,
        episodes: episodes::PROCESSES,
    },
    Rung {
        name: "K3",
        about: "Kafka, groups and the queue while a node is cut off from the others",
        full: 20,
        gate: 2,
        needs: Needs::Namespaces,
        nodes: 3,
        episodes: episodes::CUTS,
    },
];

/// Runs a rung's episodes; returns one line for each check that failed.
pub fn play(rung: &Rung, directory: &Path, count: u32, seed: u64, is_gate: bool) -> Vec<String> {
    crate::rights::without_rights();
    let net = if rung.needs == Needs::Namespaces { Net::Namespaces } else { Net::Loopback };
    let begun = Instant::now();
    let mut scene = Scene::new(Cluster::new(directory, rung.nodes, net, &[]), is_gate);
    let mut wrong = Vec::new();
    if let Err(Stall(what)) = inject(rung, &mut scene, count, Chance::new(seed)) {
        wrong.push(format!("clients stand still: {what}"));
        scene.stage.cluster.restore();
    }
    match scene.end() {
        Ok(run) => {
            let (calls, answered) = (run.history.calls.len(), run.history.answered().count());
            println!("  in {:.1?}: {answered} of {calls} requests answered", begun.elapsed());
            for (check, found) in checks::check(&run).0 {
                wrong.push(format!("{check} ({} times), first: {}", found.len(), found[0]));
            }
            if !wrong.is_empty() {
                let lines = run.history.calls.iter().map(|call| format!("{call:?}\n"));
                std::fs::write(directory.join("history.txt"), lines.collect::<Vec<_>>().concat())
                    .expect("a file for the history");
            }
        }
        Err(Stall(what)) => wrong.push(format!("clients stand still after the last fault: {what}")),
    }
    wrong
}

fn inject(rung: &Rung, scene: &mut Scene, count: u32, mut chance: Chance) -> Waited {
    scene.prepare()?;
    for (number, (name, episode)) in (0..count).zip(rung.episodes.iter().cycle()) {
        let began = Instant::now();
        // Every node leads a partition and coordinates groups, but only one leads the queue.
        let is_any = number as usize >= rung.episodes.len() && chance.coin();
        let node =
            if is_any { chance.below(rung.nodes as u64) as usize } else { scene.queue_leader()? };
        let what = format!("episode {number}, n{}: {name}", node + 1);
        episode(scene, node, &mut chance).map_err(|Stall(why)| Stall(format!("{what}: {why}")))?;
        if crate::is_verbose() {
            println!("  {what}: {:.1?}, until {}", began.elapsed(), scene.now());
        }
    }
    Ok(())
}
