// Ports that need no client certificate: a password is enough, and a client without credentials achieves nothing.

use super::{Pki, Port, issued, knock, options};
use crate::access::passwords::{basic, set_user};
use crate::access::{change, raw};
use crate::harness::binary::EXE;
use crate::harness::process::run_command;
use duramen::testing::{Cluster, TestNode, block_on, until};
use duramen_client::wire::pb::duramen::v1::change_access_request::Change;
use duramen_client::wire::peer::PeerProof;
use duramen_client::{Admin, Client};
use duramen_guards::tls::{ClientTls, TlsFiles};
use duramen_ops::settings::{ClientCertificates, Settings, Value};
use rustls::pki_types::ServerName;
use std::net::SocketAddr;
use std::process::Command;
use std::rc::Rc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::TlsConnector;
use tonic::Code;

const GOSSIP_KEY: [u8; 32] = [0x5a; 32];

fn secure(pki: &Pki, settings: &mut Settings) {
    settings.tls.dir = Some(pki.node(settings.node.name.get_or_insert("n1".into())));
    settings.gossip.key = Value::read(&"5a".repeat(32)).unwrap();
    settings.access.admins = vec!["root".into()];
    // Without `access.enabled`, which only `duramen serve` insists on.
    settings.tls.client_certificates = ClientCertificates::Optional;
}

fn root(pki: &Pki, node: &TestNode) -> Admin {
    block_on(Client::connect(&node.rpc_addr().to_string(), options(&pki.client("root"))))
        .unwrap()
        .admin()
}

/// Sends bytes without a certificate, and returns all that comes until the node closes the connection.
fn exchange(pki: &Pki, address: SocketAddr, request: &[u8]) -> Vec<u8> {
    block_on(async {
        let tcp = tokio::net::TcpStream::connect(address).await.unwrap();
        let connector = TlsConnector::from(pki.config(None, b""));
        let name = ServerName::from(address.ip());
        let mut stream = connector.connect(name, tcp).await.unwrap();
        stream.write_all(request).await.unwrap();
        let mut answer = Vec::new();
        // The node may close without TLS's last message.
        let _ = tokio::time::timeout(duramen::testing::PATIENCE, stream.read_to_end(&mut answer))
            .await
            .unwrap();
        answer
    })
}

fn https(pki: &Pki, node: &TestNode, path: &str, headers: &str) -> String {
    let request = format!("GET {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n{headers}\r\n");
    String::from_utf8(exchange(pki, node.http_addr(), request.as_bytes())).unwrap()
}

/// The codes of calls without a certificate, with all that nodes send each other, the proof of the gossip key included.
fn codes_posing_as_a_node(
    pki: &Pki,
    node: &TestNode,
    authorization: Option<String>,
    prefix: &str,
) -> Vec<(String, Code)> {
    let mut proved = tonic::Request::new(());
    PeerProof::of(&GOSSIP_KEY).show(&mut proved);
    let proof = proved.metadata().get("duramen-peer-proof").unwrap().to_str().unwrap();
    let mut metadata =
        vec![("duramen-peer-proof", proof.to_owned()), ("duramen-forwarded", "1".into())];
    metadata.extend(authorization.map(|value| ("authorization", value)));
    let tls =
        ClientTls::without_certificate(&TlsFiles::in_dir(&pki.client("root"), "none")).unwrap();
    let channel = block_on(raw::secured(node.rpc_addr(), &tls));
    let call = |path: String| {
        let answer = block_on(raw::call(channel.clone(), &path, &metadata, "".into()));
        (path, answer.map_or_else(|status| status.code(), |_| Code::Ok))
    };
    raw::methods().into_iter().filter(|path| path.starts_with(prefix)).map(call).collect()
}

/// `refusal`: what clients' methods answer, by gRPC and by HTTP.
fn assert_a_stranger_achieves_nothing(pki: &Pki, node: &TestNode, refusal: (Code, &str)) {
    for (path, code) in codes_posing_as_a_node(pki, node, None, "/") {
        let expected = if raw::is_for_nodes(&path) { Code::PermissionDenied } else { refusal.0 };
        assert_eq!(code, expected, "{path}");
    }
    for path in ["/v1/topics/log/records", "/metrics", "/observe/settings", "/ns"] {
        let answer = https(pki, node, path, "");
        assert!(answer.starts_with(refusal.1), "{path}: {answer}");
    }
    let ready = https(pki, node, "/readyz?verbose", "");
    assert!(ready.ends_with("\r\nok\n") || ready.ends_with("\r\nnot ready\n"), "{ready}");
    // `Metadata` of version 0, for all topics.
    let metadata = b"\0\0\0\x0e\0\x03\0\0\0\0\0\x01\0\0\0\0\0\0";
    assert_eq!(exchange(pki, node.kafka_addr(), metadata), b"");
}

