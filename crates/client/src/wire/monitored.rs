//! Watches the bytes of a connection to another node, and fails the connection once that node has gone silent.
//!
//! HTTP/2 pings make an idle node respond. They cannot decide alone, because on a slow link a ping and its response wait
//! behind other data. So any byte that arrives counts, and the bytes that were sent get time to leave.

use super::dial::NodeDialOptions;
use super::http2_settings::{self, MAX_CONCURRENT_STREAMS, SETTINGS_BYTES_MAX};
use super::timeout_backoff::TIMEOUT_MAX;
use std::io::{Error, ErrorKind, IoSlice, Result};
use std::pin::Pin;
use std::sync::atomic::AtomicBool;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;
use tokio::time::{Instant, Sleep, sleep};

/// The lowest rate at which sent bytes are expected to leave, in bytes per second.
const UPLOAD_RATE_MIN: f64 = 64_000.0;
/// A timer that fires this late shows that this node lacks CPU time, so the silence may be its own fault.
const STARVED_LATENESS: Duration = Duration::from_millis(100);
/// An extended silence limit is halved each time that the node has responded promptly for this long.
const BACKOFF_HALF_LIFE: Duration = Duration::from_secs(5);

/// What has been observed on a connection.
#[derive(Debug, Default)]
pub struct ConnectionStatus {
    /// Whether a TCP handshake has begun but not succeeded. Kernels complete it even for a starved process.
    pub(super) is_unreachable: AtomicBool,
    streams_max: watch::Sender<Option<u32>>,
}

impl ConnectionStatus {
    /// Returns the other node's limit on concurrent calls, once that has arrived.
    pub fn streams_max(&self) -> Option<u32> {
        *self.streams_max.borrow()
    }

    /// Waits until the other node's settings have arrived, or the connection has closed.
    pub async fn until_settings_arrive(&self) {
        // This cannot fail, because `self` holds the sender.
        let _ = self.streams_max.subscribe().wait_for(Option::is_some).await;
    }
}

pub(super) struct MonitoredStream<S> {
    stream: S,
    options: NodeDialOptions,
    /// The bytes written before the first flush. They leave together, so the server sees the settings with the preface.
    first_writes: Option<Vec<u8>>,
    /// The bytes read so far, until they contain the server's settings.
    first_reads: Option<Vec<u8>>,
    timer: Pin<Box<Sleep>>,
    awaits_pong: bool,
    last_read_at: Instant,
    prompt_since: Instant,
    written_since_read: usize,
    /// The time until which sent bytes may still be on their way.
    uploading_until: Instant,
}

impl<S> MonitoredStream<S> {
    pub fn new(stream: S, options: NodeDialOptions) -> Self {
        let now = Instant::now();
        Self {
            stream,
            first_writes: options.carries_entries.then(Vec::new),
            first_reads: Some(Vec::new()),
            timer: Box::pin(sleep(options.ping_after())),
            awaits_pong: false,
            last_read_at: now,
            prompt_since: now,
            written_since_read: 0,
            uploading_until: now,
            options,
        }
    }

    fn record_read(&mut self, bytes: &[u8]) {
        let now = Instant::now();
        if now > self.last_read_at + self.options.silence_max {
            self.prompt_since = now;
        }
        self.last_read_at = now;
        self.written_since_read = 0;
        if std::mem::take(&mut self.awaits_pong) {
            self.timer.as_mut().reset(now + self.options.ping_after());
        }
        let Some(first) = &mut self.first_reads else { return };
        first.extend(bytes.iter().take(SETTINGS_BYTES_MAX));
        let settings = http2_settings::payload(first);
        if settings.is_some() || first.len() >= SETTINGS_BYTES_MAX {
            let limit = settings.and_then(|it| http2_settings::value(it, MAX_CONCURRENT_STREAMS));
            self.options.status.streams_max.send_replace(Some(limit.unwrap_or(u32::MAX)));
            self.first_reads = None;
        }
    }

    fn record_write(&mut self, bytes: usize) {
        self.written_since_read += bytes;
        let needed = Duration::from_secs_f64(self.written_since_read as f64 / UPLOAD_RATE_MIN);
        let until = self.last_read_at + needed.min(self.options.upload_max);
        self.uploading_until = self.uploading_until.max(until);
    }

    fn silence_limit(&self) -> Duration {
        let prompt_for = self.last_read_at.duration_since(self.prompt_since);
        let halvings = prompt_for.div_duration_f64(BACKOFF_HALF_LIFE) as u32;
        let factor = self.options.backoff_factor.checked_shr(halvings).unwrap_or(0);
        self.options.silence_max * factor.max(1)
    }

