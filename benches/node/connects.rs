//! Measures the cost of a connection, with clients that connect, send one request and disconnect. Also measures how
//! bursts of unfinished handshakes slow down a client that is already connected.

use bytes::Bytes;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_data_commands::bench::BenchError;
use duramen_data_commands::bench::load::{self, LoadGeneratorStats, MeasurementWindow};
use duramen_data_commands::bench::process::{ServerAddressAndCredentials, connect};
use duramen_model::{Clock, SystemClock};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

/// The number of connections in a burst, which is half of the concurrent handshakes that a port allows.
const BURST_CONNECTIONS: u32 = 256;
/// The interval between two bursts of connections.
const BURST_INTERVAL: Duration = Duration::from_millis(200);

/// The number of clients that reconnect at the same time.
const RECONNECTING_CLIENTS: usize = 8;
pub const RECORD_BYTES: usize = 100;

/// A load that opens connections.
#[derive(Debug, Clone, Copy)]
pub enum ConnectLoad {
    /// Clients that connect, send one request and disconnect.
    Reconnects,
    /// One producer that waits for each acknowledgement, while bursts of other clients connect, start a handshake and
    /// disconnect.
    DuringBursts,
}

impl ConnectLoad {
    pub const ALL: [Self; 2] = [Self::Reconnects, Self::DuringBursts];

    pub fn name(self) -> String {
        match self {
            Self::Reconnects => format!("connect, {RECONNECTING_CLIENTS} at a time"),
            Self::DuringBursts => {
                format!("p1-sync beside {BURST_CONNECTIONS} greetings each {BURST_INTERVAL:?}")
            }
        }
    }

    /// Runs the load. Also returns the number of clients that connected beside the measured one.
    pub async fn run(
        self,
        access: &ServerAddressAndCredentials,
        window: MeasurementWindow,
    ) -> Result<(LoadGeneratorStats, Option<u64>), BenchError> {
        match self {
            Self::Reconnects => Ok((measure_reconnects(access, window).await?, None)),
            Self::DuringBursts => {
                let (sample, visits) = measure_during_connect_bursts(access, window).await?;
                Ok((sample, Some(visits)))
            }
        }
    }
}

/// Connects, sends one request and disconnects.
async fn connect_and_request(access: &ServerAddressAndCredentials) -> Result<(), BenchError> {
    // Only a response proves that the node accepted the client. With TLS 1.3, the handshake alone does not.
    connect(access).await?.describe(pb::DescribeRequest { topic: "log".into() }).await?;
    Ok(())
}

/// Runs concurrent clients, each of which reconnects in a loop.
async fn measure_reconnects(
    access: &ServerAddressAndCredentials,
    window: MeasurementWindow,
) -> Result<LoadGeneratorStats, BenchError> {
    let clock = SystemClock::new();
    let stop = window.warmup + window.measured;
    let mut visitors = JoinSet::new();
    for _ in 0..RECONNECTING_CLIENTS {
        let access = access.clone();
        let clock = clock.clone();
        visitors.spawn(async move {
            let mut sample = LoadGeneratorStats::empty();
            let mut now = clock.monotonic();
            while now < stop {
                let started_at = now;
                connect_and_request(&access).await?;
                now = clock.monotonic();
                sample.count(1, started_at, now, window.warmup);
            }
            Ok::<_, BenchError>(sample)
        });
    }
    let mut sample = LoadGeneratorStats::empty();
    while let Some(result) = visitors.join_next().await {
        sample.merge(&result.expect("a client task does not panic")?);
    }
    sample.seconds = window.measured.as_secs_f64();
    Ok(sample)
}

/// Captures the first bytes that a client sends: the TLS ClientHello, or the HTTP/2 preface. Replaying them costs the
/// benchmark almost nothing, while the node has to compute a response.
async fn capture_handshake(access: &ServerAddressAndCredentials) -> Result<Vec<u8>, BenchError> {
    let error_context = "cannot capture a client's handshake";
    let listener = TcpListener::bind("127.0.0.1:0").await.map_err(BenchError::io(error_context))?;
    let addr = listener.local_addr().map_err(BenchError::io(error_context))?.to_string();
    let listening = async {
        let (mut stream, _) = listener.accept().await?;
        let mut captured = vec![0; 16 << 10];
        let length = stream.read(&mut captured).await?;
        captured.truncate(length);
        Ok(captured)
    };
    let here = ServerAddressAndCredentials { addr, ..access.clone() };
    // The listener never responds, so connecting is expected to fail.
    let (captured, _) = tokio::join!(listening, connect(&here));
    captured.map_err(BenchError::io(error_context))
}

/// Connects, sends the captured start of a handshake, reads the first byte of the response, and disconnects.
async fn replay_handshake(addr: &str, handshake: &[u8]) -> Result<(), BenchError> {
    let lost = || BenchError::io(format!("{addr} does not respond to a handshake"));
    let mut stream = TcpStream::connect(addr).await.map_err(lost())?;
    stream.write_all(handshake).await.map_err(lost())?;
    stream.read_u8().await.map_err(lost())?;
    Ok(())
}

/// Measures a producer that keeps one record in flight while, on another thread, bursts of clients connect, start a
/// handshake and disconnect. Also returns the number of those clients.
async fn measure_during_connect_bursts(
    access: &ServerAddressAndCredentials,
    window: MeasurementWindow,
) -> Result<(LoadGeneratorStats, u64), BenchError> {
    let handshake = capture_handshake(access).await?;
    let producer = load::connect_producers(access, 1).await?;
    let is_over = Arc::new(AtomicBool::new(false));
    let came = Arc::new(AtomicU64::new(0));
    let bursts = {
        let addr = access.addr.clone();
        let is_over = Arc::clone(&is_over);
        let came = Arc::clone(&came);
        std::thread::Builder::new()
            .name("crowds".into())
            .spawn(move || run_connect_bursts(&addr, handshake.into(), &is_over, &came))
            .map_err(BenchError::io("cannot start the thread for connection bursts"))?
    };
    let sample = load::lock_step(producer, false, RECORD_BYTES, window).await;
    is_over.store(true, Ordering::Relaxed);
    bursts.join().expect("the burst thread does not panic")?;
    Ok((sample?, came.load(Ordering::Relaxed)))
}

fn run_connect_bursts(
    addr: &str,
    handshake: Bytes,
    is_over: &AtomicBool,
    came: &AtomicU64,
) -> Result<(), BenchError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime =
        runtime.map_err(BenchError::io("cannot start the runtime for connection bursts"))?;
    runtime.block_on(async {
        let mut next = tokio::time::interval(BURST_INTERVAL);
        next.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        while !is_over.load(Ordering::Relaxed) {
            next.tick().await;
            let mut burst = JoinSet::new();
            for _ in 0..BURST_CONNECTIONS {
                let addr = addr.to_owned();
                let handshake = handshake.clone();
                burst.spawn(async move { replay_handshake(&addr, &handshake).await });
            }
            while let Some(result) = burst.join_next().await {
                result.expect("a handshake task does not panic")?;
                came.fetch_add(1, Ordering::Relaxed);
            }
        }
        Ok(())
    })
}
