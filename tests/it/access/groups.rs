// Consumer groups under access control: positions belong to those who may read the topic.

use super::kafka::signed_in;
use super::{Issuer, code, raw};
use crate::frontends::kafka_groups as kafka;
use duramen::testing::{PATIENCE, TestNode, block_on, until};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{
    Bearer, Client, ClientError, ClientOptions, ClusterClient, ClusterOptions, GroupEvent,
};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{DeleteGroupsRequest, DescribeGroupsRequest};
use pb::change_access_request::Change;
use pb::member_request::{JoinAs, Request};
use prost::Message;
use std::time::Duration;
use tonic::Code;

const GROUP: &str = "billing";

fn client(issuer: &Issuer, node: &TestNode, subject: &str) -> ClusterClient {
    let token = Bearer::new(&issuer.token_for(subject, Duration::from_secs(600))).unwrap();
    let client = ClientOptions { token, ..ClientOptions::default() };
    let options = ClusterOptions { client, ..ClusterOptions::default() };
    let addresses = [node.rpc_addr().to_string()];
    block_on(ClusterClient::connect(&addresses, options, None)).unwrap()
}

fn commit(client: &ClusterClient) -> Result<(), ClientError> {
    let at = pb::PartitionPosition { topic: "log".into(), partition: 0, offset: Some(0) };
    let committing =
        client.ask_group(PATIENCE, async |groups| groups.commit(GROUP, vec![at.clone()]).await);
    block_on(committing)
}

#[test]
fn positions_are_shown_set_and_deleted_only_by_clients_that_may_read_the_topic() {
    let issuer = Issuer::new();
    let node = TestNode::builder().settings(issuer.trusted()).start();
    issuer.enforce(
        node.rpc_addr(),
        "p, alice, log, consume\np, bob, other, consume\np, *, group:*, All",
    );
    let [alice, bob] = ["alice", "bob"].map(|subject| client(&issuer, &node, subject));
    assert_eq!(code(&commit(&bob)), Some(Code::PermissionDenied));
    commit(&alice).unwrap();
    let partitions = |client: &ClusterClient| {
        let describing = client.ask_group(PATIENCE, async |groups| groups.describe(GROUP).await);
        block_on(describing).unwrap().partitions.len()
    };
    assert_eq!((partitions(&alice), partitions(&bob)), (1, 0));
    let lag = |client: &ClusterClient| block_on(client.groups()).unwrap().groups[0].lag;
    assert_eq!((lag(&alice), lag(&bob)), (Some(0), None));
    let hidden = block_on(bob.groups()).unwrap().groups.remove(0);
    assert_eq!((hidden.unread, hidden.oldest_unread_ms), (None, None));
    assert!(hidden.findings[0].advice.contains("`duramen consume TOPIC`"), "{hidden:?}");
    let delete = |client: &ClusterClient| {
        block_on(client.ask_group(PATIENCE, async |groups| groups.delete(GROUP).await))
    };
    assert_eq!(code(&delete(&bob)), Some(Code::PermissionDenied));
    delete(&alice).unwrap();
}

#[test]
fn only_an_administrator_changes_the_replicas_of_the_topic_of_groups() {
    let issuer = Issuer::new();
    let node = TestNode::builder().settings(issuer.trusted()).start();
    issuer.enforce(node.rpc_addr(), "p, alice, *, *\np, bob, *, alter");
    commit(&client(&issuer, &node, "alice")).unwrap();
    let raise = |subject: &str| {
        let token = Bearer::new(&issuer.token_for(subject, Duration::from_secs(600))).unwrap();
        let options = ClientOptions { token, ..ClientOptions::default() };
        let client = block_on(Client::connect(&node.rpc_addr().to_string(), options)).unwrap();
        let name = "__consumer_offsets".into();
        let request = pb::AlterTopicRequest { name, replication_factor: 5, ..Default::default() };
        block_on(client.admin().alter_topic(request))
    };
    assert_eq!(code(&raise("bob")), Some(Code::PermissionDenied));
    assert_eq!(raise("alice").unwrap().replication_factor, 5);
}

