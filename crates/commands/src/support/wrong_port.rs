//! Diagnoses an address that points at the wrong port.
//!
//! Users confuse the ports of a node: 8400 for commands (gRPC), 8401 for gossip and 8080 for HTTP. If an address does
//! not work, this module detects which protocol is served there.

use crate::{Failure, FailureClass};
use duramen_client::{ClientError, TlsRejection};
use duramen_ops::settings::HostPort;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// The timeout of one probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// The first bytes of an HTTP/2 connection: the preface and an empty SETTINGS frame.
const HTTP2: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
/// An HTTP request that needs no permission.
const HTTP1: &[u8] = b"GET /livez HTTP/1.1\r\nhost: duramen\r\nconnection: close\r\n\r\n";
/// The TLS alert sent when client and server have no application protocol in common.
const ALPN_MISMATCH_ALERT: &str = "NoApplicationProtocol";

/// The protocol that a port serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DetectedProtocol {
    Http,
    Grpc,
}

impl DetectedProtocol {
    fn from_response_prefix(response: [u8; 5]) -> Option<Self> {
        match response {
            [b'H', b'T', b'T', b'P', b'/'] => Some(Self::Http),
            // Match the header of a SETTINGS frame (type 4), which an HTTP/2 server always sends first. In practice the
            // frame is shorter than 256 bytes, so the first two bytes of its length are zero.
            [0, 0, _, 4, 0] => Some(Self::Grpc),
            _ => None,
        }
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Http => "HTTP",
            Self::Grpc => "gRPC",
        }
    }
}

/// Detects the plaintext protocol served at `address`. Returns `None` if it is not recognised.
async fn detect_protocol(address: &str) -> Option<DetectedProtocol> {
    let probe = |request| tokio::time::timeout(PROBE_TIMEOUT, probe_protocol(address, request));
    // Give up after a timeout, because a slow gRPC port would also respond to the second probe in HTTP/1.
    match probe(HTTP2).await.ok()? {
        None => probe(HTTP1).await.ok()?,
        protocol => protocol,
    }
}

async fn probe_protocol(address: &str, request: &[u8]) -> Option<DetectedProtocol> {
    let mut stream = TcpStream::connect(address).await.ok()?;
    stream.write_all(request).await.ok()?;
    let mut response = [0; 5];
    stream.read_exact(&mut response).await.ok()?;
    DetectedProtocol::from_response_prefix(response)
}

/// Returns `address` with its port replaced.
fn with_port(address: &str, port: u16) -> String {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    format!("{host}:{port}")
}

/// Returns a failure if one of the addresses is a node's HTTP port.
pub async fn http_port(addresses: &[String]) -> Option<Failure> {
    for address in addresses {
        if detect_protocol(address).await == Some(DetectedProtocol::Http) {
            return Some(http_port_failure(address));
        }
    }
    None
}

/// Like [`http_port`], but recognises an HTTP port from the error of a TLS handshake.
pub fn http_port_within_tls(error: &ClientError) -> Option<Failure> {
    match (error, error.turned_away()?) {
        (ClientError::Unavailable { address, .. }, TlsRejection::Shown(reason))
            if reason.contains(ALPN_MISMATCH_ALERT) =>
        {
            Some(http_port_failure(address))
        }
        _ => None,
    }
}

fn http_port_failure(address: &str) -> Failure {
    let error = format!("{address} is an HTTP port, but commands use gRPC");
    Failure::new(FailureClass::Unavailable, error).advice(format!(
        "use --addr {}: the gRPC port is 8400, unless rpc.addr is set (see ports.json in the \
         node's data directory)",
        with_port(address, 8400)
    ))
}

/// Returns a failure if every address in `join` serves gRPC or HTTP instead of gossip. Returns `None` if at least one
/// address may be a gossip port, which includes an address that is not reachable yet.
pub async fn no_gossip(join: &[HostPort]) -> Option<Failure> {
    let mut found = Vec::with_capacity(join.len());
    for address in join {
        found.push((address.as_str(), detect_protocol(address.as_str()).await?));
    }
    let (first, _) = found.first()?;
    let wrong_ports = found
        .iter()
        .map(|(address, protocol)| format!("{address} is a port for {}", protocol.name()));
    let error = "there is no node to join: these are not gossip ports";
    Some(
        Failure::new(FailureClass::Config, error)
            .cause(wrong_ports.collect::<Vec<_>>().join(", "))
            .advice(format!(
                "use --join {}: the gossip port is 8401, unless gossip.addr of that node is set",
                with_port(first, 8401)
            )),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_known_by_how_its_answer_begins() {
        assert_eq!(DetectedProtocol::from_response_prefix(*b"HTTP/"), Some(DetectedProtocol::Http));
        assert_eq!(
            DetectedProtocol::from_response_prefix([0, 0, 30, 4, 0]),
            Some(DetectedProtocol::Grpc)
        );
        assert_eq!(
            DetectedProtocol::from_response_prefix([0x15, 3, 3, 0, 2]),
            None,
            "an alert of TLS"
        );
        assert_eq!(with_port("[::1]:8080", 8400), "[::1]:8400");
    }

    #[tokio::test]
    async fn a_slow_grpc_port_is_not_taken_for_an_http_port() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let server = async {
            let _unanswered = listener.accept().await.unwrap();
            let (mut second, _) = listener.accept().await.unwrap();
            second.write_all(b"HTTP/1.1 400 Bad Request").await.unwrap();
            std::future::pending::<()>().await;
        };
        tokio::select! {
            detected = detect_protocol(&address) => assert_eq!(detected, None),
            () = server => {}
        }
    }
}
