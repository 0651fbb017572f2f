// A node fetches the keys of an identity provider, follows their rotation, and survives the provider's outage.

use super::{FOLLOW, Issuer, code};
use crate::harness::binary::http_with;
use crate::tls::{Pki, issued, now};
use duramen::testing::{PATIENCE, TestNode, block_on, until};
use duramen_client::{Bearer, Client, ClientOptions, Target};
use duramen_metadata::access::{
    RequiredTokenClaims, SigningKeys, TokenSigningAlgorithm, new_token,
};
use duramen_ops::settings::Value;
use parking_lot::Mutex;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use std::io::{self, Read, Write};
use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tonic::Code;

/// An HTTPS server with a discovery document and a key set.
#[derive(Clone)]
struct Provider {
    url: String,
    key_set: Arc<Mutex<String>>,
}

impl Provider {
    fn start(certificates: &Path) -> Self {
        let own = issued(certificates, "node");
        let chain = vec![CertificateDer::from_pem_slice(own.certificate.as_bytes()).unwrap()];
        let key = PrivateKeyDer::from_pem_slice(own.key.as_bytes()).unwrap();
        let tls = ServerConfig::builder().with_no_client_auth().with_single_cert(chain, key);
        let tls = Arc::new(tls.unwrap());
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("https://{}/company/", listener.local_addr().unwrap());
        let provider = Self { url, key_set: Arc::default() };
        let server = provider.clone();
        std::thread::spawn(move || {
            while let Ok((socket, _)) = listener.accept() {
                let connection = ServerConnection::new(Arc::clone(&tls)).unwrap();
                // A node that stops may close its connection at any time.
                let _ = server.respond(StreamOwned::new(connection, socket));
            }
        });
        provider
    }

    fn respond(&self, mut stream: impl Read + Write) -> io::Result<()> {
        let mut request = Vec::new();
        while !request.ends_with(b"\r\n\r\n") {
            let mut byte = [0];
            stream.read_exact(&mut byte)?;
            request.push(byte[0]);
        }
        let body = if request.starts_with(b"GET /company/.well-known/openid-configuration ") {
            format!(r#"{{"issuer":"{0}","jwks_uri":"{0}keys"}}"#, self.url)
        } else {
            self.key_set.lock().clone()
        };
        write!(stream, "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len())?;
        stream.flush()
    }

    /// Replaces the provider's key, and returns a token that is signed with the new one.
    fn rotate(&self, kid: &str) -> String {
        self.rotate_for(kid, "ada")
    }

    fn rotate_for(&self, kid: &str, account: &str) -> String {
        let key = SigningKeys::generate(TokenSigningAlgorithm::EdDsa, kid).unwrap();
        *self.key_set.lock() = key.for_nodes();
        let claims = RequiredTokenClaims { issuer: self.url.clone(), ..Default::default() };
        new_token(&key, account, &claims, now(), Duration::from_secs(3600)).unwrap()
    }
}

fn request(node: &TestNode, token: &str) -> (u16, String) {
    let header = format!("authorization: Bearer {token}\r\n");
    http_with(&node.http_addr().to_string(), "GET", "/ns", &header, "")
}

/// Waits until a token is accepted, and fails if it is ever rejected for good.
fn until_accepted(node: &TestNode, token: &str) {
    until("the token is accepted", || {
        let (status, body) = request(node, token);
        assert!(matches!(status, 200 | 503), "{status}: {body}");
        status == 200
    });
}

fn until_saved(node: &TestNode, kid: &str) {
    let file = node.data_dir().join("oidc-keys.json");
    until("the key is saved", || std::fs::read_to_string(&file).is_ok_and(|it| it.contains(kid)));
}

#[test]
fn a_node_follows_a_rotation_and_restarts_while_the_provider_is_broken() {
    let pki = Pki::new();
    let certificates = pki.node("login");
    let provider = Provider::start(&certificates);
    let first = provider.rotate("first-key");
    let local = Issuer::new();
    let builder = TestNode::builder().settings(local.trusted()).settings(|settings| {
        settings.access.oidc_issuer = Value::read(&provider.url).unwrap();
        settings.access.oidc_ca_file = Some(certificates.join("ca.pem"));
    });
    let node = builder.start();
    local.enforce(node.rpc_addr(), "p, oidc:ada, *, consume");
    until_saved(&node, "first-key");
    until_accepted(&node, &first);
    let options = ClientOptions { token: Bearer::new(&first).unwrap(), ..Default::default() };
    let mut client = block_on(Client::connect(&node.rpc_addr().to_string(), options)).unwrap();
    let mut chunks = block_on(client.fetch(&Target::topic("log"), FOLLOW)).unwrap();

    let second = provider.rotate("second-key");
    until_accepted(&node, &second);
    let closed = block_on(async { tokio::time::timeout(PATIENCE, chunks.next()).await }).unwrap();
    assert_eq!(code(&closed), Some(Code::Unauthenticated), "its key was withdrawn");
    until_saved(&node, "second-key");

    *provider.key_set.lock() = r#"{"keys":[]}"#.to_owned();
    let node = node.stop().start();
    let (status, body) = request(&node, &first);
    assert!(status == 503 && body.contains("identity provider"), "{status}: {body}");
    until_accepted(&node, &second);
}

#[test]
fn the_largest_token_reaches_the_verification_on_the_grpc_port() {
    let local = Issuer::new();
    let node = TestNode::builder().settings(local.trusted()).start();
    local.enforce(node.rpc_addr(), "");
    let token = Bearer::new(&"a".repeat(16 << 10)).unwrap();
    let options = ClientOptions { token, ..Default::default() };
    let mut client = block_on(Client::connect(&node.rpc_addr().to_string(), options)).unwrap();
    let error = block_on(client.describe("log")).unwrap_err().to_string();
    assert!(error.contains("the token cannot be read"), "{error}");
}

#[test]
fn an_account_that_is_called_root_is_not_the_local_root() {
    let pki = Pki::new();
    let certificates = pki.node("login");
    let provider = Provider::start(&certificates);
    let token = provider.rotate_for("key", "root");
    let local = Issuer::new();
    let builder = TestNode::builder().settings(local.trusted()).settings(|settings| {
        settings.access.oidc_issuer = Value::read(&provider.url).unwrap();
        settings.access.oidc_ca_file = Some(certificates.join("ca.pem"));
    });
    let node = builder.start();
    local.enforce(node.rpc_addr(), "");
    until_accepted(&node, &token);
    let options = ClientOptions { token: Bearer::new(&token).unwrap(), ..Default::default() };
    let mut client = block_on(Client::connect(&node.rpc_addr().to_string(), options)).unwrap();
    let error = block_on(client.describe("log")).unwrap_err().to_string();
    assert!(error.contains("oidc:root not permitted"), "{error}");
}