#[test]
fn a_stranger_achieves_nothing_after_acl_off_or_before_the_policy_is_known() {
    let pki = Rc::new(Pki::new());
    let of_nodes = Rc::clone(&pki);
    let mut cluster = Cluster::start_with(2, move |settings| secure(&of_nodes, settings));
    // One of the two nodes passes its change on to the controller's leader.
    for (number, name) in [(1, "ada"), (2, "bob")] {
        set_user(&mut root(&pki, cluster.node(number)), name, "secret");
    }
    let mut admin = root(&pki, cluster.node(1));
    change(&mut admin, Change::Load("p, root, *, *\np, *, *, peer\np, *, *, observe".into()));
    change(&mut admin, Change::Switch(true));
    change(&mut admin, Change::Switch(false));
    let as_user = |name| format!("authorization: {}\r\n", basic(name, "secret"));
    for (number, name) in [(1, "bob"), (2, "ada")] {
        let node = cluster.node(number);
        until("the password is enough", || {
            https(&pki, node, "/observe/tree", &as_user(name)).starts_with("HTTP/1.1 200")
        });
    }
    let node = cluster.node(1);
    assert_a_stranger_achieves_nothing(&pki, node, (Code::Unauthenticated, "HTTP/1.1 401"));
    let as_ada =
        codes_posing_as_a_node(&pki, node, Some(basic("ada", "secret")), "/duramen.v1.Peer/");
    assert!(
        as_ada.len() >= 4 && as_ada.iter().all(|call| call.1 == Code::PermissionDenied),
        "{as_ada:?}"
    );
    let foreign = pki.config(Some(&issued(&Pki::new().client("root"), "client")), b"http/1.1");
    assert!(
        block_on(knock(Port::Http, node.http_addr(), foreign)).is_err(),
        "it is still verified"
    );

    cluster.crash(1);
    cluster.crash(2);
    // Nothing in its directory says that access control is on, as on a node that was down during `acl on`.
    let alone = cluster.stopped(1);
    std::fs::remove_file(alone.data_dir().join("ACCESS")).unwrap();
    let alone = alone.start_unsettled();
    assert_a_stranger_achieves_nothing(&pki, &alone, (Code::Unavailable, "HTTP/1.1 503"));
    assert!(
        https(&pki, &alone, "/ns", &as_user("ada")).starts_with("HTTP/1.1 503"),
        "not known is no denial"
    );
}

#[test]
fn the_command_line_needs_only_the_ca_and_a_password() {
    let pki = Pki::new();
    let node = TestNode::builder().settings(|settings| secure(&pki, settings)).start();
    change(&mut root(&pki, &node), Change::Add("p, ada, log, *".into()));
    let directory = pki.client("root");
    let run = |line: &str, variables: &[(&str, &str)], input: &str| {
        let mut command = Command::new(EXE);
        command.args(line.split(' ')).current_dir(&directory).envs(variables.iter().copied());
        let out =
            run_command(command.env("DURAMEN_ADDR", node.rpc_addr().to_string()), input.as_bytes());
        (out.status.code().unwrap(), String::from_utf8([out.stdout, out.stderr].concat()).unwrap())
    };
    let expect = |(code, text): (i32, String), expected: (i32, &str)| {
        assert!(code == expected.0 && text.contains(expected.1), "{code}: {text}");
    };
    expect(run("user add ada --tls-dir .", &[], "\n"), (64, "contains no password"));
    expect(run("user add ada --tls-dir .", &[], "open sesame\r\n"), (0, "ada"));
    expect(
        run("user list --tls-dir .", &[], ""),
        (0, r#"{"name":"ada","mechanisms":["SCRAM-SHA-256","#),
    );
    std::fs::write(directory.join("password"), "open sesame\n").unwrap();
    expect(
        run("produce log --ca ca.pem --user ada --password-file password", &[], "hello\n"),
        (0, ""),
    );
    let ada = [("DURAMEN_USER", "ada"), ("DURAMEN_PASSWORD", "open sesame")];
    expect(run("consume log --ca ca.pem", &ada, ""), (0, "hello"));
    let nameless = run("consume log --ca ca.pem", &[], "");
    expect(nameless.clone(), (77, "presented no certificate, password or token"));
    expect(nameless, (77, "authenticate with --user"));
    expect(run("user delete ada --tls-dir .", &[], ""), (0, "ada"));
    expect(run("user delete ada --tls-dir .", &[], ""), (64, "`duramen user list`"));
    expect(run("consume log --ca ca.pem", &ada, ""), (77, "the name or the password is wrong"));
    let optional = [("DURAMEN_TLS_CLIENT_CERTIFICATES", "optional"), ("DURAMEN_TLS_DIR", "../n1")];
    expect(run("serve --dry-run", &optional, ""), (78, "set access.enabled"));
}
