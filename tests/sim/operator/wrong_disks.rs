//! Starts a node from a disk that is not its own current one. It must stop, or at least stop voting, as soon as a member
//! has reached it. Clients cannot reach it, because it may acknowledge records until then.

use crate::agreement;
use crate::cluster::Cluster;
use crate::faults::network::set_cut;
use crate::faults::until;
use crate::node::{Port, Process};
use crate::plan::pick;
use crate::{knobs, story};
use duramen_model::Chance;
use duramen_sim::{Machine, unobserved};
use std::path::{Path, PathBuf};
use std::time::Duration;

pub const STOPPED: &str = "nodes on a wrong disk stopped";
/// The machine on which clones run.
const CLONE: usize = agreement::FIRST_STANDALONE_MACHINE + 4;
/// A fault that was aimed at the machine earlier may spoil an attempt, and others may keep the members busy.
const ATTEMPTS_MAX: usize = 8;
const ATTEMPT_MAX: Duration = Duration::from_secs(8);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WrongDisk {
    /// The node starts without join addresses, as the first node of a cluster does.
    Empty,
    /// The disk is left from a cluster of one node.
    Foreign,
    RolledBack,
    /// An old copy of the disk starts on another machine.
    Cloned,
}

type Files = Vec<(PathBuf, Vec<u8>)>;

/// Destroys a member's disk, and starts the node from a wrong one. The caller must replace the node afterwards.
pub async fn start_in_place_of(cluster: &Cluster, node: usize, chance: &mut Chance) {
    let mut kinds = vec![WrongDisk::Empty, WrongDisk::Foreign];
    // A copy is exposed only once the node has renewed its token, which normally takes a minute.
    if knobs::is_shrunk("node.token-seconds") {
        kinds.extend([WrongDisk::RolledBack; 2]);
        kinds.extend(
            (!cluster.shape.is_secure).then_some([WrongDisk::Cloned; 2]).into_iter().flatten(),
        );
    }
    let kind = pick(chance, &kinds);
    let copy = match kind {
        WrongDisk::Empty | WrongDisk::Foreign => Files::new(),
        WrongDisk::RolledBack | WrongDisk::Cloned => outdated_copy(cluster, node).await,
    };
    cluster.until_whole().await;
    cluster.retire(node);
    let machine = if kind == WrongDisk::Cloned { CLONE } else { node };
    agreement::ignore(machine);
    set_cut((Machine::TEST.number(), machine), true);
    story::say(format!("n{node} starts from a wrong disk: {kind:?}"));
    Machine::new(machine).wipe();
    let mut has_stopped = false;
    for _ in 0..ATTEMPTS_MAX {
        has_stopped = attempt(cluster, (node, machine), kind, &copy).await;
        Machine::new(machine).wipe();
        if has_stopped {
            break;
        }
    }
    if !has_stopped {
        story::broken("a node on a wrong disk stops", format!("n{node}, {kind:?}"));
    }
    story::count(STOPPED, 1);
}

/// Returns whether the node has stopped for the right reason.
async fn attempt(
    cluster: &Cluster,
    (node, machine): (usize, usize),
    kind: WrongDisk,
    copy: &Files,
) -> bool {
    let data = Machine::new(machine).directory().join("data");
    let has = |name: &str| unobserved(|| real_data_of(machine).join(name).exists());
    let start = |joins: bool, is_hidden: bool| -> Process {
        cluster.start_stranger(machine, |settings| {
            settings.node.name = Some(format!("n{node}"));
            if !joins {
                settings.gossip.join.clear();
            }
            if is_hidden {
                settings.rpc.addr.set_port(Port::Rpc as u16 + 100);
                settings.gossip.addr.set_port(Port::Gossip as u16 + 100);
            }
        })
    };
    if kind == WrongDisk::Foreign {
        start(false, true);
        until(ATTEMPT_MAX, || has("CLUSTER")).await;
        Machine::new(machine).kill();
    }
    let is_written = copy.iter().all(|(path, bytes)| {
        let path = data.join(path);
        std::fs::create_dir_all(path.parent().unwrap())
            .and_then(|()| std::fs::write(path, bytes))
            .is_ok()
    });
    if !is_written {
        return false;
    }
    let process = start(kind != WrongDisk::Empty, false);
    until(ATTEMPT_MAX, || match kind {
        WrongDisk::Empty | WrongDisk::Foreign => {
            process.state().exit_reason.as_ref().is_some_and(|it| it.contains("another cluster"))
        }
        WrongDisk::RolledBack | WrongDisk::Cloned => has("ROLLED_BACK"),
    })
    .await
}

/// Copies a running node's files, and returns them once the cluster has a newer token of that node.
async fn outdated_copy(cluster: &Cluster, node: usize) -> Files {
    cluster.until_whole().await;
    let data = real_data_of(node);
    let mut copy = Files::new();
    unobserved(|| read_below(&data, &data, &mut copy));
    let token = || unobserved(|| std::fs::read(data.join("cluster-token")).ok());
    // A renewal's proposal can fail, but the next renewal begins only after the controller has responded again.
    for _ in 0..3 {
        let old = token();
        let is_renewed = async || (token() != old).then_some(()).ok_or("not yet".into());
        cluster.retry("the node renews its token", is_renewed).await;
    }
    copy
}

fn read_below(root: &Path, directory: &Path, files: &mut Files) {
    for path in std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            read_below(root, &path, files);
        } else if !path.ends_with("BALLAST") {
            files.push((path.strip_prefix(root).unwrap().into(), std::fs::read(&path).unwrap()));
        }
    }
    files.sort();
}

/// Returns the path of a data directory outside the simulation, where no fault affects a read.
fn real_data_of(machine: usize) -> PathBuf {
    Path::new(Machine::new(machine).directory().file_name().unwrap()).join("data")
}
