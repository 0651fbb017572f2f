use super::*;
use duramen_model::Offset;

fn begin(origin: &str) -> Command {
    Command::Restore(RestoreStep::Begin {
        name: topic("orders"),
        origin: origin.into(),
        partitions: 1,
        replication_factor: 3,
        settings: TopicSettings::default(),
        term: Term(1),
    })
}

fn kind(catalogue: &mut Catalogue, command: &Command) -> Option<RejectionKind> {
    catalogue.apply(command).err().map(|rejection| rejection.kind)
}

#[test]
fn a_topic_is_hidden_and_holds_its_name_until_a_majority_has_it() {
    let mut world = CatalogueHarness::of(3);
    world.converge();
    let catalogue = &mut world.catalogue;
    assert_eq!([begin("one"), begin("one")].map(|it| kind(catalogue, &it)), [None; 2]);
    for other in [begin("another"), create("orders", 1, 1)] {
        assert_eq!(kind(catalogue, &other), Some(RejectionKind::Exists));
    }
    assert!(
        !catalogue
            .without_hidden((&Catalogue::default(), &Catalogue::default()))
            .unwrap()
            .topics
            .contains_key(&topic("orders"))
    );
    assert_eq!(next_step(catalogue, &world.liveness), None, "an empty replica would elect itself");

    let id = catalogue.topics[&topic("orders")].id;
    let fill = |node| {
        Command::Restore(RestoreStep::Fill {
            topic: id,
            partition: 0,
            node: NodeId(node),
            start: Offset(0),
        })
    };
    let finish = Command::Restore(RestoreStep::Finish { topics: vec![id] });
    assert_eq!([fill(2), fill(3)].map(|it| kind(catalogue, &it)), [None; 2]);
    let first = catalogue.topics[&topic("orders")].partitions[0].founders.clone();
    assert_eq!(first.iter().map(|it| it.node()).collect::<Vec<_>>(), [NodeId(2)]);
    assert_eq!(kind(catalogue, &finish), Some(RejectionKind::NotNow));

    let (group, ..) =
        catalogue.partitions().find(|(_, name, ..)| name.as_str() == "orders").unwrap();
    world.voters.insert(group, first);
    world.converge();
    let catalogue = &mut world.catalogue;
    assert_eq!([&finish, &finish].map(|it| kind(catalogue, it)), [None; 2]);
    assert_eq!(catalogue.without_hidden((&Catalogue::default(), &Catalogue::default())), None);
    assert_eq!(catalogue.topics[&topic("orders")].partitions[0].replicas.len(), 3);
    assert_eq!(kind(catalogue, &begin("one")), Some(RejectionKind::Exists));
}

#[test]
fn a_partition_whose_only_node_is_removed_is_filled_again() {
    let mut world = CatalogueHarness::of(3);
    world.converge();
    let catalogue = &mut world.catalogue;
    catalogue.apply(&begin("one")).unwrap();
    let id = catalogue.topics[&topic("orders")].id;
    let fill = |node, term| {
        Command::Restore(RestoreStep::FillAtTerm {
            topic: id,
            partition: 0,
            node,
            start: Offset(0),
            term,
        })
    };
    catalogue.apply(&fill(NodeId(2), Term(1))).unwrap();
    let voters = catalogue.topics[&topic("orders")].partitions[0].founders.clone();
    let group = GroupId::partition_of(id, 0).raw();
    catalogue
        .apply(&Command::GroupIs { group, term: Term(2), voters, learners: Vec::new() })
        .unwrap();

    world.liveness.alive.remove(&NodeId(2));
    assert_eq!(lost_without(catalogue, NodeId(2), &world.liveness.alive), []);
    catalogue.apply(&Command::Remove { node: NodeId(2) }).unwrap();
    assert_eq!(catalogue.topics[&topic("orders")].partitions[0].replicas, []);
    assert_eq!(catalogue.fault(), None);

    catalogue.apply(&fill(NodeId(3), Term(1))).unwrap();
    let placement = catalogue.topics[&topic("orders")].partitions[0].clone();
    assert!(!placement.is_filled(), "a step from before the loss has no effect");
    catalogue.apply(&fill(NodeId(3), placement.term)).unwrap();
    assert!(catalogue.topics[&topic("orders")].partitions[0].is_filled());
}

#[test]
fn a_partition_whose_only_node_is_down_is_filled_again() {
    let mut world = CatalogueHarness::of(3);
    world.converge();
    let catalogue = &mut world.catalogue;
    catalogue.apply(&begin("one")).unwrap();
    let id = catalogue.topics[&topic("orders")].id;
    let fill = RestoreStep::Fill { topic: id, partition: 0, node: NodeId(2), start: Offset(0) };
    catalogue.apply(&Command::Restore(fill)).unwrap();
    let is_filled = |it: &Catalogue| it.topics[&topic("orders")].partitions[0].is_filled();
    for (down, stays) in [(3, true), (2, false)] {
        world.liveness.alive = (1..=3).filter(|node| *node != down).map(NodeId).collect();
        for step in plan(catalogue, &world.liveness, 10) {
            catalogue.apply(&step).unwrap();
        }
        assert_eq!((is_filled(catalogue), catalogue.fault()), (stays, None));
    }
}

#[test]
fn a_majority_of_the_replicas_is_enough_only_while_the_other_node_is_down() {
    let mut world = CatalogueHarness::of(3);
    world.converge();
    world.catalogue.apply(&create("orders", 1, 3)).unwrap();
    let catalogue = &world.catalogue;
    let topic = &world.catalogue.topics[&topic("orders")];
    let mut placement = topic.partitions[0].clone();
    let is_ready = |placement: &Placement, alive: &[u32]| {
        catalogue.has_all_replicas(topic, placement, &alive.iter().copied().map(NodeId).collect())
    };
    assert!(is_ready(&placement, &[1, 2]));
    placement.replicas.retain(|replica| replica.id.node() != NodeId(3));
    let alive: [&[u32]; 4] = [&[1, 2], &[1, 2, 3], &[1, 3], &[1]];
    assert_eq!(alive.map(|alive| is_ready(&placement, alive)), [true, false, false, false]);
}
