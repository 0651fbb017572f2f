// Entries on a topic whose segments are smaller than a batch may be.

use duramen::testing::{Cluster, block_on};
use duramen_api::partition::{PartitionApi, ProduceError};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_model::{Record, Timestamp};
use duramen_ops::settings::ByteSize;
use duramen_sim::simulate;

#[test]
fn requests_that_fit_are_stored_together_with_one_that_does_not() {
    simulate(|| {
        let cluster = Cluster::start(1);
        let values = [("segment_bytes_max".to_owned(), ByteSize(256 << 10).to_string())].into();
        let request = pb::CreateTopicRequest {
            name: "small".into(),
            partitions: 1,
            replication_factor: 1,
            settings: Some(pb::TopicSettings { values }),
        };
        block_on(cluster.admin(1).create_topic(request)).unwrap();
        let partition = cluster.until_some("it leads", |cluster| {
            cluster.node(1).partitions().get("small", 0).filter(|replica| replica.leads().is_some())
        });
        let records = |count, bytes| vec![Record::of_value(vec![0; bytes], Timestamp(1)); count];
        // The estimate for many tiny records is above a segment, and their batch below.
        let mut requests = vec![records(1, 100_000); 12];
        requests.extend([records(1, 300_000), records(10_000, 1), records(1, 262_000)]);
        let pending: Vec<_> = requests
            .into_iter()
            .map(|records| partition.propose_records(records).unwrap())
            .collect();
        for (number, pending) in pending.into_iter().enumerate() {
            match block_on(pending) {
                Err(ProduceError::TooLarge { message, .. }) if number == 12 => {
                    assert!(message.contains("segment_bytes_max"), "{message}");
                }
                other => assert!(other.is_ok() && number != 12, "request {number}: {other:?}"),
            }
        }
    });
}
