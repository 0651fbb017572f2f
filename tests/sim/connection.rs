//! Connections to a node's ports without a client library: over TLS, if the seed has it.

use crate::cluster::{ANSWER_MAX, rpc_address};
use bytes::Bytes;
use duramen_client::ClientOptions;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::transport::Channel;

/// A gRPC connection is given up after this time without a response to its pings.
const SILENCE_MAX: Duration = Duration::from_secs(15);

pub trait Stream: AsyncRead + AsyncWrite + Unpin {}
impl<T: AsyncRead + AsyncWrite + Unpin> Stream for T {}

/// Connects with the certificate of these options.
pub async fn open(address: SocketAddr, options: &ClientOptions) -> io::Result<Box<dyn Stream>> {
    let stream = TcpStream::connect(address).await?;
    let Some(tls) = &options.tls else { return Ok(Box::new(stream)) };
    let mut config = rustls::ClientConfig::clone(&tls.config());
    config.alpn_protocols.clear();
    let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
    Ok(Box::new(connector.connect(address.ip().into(), stream).await?))
}

/// Connects to a node's gRPC port with the certificate of these options.
pub async fn grpc(node: usize, options: &ClientOptions) -> Result<Channel, String> {
    let address = rpc_address(node);
    let dial = duramen_client::wire::dial::to_node(
        &address,
        options.tls.as_ref(),
        ANSWER_MAX,
        SILENCE_MAX,
    );
    dial.await.map_err(|error| format!("n{node}: {error}"))
}

/// Sends the frame of a Kafka request, and returns that of the response.
pub async fn kafka(connection: &mut Box<dyn Stream>, frame: &[u8]) -> io::Result<Bytes> {
    connection.write_all(frame).await?;
    let mut response = vec![0; connection.read_u32().await? as usize];
    connection.read_exact(&mut response).await?;
    Ok(response.into())
}

/// Sends a request such as `GET /metrics`, which uses up the connection. Returns the status and the body.
pub async fn http(
    connection: Box<dyn Stream>,
    request: &str,
    body: &str,
) -> io::Result<(u16, String)> {
    http_as(connection, None, request, body).await
}

/// Like [`http`], with an optional `authorization` header.
pub async fn http_as(
    mut connection: Box<dyn Stream>,
    authorization: Option<&str>,
    request: &str,
    body: &str,
) -> io::Result<(u16, String)> {
    let length = body.len();
    let header = authorization.map_or(String::new(), |value| format!("authorization: {value}\r\n"));
    let request = format!(
        "{request} HTTP/1.0\r\nhost: localhost\r\ncontent-type: application/json\r\n\
         {header}content-length: {length}\r\n\r\n{body}"
    );
    connection.write_all(request.as_bytes()).await?;
    let mut response = Vec::new();
    // A response that has arrived counts, however the connection ends.
    let _ = connection.read_to_end(&mut response).await;
    let response = String::from_utf8_lossy(&response);
    let parsed = response
        .split_once("\r\n\r\n")
        .and_then(|(head, body)| Some((head.split(' ').nth(1)?.parse().ok()?, body.to_owned())));
    parsed.ok_or(io::ErrorKind::UnexpectedEof.into())
}
