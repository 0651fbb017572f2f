// Users sign in with a name and a password on every port, until they are deleted or get another password.

use super::kafka::signed_in;
use super::{FOLLOW, Issuer, code};
use crate::frontends::kafka::Client as Kafka;
use crate::frontends::kafka_fetch::Consumer;
use crate::frontends::kafka_groups::metadata;
use crate::harness::binary;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use duramen::testing::{PATIENCE, TestNode, block_on, until_ok};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{Admin, Bearer, Client, ClientOptions, Target};
use duramen_metadata::access::scram::Scram;
use kafka_protocol::error::ResponseError as KafkaCode;
use kafka_protocol::messages::alter_user_scram_credentials_request::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use kafka_protocol::messages::describe_user_scram_credentials_request::UserName;
use kafka_protocol::messages::{
    AlterUserScramCredentialsRequest, DescribeUserScramCredentialsRequest, SaslAuthenticateRequest,
    SaslHandshakeRequest,
};
use ring::{digest, hmac};
use tonic::Code;

pub(super) const PASSWORD: &str = "grün: a pass,word=";
const WRONG: &str = "the name or the password is wrong";

/// Gives a user a password, once there is a cluster.
pub fn set_user(admin: &mut Admin, name: &str, password: &str) {
    let request = pb::SetUserRequest { name: name.into(), password: password.into() };
    until_ok("the user is stored", || block_on(admin.set_user(request.clone())));
}

/// The value of an `authorization` header.
pub fn basic(name: &str, password: &str) -> String {
    format!("Basic {}", STANDARD.encode(format!("{name}:{password}")))
}

/// A node at which `ada` has a password, and may read `log`.
pub(super) fn start(issuer: &Issuer) -> TestNode {
    let node = TestNode::builder().settings(issuer.trusted()).start();
    issuer.enforce(node.rpc_addr(), "p, ada, log, consume\np, ada, *, peer");
    set_user(&mut issuer.admin(node.rpc_addr()), "ada", PASSWORD);
    node
}

fn connect(node: &TestNode, mechanism: &'static str) -> Kafka {
    let mut client = block_on(Kafka::connect(node.kafka_addr()));
    let request = SaslHandshakeRequest::default().with_mechanism(mechanism.into());
    assert_eq!(block_on(client.ask(1, &request)).error_code, 0);
    client
}

/// The node's answer to a message of SASL, or its error.
fn say(client: &mut Kafka, message: String) -> Result<String, String> {
    let request = SaslAuthenticateRequest::default().with_auth_bytes(message.into());
    let answer = block_on(client.ask(2, &request));
    if answer.error_code == 0 {
        return Ok(String::from_utf8(answer.auth_bytes.into()).unwrap());
    }
    assert_eq!(answer.error_code, KafkaCode::SaslAuthenticationFailed.code());
    Err(answer.error_message.unwrap().to_string())
}

fn plain(node: &TestNode, name: &str, password: &str) -> Result<Kafka, String> {
    let mut client = connect(node, "PLAIN");
    say(&mut client, format!("\0{name}\0{password}")).map(|_| client)
}

fn scram(node: &TestNode, mechanism: Scram, name: &str, password: &str) -> Result<Kafka, String> {
    let mut client = connect(node, mechanism.name());
    scram_exchange(|message| say(&mut client, message), mechanism, name, password)?;
    Ok(client)
}

/// Signs in as RFC 5802 says, and verifies the node's signature.
pub(super) fn scram_exchange(
    mut say: impl FnMut(String) -> Result<String, String>,
    mechanism: Scram,
    name: &str,
    password: &str,
) -> Result<(), String> {
    let algorithm = if mechanism == Scram::Sha256 { hmac::HMAC_SHA256 } else { hmac::HMAC_SHA512 };
    let sign = |key: &[u8], text: &str| {
        hmac::sign(&hmac::Key::new(algorithm, key), text.as_bytes()).as_ref().to_vec()
    };
    let first = format!("n={name},r=abc");
    let challenge = say(format!("n,,{first}"))?;
    let fields: Vec<_> = challenge.split(',').map(|field| &field[2..]).collect();
    let salt = STANDARD.decode(fields[1]).unwrap();
    let iterations = fields[2].parse().unwrap();
    let salted = mechanism.salted_password(password.as_bytes(), &salt, iterations);
    let last = format!("c=biws,r={}", fields[0]);
    let transcript = format!("{first},{challenge},{last}");
    let key = sign(&salted, "Client Key");
    let signature = sign(digest::digest(algorithm.digest_algorithm(), &key).as_ref(), &transcript);
    let proof: Vec<u8> = key.iter().zip(signature).map(|(one, other)| one ^ other).collect();
    let answer = say(format!("{last},p={}", STANDARD.encode(proof)))?;
    let expected = sign(&sign(&salted, "Server Key"), &transcript);
    assert_eq!(answer, format!("v={}", STANDARD.encode(expected)));
    Ok(())
}

pub(super) fn sees_log(client: &mut Kafka) -> bool {
    block_on(client.ask(9, &metadata("log"))).topics[0].error_code == 0
}

