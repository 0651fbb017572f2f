// After `SaslHandshake` 0, older clients of Kafka send SASL's messages as raw tokens, outside of requests.

use super::Issuer;
use super::passwords::{PASSWORD, http_status, scram_exchange, sees_log, set_user, start};
use crate::frontends::kafka::Client;
use duramen::testing::{PATIENCE, TestNode, block_on, until};
use duramen_metadata::access::scram::Scram;
use duramen_sim::simulate;
use kafka_protocol::error::ResponseError as Code;
use kafka_protocol::messages::{ApiVersionsRequest, SaslHandshakeRequest};
use std::time::Duration;

fn handshake(client: &mut Client, version: i16, mechanism: &'static str) -> i16 {
    let request = SaslHandshakeRequest::default().with_mechanism(mechanism.into());
    block_on(client.ask(version, &request)).error_code
}

fn connect(node: &TestNode, mechanism: &'static str) -> Client {
    let mut client = block_on(Client::connect(node.kafka_addr()));
    assert_eq!(handshake(&mut client, 0, mechanism), 0);
    client
}

fn say(client: &mut Client, message: &str) -> Result<String, String> {
    let reply = block_on(client.exchange_token(message.as_bytes())).ok_or("closed")?;
    Ok(String::from_utf8(reply).unwrap())
}

fn plain(node: &TestNode, password: &str) -> Result<Client, String> {
    let mut client = connect(node, "PLAIN");
    assert_eq!(say(&mut client, &format!("ada\0ada\0{password}"))?, "");
    Ok(client)
}

fn scram(node: &TestNode, mechanism: Scram, password: &str) -> Result<Client, String> {
    let mut client = connect(node, mechanism.name());
    scram_exchange(|message| say(&mut client, &message), mechanism, "ada", password)?;
    Ok(client)
}

#[track_caller]
fn assert_closed(client: &mut Client) {
    let closed = block_on(async { tokio::time::timeout(PATIENCE, client.is_closed()).await });
    assert_eq!(closed, Ok(true));
}

#[test]
fn raw_tokens_sign_in_with_each_mechanism_until_the_password_changes() {
    let issuer = Issuer::new();
    let node = start(&issuer);
    let mut clients = Vec::from(Scram::ALL.map(|it| scram(&node, it, PASSWORD).unwrap()));
    clients.push(plain(&node, PASSWORD).unwrap());
    assert!(clients.iter_mut().all(sees_log));
    assert!(sees_log(&mut plain(&node, &issuer.token("ada")).unwrap()));
    set_user(&mut issuer.admin(node.rpc_addr()), "ada", "another");
    clients.iter_mut().for_each(assert_closed);
}

#[test]
fn anything_but_a_valid_token_closes_the_connection() {
    let issuer = Issuer::new();
    let node = start(&issuer);
    assert!(plain(&node, "wrong").is_err());
    assert!(scram(&node, Scram::Sha512, "wrong").is_err());

    let request = Client::frame(0, 1, &ApiVersionsRequest::default());
    let too_long = (1_u32 << 16).to_be_bytes();
    for sent in [&request[..], &too_long, &[0; 4], &[0xff; 4]] {
        let mut client = connect(&node, "PLAIN");
        block_on(client.write(sent));
        assert_closed(&mut client);
    }
    let mut halfway = connect(&node, "SCRAM-SHA-256");
    say(&mut halfway, "n,,n=ada,r=abc").unwrap();
    block_on(halfway.write(&request));
    assert_closed(&mut halfway);

    let mut client = block_on(Client::connect(node.kafka_addr()));
    assert_eq!(handshake(&mut client, 0, "GSSAPI"), Code::UnsupportedSaslMechanism.code());
    assert_closed(&mut client);
    for version in [0, 1] {
        let mut client = plain(&node, PASSWORD).unwrap();
        assert_eq!(handshake(&mut client, version, "PLAIN"), Code::IllegalSaslState.code());
        assert_closed(&mut client);
    }
}

#[test]
fn failures_with_raw_tokens_slow_down_the_address_on_all_ports() {
    let issuer = Issuer::new();
    let node = start(&issuer);
    until("the right password has to wait too", || {
        for _ in 0..21 {
            assert!(say(&mut connect(&node, "SCRAM-SHA-256"), "no message of SCRAM").is_err());
        }
        http_status(&node, "ada", PASSWORD) == 429
    });
    assert!(scram(&node, Scram::Sha256, PASSWORD).is_ok(), "Kafka's clients are kept waiting");
}

#[test]
fn an_idle_connection_is_closed_when_its_raw_bearer_token_expires() {
    simulate(|| {
        let issuer = Issuer::new();
        let builder = TestNode::builder().settings(issuer.trusted());
        let node = builder.settings(|it| it.access.token_leeway = Duration::ZERO).start();
        issuer.enforce(node.rpc_addr(), "p, ada, log, consume");
        let sign_in = |lifetime| {
            let mut client = connect(&node, "OAUTHBEARER");
            let token = issuer.token_for("ada", lifetime);
            say(&mut client, &format!("n,,\u{1}auth=Bearer {token}\u{1}\u{1}")).ok().map(|_| client)
        };
        let mut lasting = sign_in(Duration::from_secs(3600)).unwrap();
        let mut brief = node.until_some("a sign-in in time", |_| sign_in(Duration::from_secs(2)));
        assert_closed(&mut brief);
        assert!(sees_log(&mut lasting));
    });
}
