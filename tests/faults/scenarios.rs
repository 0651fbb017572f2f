//! Fault scenarios for a cluster of three nodes. Each scenario defines what one episode does to the
//! cluster under load. The checks afterwards are the same for all (checker.rs).

use crate::cluster::{RELEASED, exe, namespaces_missing, released};
use crate::stage::Stage;
use duramen::testing::Chance;
use std::time::Duration;

/// Each node holds all partitions.
pub const NODES: usize = 3;

/// What the machine must allow for a scenario.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Needs {
    Nothing,
    Namespaces,
    /// The program of a released version.
    Released,
}

impl Needs {
    /// Why this machine does not allow it; `None`: it does.
    pub fn missing(self) -> Option<String> {
        match self {
            Self::Nothing => None,
            Self::Namespaces => namespaces_missing(),
            Self::Released => released().is_none().then(|| {
                format!("{RELEASED} does not name a released program; .ci/check upgrade does")
            }),
        }
    }
}

/// A fault that is injected once per episode. Its name selects it on the command line.
pub struct Scenario {
    pub name: &'static str,
    pub about: &'static str,
    /// Episodes of a full run, and of the subset that gates each change.
    pub full: u32,
    pub gate: u32,
    pub needs: Needs,
    /// Returns the name of what it did, for the figures.
    pub episode: fn(&mut Stage, &mut Chance, u32) -> &'static str,
}

pub const SCENARIOS: [Scenario; 3] = [
    Scenario {
        name: "kill-nodes",
        about: "kill -9 of the leader, a follower, a minority, the majority, all",
        full: 200,
        gate: 5,
        needs: Needs::Nothing,
        episode: kill,
    },
    Scenario {
        name: "isolate-leader",
        about: "a leader is cut off from the other nodes",
        full: 50,
        gate: 1,
        needs: Needs::Namespaces,
        episode: isolate,
    },
    Scenario {
        name: "rolling-upgrade",
        about: "an upgrade node by node from a released version, one node going back meanwhile",
        full: 1,
        gate: 1,
        needs: Needs::Released,
        episode: upgrade,
    },
];

fn kill(stage: &mut Stage, chance: &mut Chance, number: u32) -> &'static str {
    let count = stage.cluster.nodes.len();
    let leader = stage.leader();
    let others = 1 + chance.below(count as u64 - 1) as usize;
    let follower = (leader + others) % count;
    // The leader, followed by others from `follower` on.
    let with_leader = |size: usize| {
        let rest = (0..count).map(move |at| (follower + at) % count);
        let rest = rest.filter(move |node| *node != leader);
        std::iter::once(leader).chain(rest).take(size).collect::<Vec<_>>()
    };
    let any = chance.below(count as u64) as usize;
    let (what, victims) = match number % 5 {
        0 => ("leader of a partition", vec![leader]),
        1 => ("follower", vec![follower]),
        2 => ("any minority", (0..(count - 1) / 2).map(|at| (any + at) % count).collect()),
        3 => ("majority", with_leader(count / 2 + 1)),
        _ => ("all", (0..count).collect()),
    };
    for victim in &victims {
        stage.cluster.kill(*victim);
    }
    stage.wait(Duration::from_millis(200 + chance.below(2_000)));
    for victim in &victims {
        stage.cluster.start_node(*victim);
    }
    stage.until_acknowledged("after the nodes came back");
    what
}

fn isolate(stage: &mut Stage, chance: &mut Chance, _: u32) -> &'static str {
    let leader = stage.leader();
    (0..NODES)
        .filter(|node| *node != leader)
        .for_each(|other| stage.cluster.cut_both(leader, other));
    stage.wait(Duration::from_millis(1_000 + chance.below(5_000)));
    stage.until_acknowledged("while the leader is cut off");
    stage.cluster.heal();
    stage.until_acknowledged("after the links were healed");
    "leader isolated"
}

fn upgrade(stage: &mut Stage, _: &mut Chance, _: u32) -> &'static str {
    let released = stage.cluster.exe.clone();
    let run = |stage: &mut Stage, node: usize, exe: &str| {
        exe.clone_into(&mut stage.cluster.exe);
        stage.cluster.stop(node);
        stage.cluster.start_node(node);
        stage.until_whole();
        stage.until_acknowledged("after a node was replaced");
    };
    run(stage, 0, &exe());
    run(stage, 1, &exe());
    run(stage, 0, &released);
    run(stage, 2, &exe());
    run(stage, 0, &exe());
    // All nodes run the new version, and each can still go back to the old one.
    run(stage, 1, &released);
    run(stage, 1, &exe());
    stage.admin(&["cluster", "finish-upgrade"]);
    stage.admin(&["topic", "create", "aged", "--set", "segment_age_max=1h"]);
    stage.until_whole();
    "all three, in turn"
}