    /// Resolves once the other node has been silent for too long.
    fn poll_silence(&mut self, cx: &mut Context<'_>) -> Poll<Error> {
        loop {
            ready!(self.timer.as_mut().poll(cx));
            let now = Instant::now();
            let limit = self.silence_limit();
            let ping_after = self.options.ping_after();
            let ping_leaves_at = self.uploading_until.max(self.last_read_at + ping_after);
            let is_excused = now > self.timer.deadline() + STARVED_LATENESS
                && now < self.last_read_at + TIMEOUT_MAX;
            if now < ping_leaves_at {
                self.awaits_pong = false;
                self.timer.as_mut().reset(ping_leaves_at);
            } else if self.awaits_pong && !is_excused {
                self.options.record_timeout();
                let message = format!("no response to pings within {limit:?}");
                return Poll::Ready(Error::new(ErrorKind::TimedOut, message));
            } else {
                // Count from now, because this thread may have been late in sending the ping.
                self.awaits_pong = true;
                self.timer.as_mut().reset(now + limit.saturating_sub(ping_after));
            }
        }
    }

    /// Fails a pending operation if the other node is silent. Writes need this too, because they can hold up reads.
    fn or_silence<T>(&mut self, polled: Poll<Result<T>>, cx: &mut Context<'_>) -> Poll<Result<T>> {
        if polled.is_ready() { polled } else { self.poll_silence(cx).map(Err) }
    }
}

impl<S> Drop for MonitoredStream<S> {
    fn drop(&mut self) {
        if self.first_reads.is_some() {
            // Release the calls that wait for the settings, so that they get the connection's error.
            self.options.status.streams_max.send_replace(Some(u32::MAX));
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for MonitoredStream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<Result<()>> {
        let this = self.get_mut();
        let before = buffer.filled().len();
        let polled = Pin::new(&mut this.stream).poll_read(cx, buffer);
        ready!(this.or_silence(polled, cx))?;
        this.record_read(&buffer.filled()[before..]);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for MonitoredStream<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<Result<usize>> {
        let this = self.get_mut();
        if let Some(first) = &mut this.first_writes {
            return Poll::Ready(std::io::Write::write_vectored(first, parts));
        }
        let polled = Pin::new(&mut this.stream).poll_write_vectored(cx, parts);
        let written = ready!(this.or_silence(polled, cx))?;
        this.record_write(written);
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        let this = self.get_mut();
        while let Some(first) = this.first_writes.as_mut().filter(|first| !first.is_empty()) {
            let written = ready!(Pin::new(&mut this.stream).poll_write(cx, first))?;
            if written == 0 {
                return Poll::Ready(Err(ErrorKind::WriteZero.into()));
            }
            first.drain(..written);
        }
        this.first_writes = None;
        let polled = Pin::new(&mut this.stream).poll_flush(cx);
        this.or_silence(polled, cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        let this = self.get_mut();
        let polled = Pin::new(&mut this.stream).poll_shutdown(cx);
        this.or_silence(polled, cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    const SECOND: Duration = Duration::from_secs(1);

    /// Talks to a node that responds promptly for a while, and then not at all. Returns how long it may be silent.
    async fn tolerated_seconds(backoff_factor: u32, prompt_seconds: u32, upload: usize) -> u64 {
        let (near, mut far) = duplex(1 << 20);
        let options = NodeDialOptions { backoff_factor, ..NodeDialOptions::new(SECOND, SECOND) };
        let mut near = MonitoredStream::new(near, options);
        for _ in 0..2 * prompt_seconds {
            sleep(SECOND / 2).await;
            far.write_u8(0).await.unwrap();
            near.read_u8().await.unwrap();
        }
        let silent_since = Instant::now();
        near.write_all(&vec![0; upload]).await.unwrap();
        assert_eq!(near.read_u8().await.unwrap_err().kind(), ErrorKind::TimedOut);
        silent_since.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_request_gets_time_to_cross_a_slow_link() {
        assert_eq!(tolerated_seconds(1, 3, 100).await, 1);
        assert_eq!(tolerated_seconds(1, 3, 640_000).await, 10);
    }

    #[tokio::test(start_paused = true)]
    async fn an_extended_limit_returns_to_normal() {
        assert_eq!(tolerated_seconds(4, 0, 0).await, 4);
        assert_eq!(tolerated_seconds(4, 6, 0).await, 2);
        assert_eq!(tolerated_seconds(4, 200, 0).await, 1);
    }
}
