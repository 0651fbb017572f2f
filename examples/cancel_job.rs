//! Cancels a job that blocks a thread. Only the job itself can end such a thread, so it comes with a way to stop it.

use std::error::Error;
use std::io::{self, Read};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::time::Duration;
use tokio::task::JoinError;

/// Runs a job in the background until it is done or `cancelled` is. Then the caller gets `None` at once, and `stop`
/// makes the job end soon. Any future can cancel: a timer, a channel, a token, or `pending()`, which never does.
async fn run<T: Send + 'static>(
    job: impl FnOnce() -> T + Send + 'static,
    stop: impl FnOnce(),
    cancelled: impl Future,
) -> Result<Option<T>, JoinError> {
    tokio::select! {
        result = tokio::task::spawn_blocking(job) => result.map(Some),
        _ = cancelled => {
            stop();
            Ok(None)
        }
    }
}

/// Reads all that a server sends. Closing the connection stops it.
async fn read(mut connection: TcpStream, cancelled: impl Future) -> io::Result<Option<String>> {
    let to_stop = connection.try_clone()?;
    let job = move || {
        let mut text = String::new();
        connection.read_to_string(&mut text).map(|_| text)
    };
    let stop = || {
        let _ = to_stop.shutdown(Shutdown::Both); // fails if the server was faster
    };
    run(job, stop, cancelled).await?.transpose()
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let silent_server = TcpListener::bind("127.0.0.1:0")?;
    let connection =
        tokio::net::TcpStream::connect(silent_server.local_addr()?).await?.into_std()?;
    connection.set_nonblocking(false)?;
    match read(connection, tokio::time::sleep(Duration::from_millis(500))).await? {
        Some(text) => println!("the server sent {text:?}"),
        None => println!("cancelled: the server sent nothing for half a second"),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::{pending, ready};
    use std::io::Write;

    #[tokio::test]
    async fn a_job_that_is_not_cancelled_returns_its_result() {
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        let connection = TcpStream::connect(server.local_addr().unwrap()).unwrap();
        server.accept().unwrap().0.write_all(b"hello").unwrap();
        assert_eq!(read(connection, pending::<()>()).await.unwrap().unwrap(), "hello");
    }

    #[tokio::test]
    async fn a_cancelled_job_releases_its_caller_and_ends() {
        let (ended, job_ended) = tokio::sync::oneshot::channel();
        let (stop, stopped) = std::sync::mpsc::channel::<()>();
        let job = move || {
            stopped.recv().unwrap_err(); // blocks until `stop` is dropped
            ended.send(()).unwrap();
        };
        assert_eq!(run(job, || drop(stop), ready(())).await.unwrap(), None);
        job_ended.await.unwrap();
    }
}
