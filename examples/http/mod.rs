//! Just enough HTTP for the examples: a server on loopback that misbehaves as they want, and a client.

#![allow(clippy::disallowed_methods, reason = "plain tasks, outside a node")]

use duramen::guards::{Marked, permanent, retryable};
use std::io;
use std::net::SocketAddr;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

/// Starts a server. For each request it asks `status` which status it returns for that path.
pub async fn serve(status: impl FnMut(&str) -> u16 + Send + 'static) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    tokio::spawn(async move {
        let mut status = status;
        while let Ok((connection, _)) = listener.accept().await {
            let _ = answer(connection, &mut status).await; // fails if the client has gone
        }
    });
    Ok(address)
}

async fn answer(mut connection: TcpStream, status: &mut impl FnMut(&str) -> u16) -> io::Result<()> {
    let mut request = BufReader::new(&mut connection).lines();
    let first = request.next_line().await?.unwrap_or_default();
    while request.next_line().await?.is_some_and(|line| !line.is_empty()) {}
    let path = first.split(' ').nth(1).unwrap_or_default();
    let response = format!("HTTP/1.0 {} .\r\n\r\nThis is {path}.", status(path));
    connection.write_all(response.as_bytes()).await
}

/// Gets a page, and marks errors that may pass as retryable.
pub async fn get(server: SocketAddr, path: &str) -> Result<String, Marked<io::Error>> {
    let response = exchange(server, path).await.map_err(retryable)?;
    let status = response.split(' ').nth(1).and_then(|status| status.parse().ok());
    match (status, response.split_once("\r\n\r\n")) {
        (Some(200), Some((_, page))) => Ok(page.to_owned()),
        (Some(status @ (429 | 500..)), _) => Err(retryable(failed(status))),
        (Some(status), _) => Err(permanent(failed(status))),
        (None, _) => Err(retryable(io::ErrorKind::UnexpectedEof.into())),
    }
}

fn failed(status: u16) -> io::Error {
    io::Error::other(format!("the server returned status {status}"))
}

async fn exchange(server: SocketAddr, path: &str) -> io::Result<String> {
    let mut connection = TcpStream::connect(server).await?;
    connection.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).await?;
    let mut response = String::new();
    connection.read_to_string(&mut response).await?;
    Ok(response)
}
