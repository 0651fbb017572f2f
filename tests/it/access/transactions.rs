// Transactions under access control: an id needs an ACL, and permissions hold inside a transaction.

use super::Issuer;
use super::kafka::signed_in;
use crate::frontends::kafka::Client;
use crate::frontends::kafka_groups::topic;
use crate::frontends::kafka_transactions::Producer;
use duramen::testing::{TestNode, block_on, until_ok};
use kafka_protocol::error::ResponseError as Code;
use kafka_protocol::messages::*;

const DENIED: Code = Code::TransactionalIdAuthorizationFailed;

/// Waits for the coordinator, on a node that is alone.
fn started(client: &mut Client, name: &'static str) -> Producer {
    let find = FindCoordinatorRequest::default().with_key(name.into()).with_key_type(1);
    until_ok("the id has a producer", || {
        block_on(client.ask(3, &find));
        Producer::init(client, name, 600_000)
    })
}

fn listed(client: &mut Client) -> usize {
    let answer = block_on(client.ask(1, &ListTransactionsRequest::default()));
    assert_eq!(answer.error_code, 0);
    answer.transaction_states.len()
}

/// `WriteTxnMarkers` for partition 0 of `log`.
fn write_marker(client: &mut Client, producer: Producer) -> i16 {
    let of = write_txn_markers_request::WritableTxnMarkerTopic::default().with_name(topic("log"));
    let marker = write_txn_markers_request::WritableTxnMarker::default()
        .with_producer_id(producer.id.into())
        .with_producer_epoch(producer.epoch)
        .with_topics(vec![of.with_partition_indexes(vec![0])]);
    let request = WriteTxnMarkersRequest::default().with_markers(vec![marker]);
    block_on(client.ask(1, &request)).markers[0].topics[0].partitions[0].error_code
}

/// Tries a request as a client without rules; `None` if it is not about transactions.
pub fn without_rules(client: &mut Client, key: ApiKey) -> Option<()> {
    let producer = Producer { name: "a", id: 1, epoch: 0, is_new: true };
    match key {
        ApiKey::AddPartitionsToTxn => assert_eq!(producer.add(client, "log"), Err(DENIED)),
        ApiKey::AddOffsetsToTxn => assert_eq!(producer.add_group(client), Err(DENIED)),
        ApiKey::TxnOffsetCommit => assert_eq!(producer.set_position(client, 1), Err(DENIED)),
        ApiKey::EndTxn => {
            assert_eq!(Producer::init(client, "a", 1_000).unwrap_err(), DENIED);
            assert_eq!(producer.end(client, true).unwrap_err(), DENIED);
        }
        ApiKey::ListTransactions => assert_eq!(listed(client), 0),
        ApiKey::DescribeTransactions => {
            let ids = vec![TransactionalId("a".into())];
            let request = DescribeTransactionsRequest::default().with_transactional_ids(ids);
            assert_ne!(block_on(client.ask(0, &request)).transaction_states[0].error_code, 0);
        }
        ApiKey::WriteTxnMarkers => {
            assert_eq!(write_marker(client, producer), Code::ClusterAuthorizationFailed.code());
        }
        _ => return None,
    }
    Some(())
}

#[test]
fn a_client_can_neither_fence_nor_use_nor_see_the_id_of_another() {
    let issuer = Issuer::new();
    let node = TestNode::builder().settings(issuer.trusted()).start();
    issuer.enforce(
        node.rpc_addr(),
        "p, *, log, produce\np, alice, transaction:a, Write\np, bob, transaction:b, Write",
    );
    let [alice, bob, root] =
        &mut ["alice", "bob", "root"].map(|who| signed_in(&issuer, &node, who));
    let producer = started(alice, "a");
    producer.send(alice, "log", 0, "x").unwrap();
    assert_eq!(Producer::init(bob, "a", 600_000).unwrap_err(), DENIED);
    assert_eq!(Producer::init(bob, "without-an-acl", 600_000).unwrap_err(), DENIED);
    assert_eq!(producer.send(bob, "log", 1, "x"), Err(DENIED));
    let under_own_id = Producer { name: started(bob, "b").name, ..producer };
    assert_eq!(under_own_id.send(bob, "log", 1, "x"), Err(Code::InvalidProducerIdMapping));
    assert_eq!(producer.end(bob, false).unwrap_err(), DENIED);
    assert_eq!(producer.add(alice, "other"), Err(Code::TopicAuthorizationFailed));
    assert_eq!(producer.add_group(alice), Err(Code::GroupAuthorizationFailed));
    assert_eq!(producer.set_position(alice, 1), Err(Code::TopicAuthorizationFailed));
    assert_eq!((listed(bob), listed(root)), (1, 2));
    assert_eq!(write_marker(bob, producer), Code::ClusterAuthorizationFailed.code());
    assert_eq!(write_marker(root, producer), 0);
    assert_eq!(producer.end(alice, true).unwrap_err(), Code::ProducerFenced);
}

#[test]
fn a_deny_hides_an_id_and_a_group_from_a_client_that_may_describe_everything() {
    let issuer = Issuer::new();
    let node = TestNode::builder().settings(issuer.trusted()).start();
    issuer
        .enforce(node.rpc_addr(), "p, carol, *, describe\np, carol, transaction:b, Describe, deny");
    let root = &mut signed_in(&issuer, &node, "root");
    started(root, "a").add_group(root).unwrap();
    started(root, "b");
    let mut carol = issuer.client(node.rpc_addr(), "carol").transactions();
    let listed = block_on(carol.list_transactions(Default::default())).unwrap().transactions;
    let seen: Vec<_> = listed.iter().map(|it| (it.id.as_str(), it.groups.join(","))).collect();
    assert_eq!(seen, [("a", "(hidden)".into())]);
}
