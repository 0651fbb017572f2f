//! Waits until a newly started node has *settled*, meaning that it has a current catalogue, leaders for its partitions,
//! and running services. Most tests assume this state.

use super::node::{TestNode, flatten_tree};
use super::wait::eventually;
use duramen_api::partition::{PartitionApi, PartitionState};
use duramen_hooks::injected::IS_OWN_TEST_BUILD;
use duramen_metadata::cluster::{Catalogue, NodeState, PROTOCOL, Placement, Topic};
use duramen_model::{FIRST_TOPIC, GroupId, NodeId, TopicName};
use duramen_supervision::State;
use std::collections::BTreeSet;
use std::time::Duration;

/// How long the harness waits for a node to settle in other projects' tests. Such a test continues after the timeout.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(15);
/// The timeout for a node to settle in duramen's own tests, which fail when it expires. It must be long enough for a
/// heavily loaded machine.
const STRICT_SETTLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Waits until the given nodes have settled, skipping whatever depends on nodes that are not running. Users' tests
/// continue after a timeout, because they may deliberately start nodes that cannot work.
///
/// # Panics
/// Panics in duramen's own tests if a node does not settle. A test that expects this must use `unsettled`.
pub(super) fn until_settled(nodes: &[&TestNode]) {
    let mut last = Ok(());
    let time_max = if IS_OWN_TEST_BUILD { STRICT_SETTLE_TIMEOUT } else { SETTLE_TIMEOUT };
    eventually(time_max, || {
        let running = nodes.iter().filter_map(|node| node.cluster().control.node()).collect();
        let mut expected = nodes.iter().filter(|node| can_settle(node, nodes, &running));
        last = expected.try_for_each(|node| check(node, &running));
        last.is_ok().then_some(())
    });
    if let Err(pending) = last {
        if IS_OWN_TEST_BUILD {
            panic!("a node has not settled in {time_max:?}: {pending}");
        }
        eprintln!("a node has not settled in {time_max:?}, and the test continues: {pending}");
    }
}

/// Returns whether the node can be expected to settle. It cannot if it was removed from the cluster, is in a minority,
/// or has a full or failed disk.
fn can_settle(node: &TestNode, nodes: &[&TestNode], running: &BTreeSet<NodeId>) -> bool {
    let me = node.cluster().control.node();
    let is_excluded = nodes.iter().any(|other| {
        let control = &other.cluster().control;
        let catalogue = control.catalogue();
        let entry = me.and_then(|me| catalogue.nodes.get(&me));
        let voters: Vec<_> = catalogue.controller.voters.iter().map(|id| id.node()).collect();
        entry.is_some_and(|entry| entry.state == NodeState::Removed)
            || control.image().has_loaded() && !voters.is_empty() && !is_majority(&voters, running)
    });
    let is_full = node.partitions().get(FIRST_TOPIC, 0).is_some_and(|log| {
        let (state, reason) = log.state();
        state == PartitionState::Serving && !reason.is_empty()
    });
    let has_no_controller = flatten_tree(&node.tree().status()).iter().any(|part| {
        part.path.as_str().starts_with("node/controller")
            && matches!(part.state, State::Quarantined { .. })
    });
    !(is_excluded || is_full || has_no_controller)
}

fn is_majority(voters: &[NodeId], running: &BTreeSet<NodeId>) -> bool {
    2 * voters.iter().filter(|voter| running.contains(voter)).count() > voters.len()
}

/// Checks whether a node has settled. The error describes what is still missing.
fn check(node: &TestNode, running: &BTreeSet<NodeId>) -> Result<(), String> {
    let control = &node.cluster().control;
    let me = control.node().ok_or("it is not a member of a cluster")?;
    let has_loaded = control.image().has_loaded();
    let catalogue = control.catalogue();
    if !has_loaded {
        return Err(format!("node {me} has not read the catalogue"));
    }
    if node.cluster().gate.waits_for().is_some()
        && !catalogue.access.is_on
        && !node.settings().access.enabled
    {
        return Err(format!("node {me} has not applied the access policy"));
    }
    if !is_recorded(node, me, &catalogue) {
        return Err(format!("the catalogue lacks the version or the address of node {me}"));
    }
    for (group, name, topic, placement) in catalogue.partitions() {
        if has_majority(placement, running) {
            check_partition(node, me, group, name, topic, placement)
                .map_err(|pending| format!("node {me}, topic {name}: {pending}"))?;
        }
    }
    Ok(())
}

fn is_recorded(node: &TestNode, me: NodeId, catalogue: &Catalogue) -> bool {
    let port = format!(":{}", node.rpc_addr().port());
    catalogue.nodes.get(&me).is_some_and(|entry| {
        entry.version == env!("CARGO_PKG_VERSION")
            && entry.protocol_max == PROTOCOL
            && (node.settings().cluster.advertise_rpc.is_some() || entry.rpc_addr.ends_with(&port))
    })
}

fn has_majority(placement: &Placement, running: &BTreeSet<NodeId>) -> bool {
    is_majority(&placement.voters().map(|voter| voter.node()).collect::<Vec<_>>(), running)
}

fn check_partition(
    node: &TestNode,
    me: NodeId,
    group: GroupId,
    name: &TopicName,
    topic: &Topic,
    placement: &Placement,
) -> Result<(), &'static str> {
    let leader = node.cluster().leader(group).node.ok_or("no leader is known");
    if placement.replicas.iter().all(|replica| replica.id.node() != me) {
        return leader.map(drop);
    }
    let number = group.partition().map_or(0, |(_, number)| number);
    let Some(replica) = node.partitions().get(name.as_str(), number) else {
        // A replica whose files are gone is listed but never started, so do not wait for it.
        let is_listed =
            node.partitions().list().iter().any(|one| one.0 == *name && one.1 == number);
        let is_gone = is_listed && node.partitions().get(name.as_str(), number).is_none();
        return if is_gone { Ok(()) } else { Err("a replica is not started") };
    };
    match replica.state().0 {
        PartitionState::Serving => {}
        PartitionState::Quarantined => return Ok(()),
        _ if replica.published().is_unopened() => return Ok(()),
        _ => return Err("a replica does not serve"),
    }
    if leader? == me && (replica.leads().is_none() || replica.readable().is_err()) {
        return Err("a leader does not know what is committed");
    }
    // A queue shard or group coordinator reads its internal partition once it has started, so look for that reader.
    if topic.internal().is_some() && replica.published().readers().count() == 0 {
        return Err("the service of a partition is not started");
    }
    Ok(())
}
