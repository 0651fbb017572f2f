// A request that reads many items takes a few round trips between the nodes, not one for each item.

use super::super::frontends::kafka::Client;
use super::super::frontends::kafka_groups::{group, position, topic};
use bytes::Bytes;
use duramen::testing::{Cluster, block_on};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_sim::{LatencyAndFaultConfig, elapsed, set_timing, simulate};
use kafka_protocol::messages::describe_producers_request::TopicRequest;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use kafka_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use kafka_protocol::messages::{
    ConsumerGroupDescribeRequest, DescribeGroupsRequest, DescribeProducersRequest,
    FindCoordinatorRequest, ListOffsetsRequest, OffsetFetchRequest, OffsetForLeaderEpochRequest,
    ShareGroupDescribeRequest,
};
use kafka_protocol::protocol::Request;
use std::time::Duration;

const ITEMS: usize = 1_000;
const PARTITIONS: u32 = 30;
const ROUND_TRIP: Duration = Duration::from_millis(30);
const GROUP_ID_NOT_FOUND: i16 = 69;

/// Sends a request, and checks its duration in simulated time and the error codes of its items.
fn assert_quick<Q: Request>(
    client: &mut Client,
    version: i16,
    request: &Q,
    expected: i16,
    codes: impl Fn(Q::Response) -> Vec<i16>,
) {
    let began_at = elapsed();
    let response = block_on(client.ask(version, request));
    let (name, time) = (std::any::type_name::<Q>(), elapsed() - began_at);
    assert_eq!(codes(response), [expected; ITEMS], "{name}");
    assert!(time <= 10 * ROUND_TRIP, "{name} took {time:?}");
}

fn distant_nodes() {
    set_timing(LatencyAndFaultConfig { latency_max: ROUND_TRIP / 2, ..Default::default() });
}

fn start() -> Cluster {
    let cluster =
        Cluster::start_with(3, |settings| settings.cluster.tick = Duration::from_millis(200));
    cluster.until_healthy();
    cluster
}

#[test]
fn the_partitions_of_a_request_are_confirmed_together() {
    simulate(|| {
        let cluster = start();
        cluster.create_topic("events", PARTITIONS, 3);
        cluster.until_settled();
        let leader = cluster.leader_of("events", 0);
        let led = (0..PARTITIONS).filter(|number| cluster.leader_of("events", *number) == leader);
        let led: Vec<_> = led.map(u32::cast_signed).collect();
        let numbers = || led.iter().copied().cycle().take(ITEMS);
        let client = &mut block_on(Client::connect(cluster.node(leader).kafka_addr()));
        distant_nodes();

        let end = |it| ListOffsetsPartition::default().with_partition_index(it).with_timestamp(-1);
        let ends = ListOffsetsTopic::default().with_partitions(numbers().map(end).collect());
        let request =
            ListOffsetsRequest::default().with_topics(vec![ends.with_name(topic("events"))]);
        assert_quick(client, 5, &request, 0, |response| {
            response.topics[0].partitions.iter().map(|it| it.error_code).collect()
        });

        let epochs = numbers().map(|it| OffsetForLeaderPartition::default().with_partition(it));
        let epochs = OffsetForLeaderTopic::default().with_partitions(epochs.collect());
        let request = OffsetForLeaderEpochRequest::default()
            .with_topics(vec![epochs.with_topic(topic("events"))]);
        assert_quick(client, 3, &request, 0, |response| {
            response.topics[0].partitions.iter().map(|it| it.error_code).collect()
        });

        let producers = TopicRequest::default().with_partition_indexes(numbers().collect());
        let request = DescribeProducersRequest::default()
            .with_topics(vec![producers.with_name(topic("events"))]);
        assert_quick(client, 0, &request, 0, |response| {
            response.topics[0].partitions.iter().map(|it| it.error_code).collect()
        });
    });
}