#[test]
fn a_member_whose_right_is_taken_has_to_leave() {
    let issuer = Issuer::new();
    let node = TestNode::builder().settings(issuer.trusted()).start();
    issuer.enforce(node.rpc_addr(), "p, alice, log, consume\np, *, group:*, Read");
    let join = |subject| {
        let client = client(&issuer, &node, subject);
        client.member(GROUP, vec!["log".into()], "test", PATIENCE)
    };
    let refused = block_on(join("bob").next());
    assert_eq!(code(&refused), Some(Code::PermissionDenied));
    let mut member = join("alice");
    let assigned = block_on(member.next()).unwrap();
    assert!(matches!(&assigned, GroupEvent::Assigned(at) if at.len() == 1), "{assigned:?}");
    issuer.change(node.rpc_addr(), Change::Load("p, root, *, *\np, *, group:*, Read".into()));
    let ended = block_on(async {
        loop {
            match member.next().await {
                Ok(GroupEvent::Revoked) => member.release().await,
                ended => return ended,
            }
        }
    });
    assert_eq!(code(&ended), Some(Code::PermissionDenied), "{ended:?}");
}

/// Subjects, and whether they may consume both `log` and `other`.
const SUBJECTS: [(&str, bool); 5] =
    [("nobody", false), ("alice", false), ("bob", false), ("denied", false), ("both", true)];

/// A node with the topics `log` and `other`, and the rules of [`SUBJECTS`]. Every group is granted to all.
fn start(issuer: &Issuer) -> TestNode {
    let node = TestNode::builder().settings(issuer.trusted()).start();
    issuer.enforce(
        node.rpc_addr(),
        "p, alice, log, consume\np, bob, other, consume\np, role:reader, *, consume\n\
         g, both, role:reader\ng, denied, role:reader\np, denied, lo*, consume, deny\n\
         p, writer, *, produce\np, void, x-*, consume\np, void, x*, consume, deny\n\
         p, *, group:*, All",
    );
    let other = pb::CreateTopicRequest { name: "other".into(), ..Default::default() };
    block_on(issuer.admin(node.rpc_addr()).create_topic(other)).unwrap();
    node
}

/// Joins by gRPC to read `other`, and returns the first event.
fn join(
    issuer: &Issuer,
    node: &TestNode,
    subject: &str,
    (group, id): (&str, &str),
) -> Option<Code> {
    let group = group.into();
    let id = id.into();
    let topics = vec!["other".into()];
    let request = Some(Request::Member(JoinAs { group, id, topics, ..JoinAs::default() }));
    let first = tokio_stream::once(pb::MemberRequest { request }.encode_to_vec().into());
    let requests = tokio_stream::StreamExt::chain(first, tokio_stream::pending());
    let token = [("authorization", format!("Bearer {}", issuer.token(subject)))];
    let first = block_on(async {
        let channel = raw::channel(node.rpc_addr()).await;
        raw::stream(channel, "/duramen.v1.Groups/Join", &token, requests).await?.message().await
    });
    first.err().map(|status| status.code())
}

fn is_permitted_by_grpc(code: Option<Code>) -> bool {
    assert!(matches!(code, None | Some(Code::PermissionDenied)), "{code:?}");
    code.is_none()
}

fn is_permitted_by_kafka(code: i16) -> bool {
    let denials =
        [ResponseError::GroupAuthorizationFailed, ResponseError::TopicAuthorizationFailed];
    assert!(code == 0 || denials.iter().any(|denial| denial.code() == code), "{code}");
    code == 0
}

