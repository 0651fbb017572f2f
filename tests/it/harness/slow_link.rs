//! A TCP proxy that delays what it passes to its target.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

/// Accepts connections until the process ends.
pub struct SlowLink {
    pub addr: SocketAddr,
    delay_ms: Arc<AtomicU64>,
}

impl SlowLink {
    /// Starts without a delay.
    pub fn to(target: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let link = Self { addr: listener.local_addr().unwrap(), delay_ms: Arc::default() };
        let target = target.to_owned();
        let delay_ms = Arc::clone(&link.delay_ms);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                // While the target does not listen, the client's connection closes.
                let _ = connect(client, &target, &delay_ms);
            }
        });
        link
    }

    /// Delays the bytes that arrive from now on.
    pub fn delay(&self, delay: Duration) {
        self.delay_ms.store(delay.as_millis() as u64, Ordering::Relaxed);
    }
}

fn connect(client: TcpStream, target: &str, delay_ms: &Arc<AtomicU64>) -> io::Result<()> {
    let server = TcpStream::connect(target)?;
    pass(server.try_clone()?, client.try_clone()?, Arc::default())?;
    pass(client, server, Arc::clone(delay_ms))
}

/// Reads and writes on two threads, so that the delays of several reads do not add up.
fn pass(mut from: TcpStream, mut to: TcpStream, delay_ms: Arc<AtomicU64>) -> io::Result<()> {
    to.set_nodelay(true)?;
    let (queue, queued) = mpsc::channel();
    thread::spawn(move || {
        let mut buffer = vec![0; 65_536];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            let due = Instant::now() + Duration::from_millis(delay_ms.load(Ordering::Relaxed));
            if queue.send((due, buffer[..length].to_vec())).is_err() {
                break;
            }
        }
    });
    thread::spawn(move || {
        let _ = queued.iter().try_for_each(|(due, bytes): (Instant, Vec<u8>)| {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            to.write_all(&bytes)
        });
        let _ = to.shutdown(Shutdown::Both);
    });
    Ok(())
}