pub(super) fn http_status(node: &TestNode, name: &str, password: &str) -> u16 {
    let header = format!("authorization: {}\r\n", basic(name, password));
    binary::http_with(&node.http_addr().to_string(), "GET", "/v1/topics/log/records", &header, "").0
}

fn grpc(node: &TestNode, name: &str, password: &str) -> Client {
    let token = Bearer::password(name, password).unwrap();
    let options = ClientOptions { token, ..ClientOptions::default() };
    block_on(Client::connect(&node.rpc_addr().to_string(), options)).unwrap()
}

#[test]
fn every_port_takes_the_password_and_does_not_say_which_names_exist() {
    let issuer = Issuer::new();
    let node = start(&issuer);
    for mechanism in Scram::ALL {
        assert!(sees_log(&mut scram(&node, mechanism, "ada", PASSWORD).unwrap()));
    }
    assert!(sees_log(&mut plain(&node, "ada", PASSWORD).unwrap()));
    assert!(sees_log(&mut plain(&node, "anything", &issuer.token("ada")).unwrap()));
    assert_eq!(http_status(&node, "ada", PASSWORD), 200);
    let listed = block_on(grpc(&node, "ada", PASSWORD).admin().list_users(pb::ListUsersRequest {}));
    assert_eq!(code(&listed), Some(Code::PermissionDenied));
    for (name, password) in [("ada", "wrong"), ("eve", PASSWORD)] {
        assert_eq!(scram(&node, Scram::Sha256, name, password).err().unwrap(), WRONG);
        assert_eq!(plain(&node, name, password).err().unwrap(), WRONG);
        assert_eq!(http_status(&node, name, password), 401);
        let asked = block_on(grpc(&node, name, password).metadata(Vec::new()));
        assert_eq!(code(&asked), Some(Code::Unauthenticated));
    }
    let as_ada = [("authorization", basic("ada", PASSWORD))];
    let channel = block_on(super::raw::channel(node.rpc_addr()));
    let as_node = block_on(super::raw::call(channel, "/duramen.v1.Peer/Ends", &as_ada, "".into()));
    assert_eq!(as_node.unwrap_err().code(), Code::PermissionDenied, "whatever the rules say");

    let salt = |node: &TestNode, name: &str| {
        let challenge = say(&mut connect(node, "SCRAM-SHA-512"), format!("n,,n={name},r=abc"));
        challenge.unwrap().split_once(",s=").unwrap().1.to_owned()
    };
    let before = ["ada", "eve", "mallory"].map(|name| salt(&node, name));
    assert!(before[0].len() == before[1].len() && before[1] != before[2], "{before:?}");
    let node = node.crash().start();
    node.until("it knows its policy", |node| node.cluster().gate.waits_for().is_none());
    assert_eq!(["ada", "eve", "mallory"].map(|name| salt(&node, name)), before);
    assert_eq!(http_status(&node, "ada", PASSWORD), 200);
}

#[test]
fn another_password_or_a_deletion_ends_connections_and_streams() {
    let issuer = Issuer::new();
    let node = start(&issuer);
    let mut admin = issuer.admin(node.rpc_addr());
    for (password, next) in [(PASSWORD, Some("next")), ("next", None)] {
        let by_scram = scram(&node, Scram::Sha256, "ada", password).unwrap();
        let mut clients = [by_scram, plain(&node, "ada", password).unwrap()];
        let mut reader = grpc(&node, "ada", password);
        let mut stream = block_on(reader.fetch(&Target::topic("log"), FOLLOW)).unwrap();
        set_user(&mut admin, "bob", password);
        assert!(clients.iter_mut().all(sees_log), "another user's change does nothing");
        set_user(&mut admin, "ada", password);
        assert!(clients.iter_mut().all(sees_log), "the same password again does nothing");
        match next {
            Some(next) => set_user(&mut admin, "ada", next),
            None => drop(
                block_on(admin.delete_user(pb::DeleteUserRequest { name: "ada".into() })).unwrap(),
            ),
        }
        assert_eq!(http_status(&node, "ada", password), 401);
        block_on(async {
            let ended = async {
                loop {
                    if let Some(code) = code(&stream.next().await) {
                        return code;
                    }
                }
            };
            assert_eq!(tokio::time::timeout(PATIENCE, ended).await, Ok(Code::Unauthenticated));
            for client in &mut clients {
                assert!(client.is_closed().await);
            }
        });
    }
}

#[test]
fn a_fetch_that_waits_when_the_password_changes_gets_a_retriable_error() {
    let issuer = Issuer::new();
    let node = start(&issuer);
    let mut consumer = Consumer::new(plain(&node, "ada", PASSWORD).unwrap(), "log");
    assert_eq!(consumer.ask(&consumer.request(&[(0, 0)])), [(0, 0, 0, false)]);
    let change = || set_user(&mut issuer.admin(node.rpc_addr()), "ada", "next");
    let retriable = KafkaCode::NotLeaderOrFollower.code();
    assert_eq!(consumer.ask_during(&node, "log", change), [(0, retriable, -1, false)]);
}

