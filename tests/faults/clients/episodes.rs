//! The faults. An episode begins and ends with all nodes started and no link cut, and with the writers running.

use super::scene::{Scene, Waited};
use duramen::testing::Chance;
use std::time::Duration;

/// Longer than the three election timeouts after which an idle group stops its heartbeats. If a slow machine needs
/// more, the episode is one of a busy cluster, and still valid.
const IDLE: Duration = Duration::from_millis(2_500);
/// In a full run, faults last up to so much longer than the clients need, which exceeds the nodes' own timeouts.
const LONGER_MS_MAX: u64 = 15_000;

/// What an episode is called, and what it does to a node.
pub type Episode = (&'static str, fn(&mut Scene, usize, &mut Chance) -> Waited);

pub const RESTARTS: &[Episode] =
    &[("all killed between requests", kill_all_idle), ("all killed under load", kill_all)];

pub const PROCESSES: &[Episode] = &[
    ("paused until replaced", pause_until_replaced),
    ("all killed between requests", kill_all_idle),
    ("killed under load", kill),
    ("the two others killed", kill_others),
    ("killed while idle", kill_idle),
    ("paused under load", pause),
    ("all killed under load", kill_all),
];

pub const CUTS: &[Episode] = &[
    ("cut off while idle", cut_idle),
    ("cut off and paused until replaced", cut_paused),
    ("cut off under load", |scene, node, chance| cut(scene, node, chance, &[SENDS, RECEIVES])),
    ("cannot send, under load", |scene, node, chance| cut(scene, node, chance, &[SENDS])),
    ("cannot receive, under load", |scene, node, chance| cut(scene, node, chance, &[RECEIVES])),
];

/// A direction of the links between a node and another, as sender and receiver.
type Direction = fn(usize, usize) -> (usize, usize);
const SENDS: Direction = |node, other| (node, other);
const RECEIVES: Direction = |node, other| (other, node);

fn others(scene: &Scene, node: usize) -> Vec<usize> {
    (0..scene.nodes()).filter(|other| *other != node).collect()
}

/// Clients still reach the node.
fn cut_links(scene: &Scene, node: usize, directions: &[Direction]) {
    for other in others(scene, node) {
        for (from, to) in directions.iter().map(|direction| direction(node, other)) {
            scene.stage.cluster.cut(from, to);
        }
    }
}

fn prolong(scene: &Scene, chance: &mut Chance) {
    if !scene.stage.is_gate {
        scene.stage.wait(Duration::from_millis(chance.below(LONGER_MS_MAX)));
    }
}

/// Leaves only the consumers running. The auditors' last round leaves the job with the unique key in its queue.
fn stop_writing(scene: &mut Scene) -> Waited {
    scene.stop_writers();
    scene.start_auditors();
    scene.until_answered()?;
    scene.stop_auditors();
    Ok(())
}

/// The other nodes take over and store more, while the node gets no write that would show it that it was replaced.
fn move_on_without(scene: &mut Scene, node: usize) -> Waited {
    scene.start_writers(Some(node));
    scene.until_served()?;
    scene.stop_writers();
    Ok(())
}

/// The node is asked everything. Then the majority answers, which shows what the node confirmed without effect.
fn audit(scene: &Scene, node: usize) -> Waited {
    scene.until_asked(node)?;
    scene.until_answered()
}

fn recover(scene: &mut Scene) -> Waited {
    scene.start_writers(None);
    scene.until_served()?;
    scene.until_answered()
}

fn start_nodes(scene: &mut Scene, nodes: &[usize]) {
    for node in nodes {
        scene.stage.cluster.start_node(*node);
    }
}

fn kill_nodes(scene: &mut Scene, nodes: &[usize]) {
    for node in nodes {
        scene.stage.cluster.kill(*node);
    }
}

/// Lets all clients work, and returns with their requests under way.
fn load(scene: &mut Scene) -> Waited {
    scene.start_auditors();
    scene.until_served()?;
    scene.wake();
    Ok(())
}

fn kill(scene: &mut Scene, node: usize, chance: &mut Chance) -> Waited {
    load(scene)?;
    scene.stage.cluster.kill(node);
    scene.until_served()?;
    prolong(scene, chance);
    scene.start_auditors();
    scene.stage.cluster.start_node(node);
    scene.until_asked(node)?;
    recover(scene)
}

fn kill_idle(scene: &mut Scene, node: usize, _: &mut Chance) -> Waited {
    stop_writing(scene)?;
    scene.stage.wait(IDLE);
    scene.stage.cluster.kill(node);
    move_on_without(scene, node)?;
    scene.start_auditors();
    scene.stage.cluster.start_node(node);
    audit(scene, node)?;
    recover(scene)
}

fn kill_others(scene: &mut Scene, node: usize, chance: &mut Chance) -> Waited {
    load(scene)?;
    let others = others(scene, node);
    kill_nodes(scene, &others);
    scene.start_auditors();
    scene.until_asked(node)?;
    prolong(scene, chance);
    start_nodes(scene, &others);
    recover(scene)
}

fn kill_all(scene: &mut Scene, _: usize, _: &mut Chance) -> Waited {
    load(scene)?;
    let all: Vec<usize> = (0..scene.nodes()).collect();
    kill_nodes(scene, &all);
    start_nodes(scene, &all);
    recover(scene)
}

/// The auditors have jobs to acknowledge when the nodes start, and no writer covers up what the nodes have lost.
/// One node starts first: in a cluster, it cannot learn what is current.
fn kill_all_idle(scene: &mut Scene, node: usize, _: &mut Chance) -> Waited {
    scene.stop_auditors();
    // With new jobs: a request of the last auditors may have finished the old ones.
    scene.start_writers(None);
    scene.until_served()?;
    scene.stop_writers();
    let all: Vec<usize> = (0..scene.nodes()).collect();
    kill_nodes(scene, &all);
    scene.start_auditors();
    scene.stage.cluster.start_node(node);
    scene.until_asked(node)?;
    let others = others(scene, node);
    start_nodes(scene, &others);
    scene.until_answered()?;
    recover(scene)
}

fn pause(scene: &mut Scene, node: usize, chance: &mut Chance) -> Waited {
    load(scene)?;
    scene.stage.cluster.pause(node);
    scene.until_served()?;
    prolong(scene, chance);
    scene.stage.cluster.resume(node);
    recover(scene)
}

/// The questions reach the node as it resumes, together with the news that it was replaced.
fn pause_until_replaced(scene: &mut Scene, node: usize, _: &mut Chance) -> Waited {
    stop_writing(scene)?;
    scene.stage.cluster.pause(node);
    resume_replaced(scene, node)?;
    recover(scene)
}

fn resume_replaced(scene: &mut Scene, node: usize) -> Waited {
    move_on_without(scene, node)?;
    scene.start_auditors();
    scene.stage.cluster.resume(node);
    audit(scene, node)
}

/// The node believes that it leads until its own timeouts are over, and nobody can tell it otherwise.
fn cut_paused(scene: &mut Scene, node: usize, _: &mut Chance) -> Waited {
    stop_writing(scene)?;
    scene.stage.cluster.pause(node);
    cut_links(scene, node, &[SENDS, RECEIVES]);
    resume_replaced(scene, node)?;
    scene.stage.cluster.heal();
    recover(scene)
}

/// The node sends no heartbeats whose answers it could miss, and its consumers must leave it all the same.
fn cut_idle(scene: &mut Scene, node: usize, chance: &mut Chance) -> Waited {
    stop_writing(scene)?;
    scene.stage.wait(IDLE);
    cut_links(scene, node, &[SENDS, RECEIVES]);
    let moved = move_on_without(scene, node);
    prolong(scene, chance);
    // Also if consumers are stranded: the answers show why.
    scene.stop_writers();
    scene.start_auditors();
    audit(scene, node)?;
    moved?;
    // Some of these writers begin at the node that is cut off.
    recover(scene)?;
    scene.stage.cluster.heal();
    recover(scene)
}

fn cut(scene: &mut Scene, node: usize, chance: &mut Chance, directions: &[Direction]) -> Waited {
    load(scene)?;
    cut_links(scene, node, directions);
    scene.until_served()?;
    prolong(scene, chance);
    scene.until_answered()?;
    scene.stage.cluster.heal();
    recover(scene)
}