#[test]
fn the_groups_of_a_request_are_read_together() {
    simulate(|| {
        let cluster = start();
        let client = &mut block_on(Client::connect(cluster.node(1).kafka_addr()));
        let keys = (0..5 * ITEMS).map(|number| format!("group-{number}").into());
        let find = FindCoordinatorRequest::default().with_coordinator_keys(keys.collect());
        cluster.until("all groups have coordinators", |_| {
            block_on(client.ask(4, &find)).coordinators.iter().all(|it| it.error_code == 0)
        });
        cluster.until_settled();
        let found = block_on(client.ask(4, &find)).coordinators;
        let first = &found[0];
        let own = found.iter().filter(|it| it.node_id == first.node_id).take(ITEMS);
        let ids: Vec<_> = own.map(|it| group(&it.key)).collect();
        let address = format!("{}:{}", &*first.host, first.port).parse().unwrap();
        let client = &mut block_on(Client::connect(address));
        for id in ids.iter().take(100) {
            cluster.until("its coordinator has loaded", |_| position(client, id, "log").is_ok());
        }
        distant_nodes();

        let request = DescribeGroupsRequest::default().with_groups(ids.clone());
        assert_quick(client, 5, &request, 0, |response| {
            response.groups.iter().map(|it| it.error_code).collect()
        });

        let all_offsets = OffsetFetchRequestGroup::default().with_topics(None);
        let groups = ids.iter().map(|id| all_offsets.clone().with_group_id(id.clone()));
        let request = OffsetFetchRequest::default().with_groups(groups.collect());
        assert_quick(client, 8, &request.with_require_stable(true), 0, |response| {
            response.groups.iter().map(|it| it.error_code).collect()
        });

        let request = ConsumerGroupDescribeRequest::default().with_group_ids(ids.clone());
        assert_quick(client, 0, &request, GROUP_ID_NOT_FOUND, |response| {
            response.groups.iter().map(|it| it.error_code).collect()
        });

        let request = ShareGroupDescribeRequest::default().with_group_ids(ids);
        assert_quick(client, 1, &request, GROUP_ID_NOT_FOUND, |response| {
            response.groups.iter().map(|it| it.error_code).collect()
        });
    });
}

fn assert_quick_read_of_keys(replicas: u32) {
    let cluster = start();
    let client = cluster.client(1);
    crate::keys::create(&client, (4 * PARTITIONS, replicas), crate::keys::TABLE).unwrap();
    cluster.until_healthy();
    cluster.until_settled();
    let keys: Vec<Bytes> = (0..ITEMS).map(|number| format!("key-{number}").into()).collect();
    for key in keys.iter().step_by(100) {
        let record =
            pb::Record { key: Some(key.clone()), value: Some(key.clone()), ..Default::default() };
        let put =
            pb::PutKeyRequest { topic: "t".into(), record: Some(record), ..Default::default() };
        cluster.until("it is stored", |_| block_on(client.keys().put_key(put.clone())).is_ok());
    }
    let request = pb::GetKeysRequest { topic: "t".into(), keys, ..Default::default() };
    let read = || block_on(client.keys().get_keys(request.clone()));
    cluster.until("all indexes are ready", |_| read().is_ok());
    distant_nodes();

    let began_at = elapsed();
    let states = read().unwrap().keys;
    let time = elapsed() - began_at;
    assert!(time <= 10 * ROUND_TRIP, "GetKeys took {time:?}");
    let values: Vec<_> = states.into_iter().map(|state| state.record?.value).collect();
    let stored = |(place, key): (usize, &Bytes)| (place % 100 == 0).then(|| key.clone());
    assert_eq!(values, request.keys.iter().enumerate().map(stored).collect::<Vec<_>>());
}

#[test]
fn the_keys_of_a_table_are_read_together_at_a_follower() {
    simulate(|| assert_quick_read_of_keys(3));
}

#[test]
fn the_keys_of_a_table_are_read_together_at_a_node_without_their_replicas() {
    simulate(|| assert_quick_read_of_keys(1));
}