#[test]
fn failures_of_scram_slow_down_the_address_on_all_ports() {
    let issuer = Issuer::new();
    let node = start(&issuer);
    let mut client = connect(&node, "SCRAM-SHA-256");
    duramen::testing::until("the right password has to wait too", || {
        for _ in 0..21 {
            assert!(say(&mut client, "no message of SCRAM".into()).is_err());
        }
        http_status(&node, "ada", PASSWORD) == 429
    });
    assert!(
        scram(&node, Scram::Sha256, "ada", PASSWORD).is_ok(),
        "Kafka's clients are kept waiting"
    );
}

#[test]
fn scram_clients_with_an_outdated_password_leave_attempts_for_the_current_one() {
    duramen_sim::simulate(|| {
        let issuer = Issuer::new();
        let node = start(&issuer);
        for _ in 0..22 {
            assert!(scram(&node, Scram::Sha256, "ada", "outdated").is_err());
        }
        assert_ne!(http_status(&node, "ada", PASSWORD), 429);
    });
}

#[test]
fn an_outdated_password_or_token_slows_down_only_its_client_and_the_logs_name_the_user() {
    let issuer = Issuer::new();
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let log = directory.path().join("log");
    let keys = issuer.keys_file().display().to_string();
    let file = std::fs::File::create(&log).unwrap();
    let mut node = binary::Binary::start_logging_to(&data, &["--token-keys-file", &keys], file);
    let rpc = node.rpc.parse().unwrap();
    for name in ["ada", "bob"] {
        set_user(&mut issuer.admin(rpc), name, PASSWORD);
    }
    issuer.enforce(rpc, "");
    let status = |shown: &str| {
        binary::http_with(&node.http, "GET", "/ns", &format!("authorization: {shown}\r\n"), "").0
    };
    let foreign = format!("Bearer {}", Issuer::new().token("ada"));
    for outdated in [basic("ada", "before"), basic("nobody", "before"), foreign] {
        duramen::testing::until("it is slowed down", || (0..30).any(|_| status(&outdated) == 429));
        assert_eq!(status(&basic("bob", PASSWORD)), 200, "{outdated}");
    }
    let audit = || std::fs::read_to_string(data.join("audit/current.jsonl")).unwrap_or_default();
    duramen::testing::until("all are audited", || audit().contains(r#""what":"authenticate""#));
    assert!(audit().contains("authenticate as ada") && !audit().contains("nobody"), "{}", audit());
    assert_eq!(node.until_logged(&log, "a user cannot sign in")["user"], "ada");
    assert!(!std::fs::read_to_string(&log).unwrap().contains(r#""nobody""#));
}

#[test]
fn kafkas_requests_change_and_describe_the_same_users() {
    let issuer = Issuer::new();
    let node = start(&issuer);
    let mut root = signed_in(&issuer, &node, "root");
    let set = |name: &'static str, mechanism, iterations| {
        let salted = Scram::Sha256.salted_password(b"pencil", b"salt", 4100);
        let of =
            ScramCredentialUpsertion::default().with_name(name.into()).with_mechanism(mechanism);
        of.with_iterations(iterations).with_salt("salt".into()).with_salted_password(salted.into())
    };
    let remove = |name: &'static str| {
        ScramCredentialDeletion::default().with_name(name.into()).with_mechanism(2)
    };
    let request = AlterUserScramCredentialsRequest::default()
        .with_deletions(vec![remove("ada"), remove("missing")])
        .with_upsertions(vec![
            set("bob", 1, 4100),
            set("few", 1, 100),
            set("odd", 3, 4100),
            set("twice", 1, 4100),
            set("twice", 1, 4100),
        ]);
    let results = block_on(root.ask(0, &request)).results;
    let codes: Vec<_> =
        results.iter().map(|one| KafkaCode::try_from_code(one.error_code)).collect();
    let expected = [
        None,
        None,
        Some(KafkaCode::UnacceptableCredential),
        Some(KafkaCode::ResourceNotFound),
        Some(KafkaCode::UnsupportedSaslMechanism),
        Some(KafkaCode::DuplicateResource),
    ];
    assert_eq!(codes, expected, "{results:?}");
    let mut describe = |users| {
        let answer = block_on(
            root.ask(0, &DescribeUserScramCredentialsRequest::default().with_users(users)),
        );
        let lines = answer.results.iter().map(|one| {
            let keys: Vec<_> =
                one.credential_infos.iter().map(|it| (it.mechanism, it.iterations)).collect();
            format!("{} {} {keys:?}", one.user, one.error_code)
        });
        lines.collect::<Vec<_>>()
    };
    assert_eq!(describe(None), ["ada 0 [(1, 4096)]", "bob 0 [(1, 4100)]"]);
    assert_eq!(describe(Some(vec![UserName::default().with_name("few".into())])), ["few 91 []"]);
    assert!(scram(&node, Scram::Sha256, "bob", "pencil").is_ok());
    assert!(scram(&node, Scram::Sha512, "ada", PASSWORD).is_err());
    assert_eq!(http_status(&node, "bob", "pencil"), 403, "bob is known, and has no rule");
}