#[test]
fn the_kafka_port_and_grpc_let_the_same_clients_change_a_group() {
    let issuer = Issuer::new();
    let node = start(&issuer);
    let mut root = signed_in(&issuer, &node, "root");
    let mut groups_made = 0;
    let mut group = || {
        groups_made += 1;
        let name = format!("g{groups_made}");
        until("it has a position", || kafka::commit(&mut root, &name, None, ("log", 0)) == 0);
        name
    };
    for (subject, may) in SUBJECTS {
        let mut client = signed_in(&issuer, &node, subject);
        let delete = DeleteGroupsRequest::default().with_groups_names(vec![kafka::group(&group())]);
        let by_kafka = [
            block_on(client.ask(3, &kafka::join(&group(), "other"))).error_code,
            kafka::commit(&mut client, &group(), None, ("other", 0)),
            block_on(client.ask(2, &delete)).results[0].error_code,
        ];
        let mut groups = issuer.client(node.rpc_addr(), subject).groups();
        let at = pb::PartitionPosition { topic: "other".into(), partition: 0, offset: Some(0) };
        let by_grpc = [
            join(&issuer, &node, subject, (&group(), "")),
            code(&block_on(groups.commit(&group(), vec![at]))),
            code(&block_on(groups.delete(&group()))),
        ];
        let reads_other = may || ["bob", "denied"].contains(&subject);
        let expected = [reads_other, reads_other, may || subject == "alice"];
        assert_eq!(by_kafka.map(is_permitted_by_kafka), expected, "{subject}");
        assert_eq!(by_grpc.map(is_permitted_by_grpc), expected, "{subject}");
    }
}

#[test]
fn a_consumer_is_told_whether_its_topic_or_its_group_is_denied() {
    use crate::frontends::kafka_consumers::{beat, joining};
    let issuer = Issuer::new();
    let node = start(&issuer);
    let mut alice = signed_in(&issuer, &node, "alice");
    kafka::member(&mut alice, "classic", "log");
    assert_eq!(beat(&mut alice, &joining("new", "a", "log")).error_code, 0);
    let topic = ResponseError::TopicAuthorizationFailed;
    let group = ResponseError::GroupAuthorizationFailed;
    for (subject, reads, code) in
        [("nobody", "log", topic), ("bob", "log", topic), ("bob", "other", group)]
    {
        let mut client = signed_in(&issuer, &node, subject);
        let classic = block_on(client.ask(3, &kafka::join("classic", reads))).error_code;
        let new = beat(&mut client, &joining("new", "b", reads)).error_code;
        assert_eq!([classic, new], [code.code(); 2], "{subject} reads {reads}");
    }
}

#[test]
fn both_show_the_same_of_a_member_and_its_id_does_not_help_to_remove_it() {
    let issuer = Issuer::new();
    let node = start(&issuer);
    let member = kafka::member(&mut signed_in(&issuer, &node, "alice"), GROUP, "log");
    assert_eq!(
        join(&issuer, &node, "bob", (GROUP, &member.member_id)),
        Some(Code::PermissionDenied)
    );
    let joined = block_on(signed_in(&issuer, &node, "bob").ask(3, &kafka::join(GROUP, "other")));
    assert!(!is_permitted_by_kafka(joined.error_code));
    for (subject, may) in SUBJECTS {
        let by_grpc = block_on(issuer.client(node.rpc_addr(), subject).groups().describe(GROUP));
        let by_grpc = by_grpc.unwrap();
        let describe = DescribeGroupsRequest::default().with_groups(vec![kafka::group(GROUP)]);
        let by_kafka = block_on(signed_in(&issuer, &node, subject).ask(5, &describe));
        assert_eq!((by_grpc.members.len(), by_kafka.groups[0].members.len()), (1, 1));
        let shown = &by_kafka.groups[0].members[0];
        let names_log = |bytes: &[u8]| bytes.windows(3).any(|part| part == b"log");
        let shown =
            [&shown.member_metadata, &shown.member_assignment].map(|bytes| names_log(bytes));
        let sees = may || subject == "alice";
        assert_eq!((shown, by_grpc.partitions.len() == 1), ([sees; 2], sees), "{subject}");
    }
}

#[test]
fn a_group_without_topics_is_open_to_subjects_that_may_consume_any() {
    let issuer = Issuer::new();
    let node = start(&issuer);
    let mut root = signed_in(&issuer, &node, "root");
    for (subject, may) in
        [("nobody", false), ("writer", false), ("void", false), ("bob", true), ("denied", true)]
    {
        until("it has a coordinator", || kafka::position(&mut root, subject, "log").is_ok());
        let worker = kafka::join(subject, "log").with_protocol_type("connect".into());
        let code = block_on(signed_in(&issuer, &node, subject).ask(3, &worker)).error_code;
        assert_eq!(is_permitted_by_kafka(code), may, "{subject}");
    }
}
