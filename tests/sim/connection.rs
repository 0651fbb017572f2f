//! Plain connections to a node's Kafka and HTTP ports: over TLS, if the seed has it.

use duramen::wire::client::ClientOptions;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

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

/// Sends a request such as `GET /metrics`, which uses up the connection. Returns the status and the body.
pub async fn http(
    mut connection: Box<dyn Stream>,
    request: &str,
    body: &str,
) -> io::Result<(u16, String)> {
    let length = body.len();
    let request = format!(
        "{request} HTTP/1.0\r\nhost: localhost\r\ncontent-type: application/json\r\n\
         content-length: {length}\r\n\r\n{body}"
    );
    connection.write_all(request.as_bytes()).await?;
    let mut answer = Vec::new();
    // An answer that has arrived counts, however the connection ends.
    let _ = connection.read_to_end(&mut answer).await;
    let answer = String::from_utf8_lossy(&answer);
    let parsed = answer
        .split_once("\r\n\r\n")
        .and_then(|(head, body)| Some((head.split(' ').nth(1)?.parse().ok()?, body.to_owned())));
    parsed.ok_or(io::ErrorKind::UnexpectedEof.into())
}
