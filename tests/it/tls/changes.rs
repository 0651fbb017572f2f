// Certificates change while a node runs: new connections get the new one, old connections
// may stay for a while, and those with a revoked certificate are closed at once.

use super::{LoggedNode, Pki, Port, issued, knock, options, replace, until_closed};
use duramen::testing::{PATIENCE, block_on, until_ok_async};
use duramen_client::{
    Client, ClientError, ClientOptions, Consistency, FetchOptions, Position, Target,
};
use duramen_guards::tls::{Reloaded, Tls, TlsFiles};
use std::time::Duration;

/// Waits for records.
const FOLLOW: FetchOptions = FetchOptions {
    position: Position::End,
    chunk_bytes_max: 0,
    records_max: None,
    follow: true,
    consistency: Consistency::Committed,
};

#[test]
fn a_revoked_client_is_disconnected_and_rejected_on_every_port() {
    let pki = Pki::new();
    let dir = pki.node("n1");
    let ada = pki.client("ada");
    let bob = pki.client("bob");
    // Its connections are on several threads.
    let told = LoggedNode::start(&dir, |settings| settings.node.shards = Some(3));
    let address = told.node.rpc_addr().to_string();
    block_on(async {
        let mut streams = Vec::new();
        for port in Port::ALL {
            let config = pki.config(Some(&issued(&ada, "client")), port.protocol());
            // The same configuration keeps what a server would issue for a later resumption.
            let stream = knock(port, port.of(&told.node), config.clone()).await.unwrap();
            streams.push((port, config, stream));
        }
        // An open stream that waits for records, and a connection of another client.
        let mut follower = Client::connect(&address, options(&ada)).await.unwrap();
        let mut chunks = follower.fetch(&Target::topic("log"), FOLLOW).await.unwrap();
        let mut other = Client::connect(&address, options(&bob)).await.unwrap();
        other.describe("log").await.unwrap();

        pki.revoke(&ada, &dir);
        let lost = tokio::time::timeout(PATIENCE, chunks.next()).await.expect("it is put out");
        assert!(matches!(lost, Err(ClientError::Lost { .. })), "{lost:?}");
        for (port, config, stream) in streams {
            until_closed(stream).await;
            assert!(knock(port, port.of(&told.node), config).await.is_err(), "{port:?}");
        }
        told.until_logged("a client was disconnected", 2).await;
        other.describe("log").await.expect("nobody else is touched");
    });
    assert_eq!(told.count("a connection made with earlier certificates is closed"), 0);
}

#[test]
fn a_client_that_reloads_its_files_leaves_a_revoked_server() {
    let pki = Pki::new();
    let dir = pki.node("n1");
    let ada = pki.client("ada");
    let bob = pki.client("bob");
    let told = LoggedNode::start(&dir, |_| {});
    let address = told.node.rpc_addr().to_string();
    let tls = Tls::open(TlsFiles::in_dir(&ada, "client"), None).unwrap();
    let renewed = ClientOptions { tls: Some(tls.client()), ..ClientOptions::default() };
    block_on(async {
        let mut client = Client::connect(&address, renewed).await.unwrap();
        let mut once = Client::connect(&address, options(&ada)).await.unwrap();
        let log = Target::topic("log");
        let all = FetchOptions { position: Position::Start, ..FOLLOW };
        let mut chunks = client.fetch(&log, all).await.unwrap();
        pki.revoke(&bob, &ada);
        assert_eq!(tls.reload(false).unwrap(), Reloaded::Changed);
        once.produce_once(&log, super::nodes::batch(b"later")).await.unwrap();
        let read = tokio::time::timeout(PATIENCE, chunks.next()).await.expect("the record arrives");
        assert!(matches!(read, Ok(Some(_))), "a list without it changes nothing: {read:?}");

        pki.revoke_file(&dir.join("node.pem"), &ada);
        assert_eq!(tls.reload(false).unwrap(), Reloaded::Changed);
        let lost = tokio::time::timeout(PATIENCE, chunks.next()).await.expect("it is left");
        assert!(matches!(lost, Err(ClientError::Lost { .. })), "{lost:?}");
        // The stream can end before the channel has dropped its connection, and a call in between is lost with it.
        // No call may succeed, or fail in another way.
        until_ok_async("a new connection is refused", async || {
            let error = client.describe("log").await.unwrap_err();
            if duramen_model::with_causes(&error).contains("revoked") {
                assert!(error.is_definite(), "the request was not sent: {error:?}");
                return Ok(());
            }
            assert!(matches!(error, ClientError::Lost { .. }), "{error:?}");
            Err(error)
        })
        .await;
        once.describe("log").await.expect("who reads them once goes on");
    });
}

#[test]
fn new_connections_get_a_new_certificate_and_old_ones_a_grace_time() {
    let pki = Pki::new();
    let dir = pki.node("n1");
    let ada = pki.client("ada");
    let told = LoggedNode::start(&dir, |settings| {
        settings.tls.rotation_grace = Duration::from_millis(300);
    });
    let shown = |stream: &tokio_rustls::client::TlsStream<tokio::net::TcpStream>| {
        stream.get_ref().1.peer_certificates().unwrap()[0].to_vec()
    };
    block_on(async {
        // The line from the node's start must not be mistaken for that of a rotation.
        told.until_logged("certificates are in force", 0).await;
        for port in Port::ALL {
            let connect = async || {
                let config = pki.config(Some(&issued(&ada, "client")), port.protocol());
                knock(port, port.of(&told.node), config).await.unwrap()
            };
            let old = connect().await;
            let before = shown(&old);
            let in_force = told.count("certificates are in force");
            pki.node("n1");
            told.until_logged("certificates are in force", in_force).await;
            let new = connect().await;
            assert_ne!(shown(&new), before);
            until_closed(old).await;
        }
    });
}

#[test]
fn an_unusable_certificate_is_logged_and_changes_nothing() {
    let pki = Pki::new();
    let dir = pki.node("n1");
    let ada = pki.client("ada");
    let told = LoggedNode::start(&dir, |_| {});
    let address = told.node.rpc_addr().to_string();
    block_on(async {
        let mut client = Client::connect(&address, options(&ada)).await.unwrap();
        replace(&dir.join("node.pem"), "half a fi");
        told.until_logged("the previous ones stay in force", 0).await;
        client.describe("log").await.expect("old connections go on");
        let mut another = Client::connect(&address, options(&ada)).await.unwrap();
        another.describe("log").await.expect("new ones too");
    });
}

#[test]
fn the_list_beside_the_certificate_counts_whatever_the_directory_is_and_is_saved() {
    let pki = Pki::new();
    let dir = pki.node("n1");
    let ada = pki.client("ada");
    let bob = pki.client("bob");
    pki.revoke(&ada, &dir);
    let logged = LoggedNode::start(&bob, |settings| {
        settings.tls.cert_file = Some(dir.join("node.pem"));
        settings.tls.key_file = Some(dir.join("node-key.pem"));
    });
    let is_accepted = |client: &std::path::Path| {
        let config = pki.config(Some(&issued(client, "client")), Port::Http.protocol());
        block_on(knock(Port::Http, logged.node.http_addr(), config)).is_ok()
    };
    assert!(is_accepted(&bob) && !is_accepted(&ada));
    let saved = logged.node.settings().data_dir.join("REVOKED");
    logged.node.until("the list is saved", |_| saved.exists());
}
