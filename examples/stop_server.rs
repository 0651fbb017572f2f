//! Stops an HTTP server: it accepts no more connections, lets open requests end, and after a limit cancels them.

#![allow(clippy::disallowed_methods, reason = "plain tasks, outside a node")]

use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

const PATIENCE: Duration = Duration::from_secs(30);

/// Serves until `stop` is cancelled. Returns how many requests were cancelled after `patience`.
async fn serve<F: Future<Output = String> + Send + 'static>(
    listener: TcpListener,
    page: impl Fn() -> F,
    stop: CancellationToken,
    patience: Duration,
) -> usize {
    let mut requests = JoinSet::new();
    while let Some(accepted) = stop.run_until_cancelled(listener.accept()).await {
        match accepted {
            Ok((connection, _)) => {
                requests.spawn(answer(connection, page()));
            }
            Err(_) => sleep(Duration::from_millis(100)).await, // too many open files, for example
        }
        while requests.try_join_next().is_some() {} // forgets those that have ended
    }
    drop(listener);
    let all = async { while requests.join_next().await.is_some() {} };
    let _ = timeout(patience, all).await;
    requests.len()
}

async fn answer(mut connection: TcpStream, page: impl Future<Output = String>) -> io::Result<()> {
    let mut request = BufReader::new(&mut connection).lines();
    while request.next_line().await?.is_some_and(|line| !line.is_empty()) {}
    let page = page.await;
    connection.write_all(format!("HTTP/1.0 200 OK\r\n\r\n{page}").as_bytes()).await
}

async fn get(server: SocketAddr) -> io::Result<String> {
    let mut connection = TcpStream::connect(server).await?;
    connection.write_all(b"GET / HTTP/1.0\r\n\r\n").await?;
    let mut response = String::new();
    connection.read_to_string(&mut response).await?;
    Ok(response)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let slow_page = async || {
        sleep(Duration::from_millis(500)).await;
        "hello".to_owned()
    };
    for patience in [PATIENCE, Duration::from_millis(100)] {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let request = tokio::spawn(get(listener.local_addr()?));
        let stop = CancellationToken::new();
        let server = tokio::spawn(serve(listener, slow_page, stop.clone(), patience));
        sleep(Duration::from_millis(200)).await;
        println!("stop; open requests have {patience:?}");
        stop.cancel();
        println!("{} cancelled; the client received {:?}", server.await?, request.await??);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::pending;
    use tokio::sync::watch;

    #[tokio::test]
    async fn an_open_request_ends_while_new_ones_are_refused() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (is_ready, ready) = watch::channel(false);
        let page = move || {
            let mut ready = ready.clone();
            async move { format!("ready: {}", *ready.wait_for(|ready| *ready).await.unwrap()) }
        };
        let stop = CancellationToken::new();
        let server = tokio::spawn(serve(listener, page, stop.clone(), PATIENCE));
        let request = tokio::spawn(get(address));
        while is_ready.receiver_count() < 2 {
            tokio::task::yield_now().await; // until the request is open
        }
        stop.cancel();
        tokio::task::yield_now().await;
        get(address).await.unwrap_err();
        is_ready.send(true).unwrap();
        assert!(request.await.unwrap().unwrap().ends_with("ready: true"));
        assert_eq!(server.await.unwrap(), 0);
    }

    #[tokio::test]
    async fn a_request_that_does_not_end_is_cancelled() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let request = tokio::spawn(get(listener.local_addr().unwrap()));
        let stop = CancellationToken::new();
        let stopper = stop.clone();
        let page = move || {
            let stop = stopper.clone();
            async move {
                stop.cancel();
                pending().await
            }
        };
        assert_eq!(serve(listener, page, stop, Duration::from_millis(1)).await, 1);
        assert_eq!(request.await.unwrap().unwrap(), "");
    }
}
