//! Kafka's clients send their tokens by SASL.

use super::Issuer;
use crate::frontends::kafka::{Client, fetch, fetched};
use duramen::testing::{TestNode, block_on};
use kafka_protocol::error::ResponseError as Code;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{
    MetadataRequest, SaslAuthenticateRequest, SaslHandshakeRequest, TopicName,
};
use std::time::Duration;

async fn handshake(client: &mut Client, mechanism: &'static str) -> i16 {
    let request = SaslHandshakeRequest::default().with_mechanism(mechanism.into());
    client.ask(1, &request).await.error_code
}

/// The lifetime of the session, or the error.
async fn authenticate(client: &mut Client, message: String) -> Result<i64, i16> {
    let request = SaslAuthenticateRequest::default().with_auth_bytes(message.into());
    let answer = client.ask(2, &request).await;
    if answer.error_code == 0 { Ok(answer.session_lifetime_ms) } else { Err(answer.error_code) }
}

/// A connection of this subject.
pub fn signed_in(issuer: &Issuer, node: &TestNode, subject: &str) -> Client {
    block_on(async {
        let mut client = Client::connect(node.kafka_addr()).await;
        assert_eq!(handshake(&mut client, "PLAIN").await, 0);
        let message = format!("\0\0{}", issuer.token(subject));
        assert_eq!(authenticate(&mut client, message).await, Ok(0));
        client
    })
}

/// The error of the topic `log` in the cluster's metadata. Only clients that may consume it see it.
async fn topic_error(client: &mut Client) -> i16 {
    let topic = MetadataRequestTopic::default().with_name(Some(TopicName("log".into())));
    let request = MetadataRequest::default().with_topics(Some(vec![topic]));
    client.ask(9, &request).await.topics[0].error_code
}

#[test]
fn kafkas_clients_prove_their_name_by_a_token() {
    let issuer = Issuer::new();
    let node = TestNode::builder().settings(issuer.trusted()).start();
    issuer.enforce(node.rpc_addr(), "p, alice, log, consume");
    let address = node.kafka_addr();
    let failed = Err(Code::SaslAuthenticationFailed.code());
    block_on(async {
        let mut client = Client::connect(address).await;
        let early = authenticate(&mut client, "x".into()).await;
        assert_eq!(early, Err(Code::IllegalSaslState.code()));
        let unsupported = Code::UnsupportedSaslMechanism.code();
        assert_eq!(handshake(&mut client, "GSSAPI").await, unsupported);
        assert_eq!(handshake(&mut client, "PLAIN").await, 0);
        assert_eq!(authenticate(&mut client, "\0alice\0secret".into()).await, failed);
        let token = issuer.token("alice");
        assert_eq!(authenticate(&mut client, format!("\0alice\0{token}")).await, Ok(0));
        assert_eq!(topic_error(&mut client).await, 0);

        let mut client = Client::connect(address).await;
        assert_eq!(handshake(&mut client, "OAUTHBEARER").await, 0);
        let bearer = |token| format!("n,,\u{1}auth=Bearer {token}\u{1}\u{1}");
        let token = issuer.token_for("bob", Duration::from_secs(600));
        let lifetime = authenticate(&mut client, bearer(token)).await.unwrap();
        assert!((500_000..=700_000).contains(&lifetime), "{lifetime}");
        assert_ne!(topic_error(&mut client).await, 0, "bob has no permission");
        assert_eq!(handshake(&mut client, "OAUTHBEARER").await, 0);
        assert_eq!(authenticate(&mut client, bearer(issuer.token("alice"))).await, failed);
        assert_ne!(topic_error(&mut client).await, 0, "the connection is still bob's");
        assert_eq!(handshake(&mut client, "OAUTHBEARER").await, 0);
        let renewed = authenticate(&mut client, bearer(issuer.token("bob"))).await.unwrap();
        assert!(renewed > 3_000_000, "a client may renew its token: {renewed}");

        let mut stranger = Client::connect(address).await;
        stranger.send(9, 1, &MetadataRequest::default()).await;
        assert!(stranger.is_closed().await);
    });
}

#[test]
fn a_fetch_that_waits_when_its_token_expires_ends_without_an_error() {
    let issuer = Issuer::new();
    let builder = TestNode::builder().settings(issuer.trusted());
    let node = builder.settings(|it| it.access.token_leeway = Duration::ZERO).start();
    issuer.enforce(node.rpc_addr(), "p, alice, log, consume");
    block_on(async {
        let mut client = Client::connect(node.kafka_addr()).await;
        let sign_in = async |client: &mut Client, token: String| {
            assert_eq!(handshake(client, "OAUTHBEARER").await, 0);
            authenticate(client, format!("n,,\u{1}auth=Bearer {token}\u{1}\u{1}")).await.unwrap();
        };
        sign_in(&mut client, issuer.token_for("alice", Duration::from_secs(5))).await;
        assert_eq!(fetched(&client.ask(11, &fetch(0, 20_000)).await), (0, 0, 0));
        sign_in(&mut client, issuer.token("alice")).await;
        assert_eq!(topic_error(&mut client).await, 0);
    });
}
