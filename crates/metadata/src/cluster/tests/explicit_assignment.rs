//! Tests of creating partitions with an explicit replica assignment from the client.

use super::*;

fn lists(nodes: &[&[u32]]) -> Vec<Vec<NodeId>> {
    nodes.iter().map(|list| list.iter().copied().map(NodeId).collect()).collect()
}

fn create_on(nodes: &[&[u32]]) -> Command {
    let settings = TopicSettings::default();
    Command::CreateTopicOn { name: topic("named"), nodes: lists(nodes), settings }
}

fn add_on(partitions: u32, nodes: &[&[u32]]) -> Command {
    Command::AddPartitionsOn { name: topic("named"), partitions, nodes: lists(nodes) }
}

fn placed(catalogue: &Catalogue) -> Vec<Vec<NodeId>> {
    let partitions = catalogue.topics[&topic("named")].partitions.iter();
    partitions.map(|one| one.founders.iter().map(|replica| replica.node()).collect()).collect()
}

#[test]
fn replicas_lie_on_the_named_nodes_in_their_order() {
    let mut catalogue = CatalogueHarness::of(4).catalogue;
    catalogue.apply(&create_on(&[&[4, 2], &[4, 1]])).unwrap();
    catalogue.apply(&add_on(3, &[&[3, 4]])).unwrap();
    assert_eq!(placed(&catalogue), lists(&[&[4, 2], &[4, 1], &[3, 4]]));
    assert_eq!(catalogue.topics[&topic("named")].replication_factor, 2);
    assert_eq!(catalogue.fault(), None);
}

#[test]
fn an_impossible_placement_changes_nothing() {
    let mut catalogue = CatalogueHarness::of(4).catalogue;
    catalogue.apply(&Command::Leave { node: NodeId(4) }).unwrap();
    let assert_rejected = |catalogue: &mut Catalogue, command: Command| {
        let before = catalogue.clone();
        let rejection = catalogue.apply_avoiding(&command, &[NodeId(3)]).unwrap_err();
        assert_eq!((rejection.kind, &*catalogue), (RejectionKind::Invalid, &before), "{command:?}");
    };
    let impossible: [&[&[u32]]; 7] =
        [&[], &[&[]], &[&[99]], &[&[4]], &[&[1, 1]], &[&[1], &[1, 2]], &[&[1, 3]]];
    for nodes in impossible {
        assert_rejected(&mut catalogue, create_on(nodes));
    }
    catalogue.apply_avoiding(&create_on(&[&[1, 2, 3]]), &[NodeId(3)]).unwrap();
    for command in [add_on(3, &[&[1, 2, 3]]), add_on(2, &[&[1, 2]]), add_on(1, &[])] {
        assert_rejected(&mut catalogue, command);
    }
}

#[test]
fn named_nodes_wait_for_the_end_of_an_upgrade() {
    let mut catalogue = Catalogue { protocol: 11, ..founded() };
    assert_eq!(catalogue.apply(&create_on(&[&[1]])).unwrap_err().kind, RejectionKind::NotNow);
}
