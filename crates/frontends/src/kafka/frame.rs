//! The framing of requests and responses, each of which consists of a length, a header and a message.

use super::fields::{FatalRequestError, KafkaFieldReader, KafkaFieldWriter};
use super::memory::{
    MemoryReservation, RequestMemoryLimiter, ReservationFuture, UNRESERVED_BYTES_MAX,
};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use duramen_net::request_body::{RequestBodyReadError, RequestMemoryAndTimeLimiter};
use duramen_observe::metrics::Outcome;
use futures_util::FutureExt;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::{Instant, Sleep};
use tokio_util::io::poll_read_buf;

/// The size of the length prefix.
const PREFIX_BYTES: usize = 4;
/// The minimum header size, which covers the API key, version and correlation id.
const HEADER_BYTES_MIN: usize = 8;
/// The maximum size of a raw SASL token. A token of this size and its length prefix need no memory reservation.
const RAW_TOKEN_BYTES_MAX: usize = UNRESERVED_BYTES_MAX - PREFIX_BYTES;
/// The first bytes of a TLS handshake.
const TLS_HANDSHAKE: [u8; 2] = [22, 3];
/// The read buffer size of an idle connection.
const READ_BYTES: usize = 4 << 10;
/// The buffer space that is allocated in advance for a request that has no memory reservation.
const RESERVED_BYTES_MAX: usize = 256 << 10;
/// A request that arrives at a lower rate than this takes its memory from the pool for slow requests.
const SLOW_BYTES_PER_SECOND: f64 = (1 << 20) as f64;
/// How long a client may stall in the middle of a request while other requests wait for the memory it has reserved.
const STALL_TIMEOUT: Duration = Duration::from_secs(3);
/// How often a request that has been stalled for `STALL_TIMEOUT` checks whether other requests are waiting for its
/// memory.
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// An error that ends reading from a connection.
#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    /// The bytes are not a valid request.
    #[error(transparent)]
    Request(#[from] FatalRequestError),
    /// The request takes too long to arrive, or needs too much memory.
    #[error(transparent)]
    Body(#[from] RequestBodyReadError),
    /// The connection broke.
    #[error(transparent)]
    Broken(#[from] io::Error),
}

/// A request without its length prefix.
#[derive(Debug)]
pub struct RequestFrame {
    pub bytes: Bytes,
    /// The memory reservation of a large request, which must be held until its response is ready.
    pub reservation: Option<MemoryReservation>,
}

/// Reads the request frames from a connection.
pub struct RequestFrameReader<S> {
    /// The connection, to which responses are written.
    pub stream: S,
    /// Whether the client must authenticate but has not done so yet. Such a client may not reserve request memory,
    /// because other clients would have to wait for that memory. Its incomplete requests count against the budget that
    /// the other ports use instead. When that budget is exhausted, the oldest request is rejected.
    pub is_unauthenticated: bool,
    /// Whether the next frame is a raw SASL token, which has no header and a much lower size limit than a request.
    pub expects_raw_token: bool,
    buffer: BytesMut,
    /// The room that a read should have, so that a request like the last one needs no second read.
    read_bytes_min: usize,
    limiter: RequestMemoryAndTimeLimiter,
    memory: RequestMemoryLimiter,
    pending_reservation: Option<ReservationFuture>,
    /// The memory reserved for the request that is arriving.
    reservation: Option<MemoryReservation>,
    /// When a read of the current large request first had to wait for the client. Waiting for memory resets it.
    arriving_since: Option<Instant>,
    /// Whether the previous large request was slow. The next one can seem fast because its first part has piled up in
    /// the socket.
    was_slow: bool,
    /// A timer that runs while a request with reserved memory is stalled.
    stall_timer: Option<Pin<Box<Sleep>>>,
    bytes_max: usize,
}

impl<S: AsyncRead + Unpin> RequestFrameReader<S> {
    /// Creates a reader that accepts requests of at most `bytes_max` bytes.
    pub fn new(
        stream: S,
        limiter: RequestMemoryAndTimeLimiter,
        memory: RequestMemoryLimiter,
        bytes_max: usize,
    ) -> Self {
        let buffer = BytesMut::new();
        let reserving = None;
        let reservation = None;
        Self {
            stream,
            is_unauthenticated: false,
            expects_raw_token: false,
            buffer,
            read_bytes_min: READ_BYTES / 2,
            limiter,
            memory,
            pending_reservation: reserving,
            reservation,
            arriving_since: None,
            was_slow: false,
            stall_timer: None,
            bytes_max,
        }
    }

    /// Returns the next request, or `None` once the client has closed the connection. This method is cancel safe.
    ///
    /// # Errors
    /// After any [`FrameError`], the connection is unusable.
    pub async fn next(&mut self) -> Result<Option<RequestFrame>, FrameError> {
        poll_fn(|cx| self.poll_next(cx)).await
    }

    /// Returns whether any input has arrived that [`RequestFrameReader::next`] has yet to return. The end of the
    /// connection counts as input.
    pub fn has_input(&mut self) -> bool {
        !self.buffer.is_empty() || {
            // Bypass tokio's cooperative budget, because a task that has exhausted it would see no input.
            let read = tokio::task::unconstrained(self.stream.read_buf(&mut self.buffer));
            read.now_or_never().is_some()
        }
    }

    /// Resolves when the connection closes without a further request. This method is cancel safe.
    pub async fn wait_closed(&mut self) {
        if !self.buffer.is_empty()
            || matches!(self.stream.read_buf(&mut self.buffer).await, Ok(1..))
        {
            std::future::pending().await
        }
    }

    fn poll_next(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<RequestFrame>, FrameError>> {
        loop {
            let wanted = self.next_frame_len()?;
            let is_large = wanted > UNRESERVED_BYTES_MAX;
            // The first part of a request needs no reservation. It shows how fast the client sends.
            if is_large && !self.is_unauthenticated && self.buffer.len() >= UNRESERVED_BYTES_MAX {
                ready!(self.poll_reserve(wanted, cx));
            }
            if wanted > PREFIX_BYTES && self.buffer.len() >= wanted {
                return Poll::Ready(Ok(Some(self.take(wanted))));
            }
            // Charge an unauthenticated client's bytes to the request budget before each read. Charging them only when
            // a read has to wait would miss a client that sends without a pause.
            if is_large
                && self.is_unauthenticated
                && let Poll::Ready(error) = self.limiter.poll(self.buffer.len(), cx)
            {
                return Poll::Ready(Err(error.into()));
            }
            let most = self.prepare_read(wanted);
            match poll_read_buf(Pin::new(&mut self.stream), cx, &mut (&mut self.buffer).limit(most))
            {
                Poll::Ready(Ok(0)) if self.buffer.is_empty() => return Poll::Ready(Ok(None)),
                Poll::Ready(Ok(0)) => {
                    return Poll::Ready(Err(truncated_frame_error(wanted, self.buffer.len())));
                }
                Poll::Ready(read) => {
                    read?;
                    self.stall_timer = None;
                }
                Poll::Pending if self.buffer.is_empty() => return Poll::Pending,
                Poll::Pending => {
                    if is_large {
                        self.note_wait_for_client();
                    }
                    self.check_stalled(wanted - PREFIX_BYTES, cx)?;
                    let counted = if self.is_unauthenticated { self.buffer.len() } else { 0 };
                    return Poll::Ready(Err(ready!(self.limiter.poll(counted, cx)).into()));
                }
            }
        }
    }

    /// Makes room in the buffer for the next read of a frame of `wanted` bytes. Returns how much that read may take.
    fn prepare_read(&mut self, wanted: usize) -> usize {
        let arrived = self.buffer.len();
        let missing = wanted - arrived;
        if wanted <= UNRESERVED_BYTES_MAX {
            // Earlier requests still use the buffer, so each `reserve` allocates another. Small ones can share it.
            if self.buffer.capacity() - arrived < missing.max(self.read_bytes_min) {
                self.buffer.reserve(missing.max(READ_BYTES / 2));
            }
            return UNRESERVED_BYTES_MAX;
        }
        let step = if self.reservation.is_some() {
            // Growing the buffer in steps would copy the request several times.
            missing
        } else if self.is_unauthenticated {
            missing.min(RESERVED_BYTES_MAX.max(arrived))
        } else {
            UNRESERVED_BYTES_MAX - arrived
        };
        self.buffer.reserve(step);
        step
    }

    /// Measures the rate of a large request, and moves its reservation out of the way of others if it is slow.
    fn note_wait_for_client(&mut self) {
        self.arriving_since.get_or_insert_with(Instant::now);
        if self.is_slow()
            && let Some(reservation) = &mut self.reservation
        {
            self.memory.move_to_slow_pool(reservation);
        }
    }

    fn is_slow(&self) -> bool {
        let elapsed = self.arriving_since.map_or(Duration::ZERO, |since| since.elapsed());
        elapsed.as_secs_f64() * SLOW_BYTES_PER_SECOND > self.buffer.len() as f64
    }

    /// Reserves memory for the request that is arriving. Returns `Pending` until enough memory is available.
    fn poll_reserve(&mut self, wanted: usize, cx: &mut Context<'_>) -> Poll<()> {
        if self.reservation.is_none() {
            // Stop the timeout for receiving the request while the node waits for memory. The timeout starts again when
            // the node resumes reading.
            self.limiter.complete();
            let bytes = wanted - PREFIX_BYTES;
            let is_slow = self.was_slow || self.is_slow();
            self.arriving_since = None;
            let reserving = self.pending_reservation.get_or_insert_with(|| {
                if is_slow {
                    self.memory.reserve_for_slow_client(bytes)
                } else {
                    self.memory.reserve(bytes)
                }
            });
            self.reservation = Some(ready!(reserving.as_mut().poll(cx)));
            self.pending_reservation = None;
        }
        Poll::Ready(())
    }

    /// Fails if the client has stalled in the middle of a request while other requests wait for the memory that it has
    /// reserved. `bytes` is the size of the stalled request.
    fn check_stalled(
        &mut self,
        bytes: usize,
        cx: &mut Context<'_>,
    ) -> Result<(), FatalRequestError> {
        let Some(reservation) = &self.reservation else { return Ok(()) };
        let silence =
            self.stall_timer.get_or_insert_with(|| Box::pin(tokio::time::sleep(STALL_TIMEOUT)));
        while silence.as_mut().poll(cx).is_ready() {
            if reservation.has_waiters() {
                return Err(FatalRequestError::Invalid(format!(
                    "it sent nothing for {STALL_TIMEOUT:?} within a request of {bytes} bytes, while others waited \
                     for that memory; send the request again"
                )));
            }
            silence.as_mut().reset(Instant::now() + STALL_CHECK_INTERVAL);
        }
        Ok(())
    }

    /// Returns the size of the next request including its prefix, or the prefix size if the prefix has not arrived yet.
    fn next_frame_len(&self) -> Result<usize, FatalRequestError> {
        let Some(prefix) = self.buffer.first_chunk::<PREFIX_BYTES>() else {
            return Ok(PREFIX_BYTES);
        };
        let length = i32::from_be_bytes(*prefix);
        match usize::try_from(length) {
            Ok(length @ 1..=RAW_TOKEN_BYTES_MAX) if self.expects_raw_token => {
                Ok(PREFIX_BYTES + length)
            }
            _ if self.expects_raw_token => Err(FatalRequestError::Invalid(format!(
                "after SaslHandshake 0 it announced a SASL token of {length} bytes, and the limit is 1 to \
                 {RAW_TOKEN_BYTES_MAX}"
            ))),
            Ok(length) if (HEADER_BYTES_MIN..=self.bytes_max).contains(&length) => {
                Ok(PREFIX_BYTES + length)
            }
            _ if prefix[..2] == TLS_HANDSHAKE => Err(FatalRequestError::Invalid(
                "it speaks TLS, and this port does not (--tls-dir)".into(),
            )),
            Ok(length) if length > self.bytes_max && prefix[0] < b' ' => {
                Err(FatalRequestError::Invalid(format!(
                    "a request has {length} bytes, over the limit of {} (kafka.request_bytes_max); send less at once",
                    self.bytes_max
                )))
            }
            _ => Err(FatalRequestError::Invalid("it does not speak Kafka's protocol".into())),
        }
    }

    fn take(&mut self, wanted: usize) -> RequestFrame {
        self.limiter.complete();
        if wanted > UNRESERVED_BYTES_MAX {
            self.was_slow = self.is_slow();
        }
        self.arriving_since = None;
        self.read_bytes_min = (2 * wanted).min(READ_BYTES / 2);
        let mut frame = self.buffer.split_to(wanted).freeze();
        if wanted > UNRESERVED_BYTES_MAX || wanted > READ_BYTES && self.buffer.is_empty() {
            // Copy the remainder, because it would otherwise keep the large request's allocation alive.
            self.buffer = BytesMut::from(&self.buffer[..]);
        }
        frame.advance(PREFIX_BYTES);
        RequestFrame { bytes: frame, reservation: self.reservation.take() }
    }
}

fn truncated_frame_error(wanted: usize, has: usize) -> FrameError {
    FatalRequestError::Invalid(format!(
        "the connection ended {} bytes before the end of a request",
        wanted - has
    ))
    .into()
}

/// A request whose common header fields have been parsed.
#[derive(Debug, Clone)]
pub struct KafkaRequest {
    /// The API key.
    pub key: i16,
    /// The API version.
    pub version: i16,
    /// The correlation id, which is echoed in the response.
    pub correlation_id: i32,
    /// The remaining bytes: the client id and the message.
    rest: Bytes,
}

impl KafkaRequest {
    /// Reads the part of the header that all versions have.
    pub fn of(frame: Bytes) -> Result<Self, FatalRequestError> {
        let mut reader = KafkaFieldReader::new(frame, false);
        let key = reader.i16()?;
        let version = reader.i16()?;
        let correlation_id = reader.i32()?;
        Ok(Self { key, version, correlation_id, rest: reader.rest().clone() })
    }

    /// Returns the client id.
    pub fn client_id(&self) -> Result<String, FatalRequestError> {
        let name = KafkaFieldReader::new(self.rest.clone(), false).text()?;
        Ok(name.map(|name| name.to_string()).unwrap_or_default())
    }

    /// Returns the client id without copying or checking it. It is empty if the request has none.
    pub fn raw_client_id(&self) -> &[u8] {
        let id = self.rest.split_first_chunk().and_then(|(length, rest)| {
            rest.get(..usize::try_from(i16::from_be_bytes(*length)).ok()?)
        });
        id.unwrap_or_default()
    }

    /// Returns a reader for the message that follows the header.
    pub fn message(&self, is_flexible: bool) -> Result<KafkaFieldReader, FatalRequestError> {
        let mut id = KafkaFieldReader::new(self.rest.clone(), false);
        id.text()?;
        let mut message = KafkaFieldReader::new(id.rest().clone(), is_flexible);
        message.skip_tagged_fields()?;
        Ok(message)
    }
}

/// An encoded response, ready to be written.
#[derive(Debug, Clone)]
pub struct ResponseFrame {
    parts: VecDeque<Bytes>,
    /// The outcome to record in metrics.
    pub outcome: Outcome,
}

impl Default for ResponseFrame {
    /// Returns an empty response, for a client that expects none.
    fn default() -> Self {
        Self { parts: VecDeque::new(), outcome: Outcome::Ok }
    }
}

impl ResponseFrame {
    /// Frames the response to `request`. `has_tags` selects the newer header format, which has tagged fields.
    pub fn new(request: &KafkaRequest, has_tags: bool, message: Vec<Bytes>) -> Self {
        Self::finish(Self::begin(request, has_tags), message)
    }

    /// Returns a writer with the header of the response to `request`. A message without records can follow in the same
    /// buffer, if it has tagged fields exactly when its header does.
    pub fn begin(request: &KafkaRequest, has_tags: bool) -> KafkaFieldWriter {
        let mut head = KafkaFieldWriter::new(has_tags);
        head.i32(0); // the length
        head.i32(request.correlation_id);
        head.end_struct();
        head
    }

    /// Builds the response from the writer that [`ResponseFrame::begin`] returned, followed by the buffers in `rest`.
    pub fn finish(head: KafkaFieldWriter, rest: Vec<Bytes>) -> Self {
        let mut head = head.into_buffer();
        let bytes = head.len() - PREFIX_BYTES + rest.iter().map(Bytes::len).sum::<usize>();
        head[..PREFIX_BYTES].copy_from_slice(&(bytes as i32).to_be_bytes());
        Self { parts: std::iter::once(head.freeze()).chain(rest).collect(), outcome: Outcome::Ok }
    }

    /// Frames a raw SASL token, which has a length but no header.
    pub fn raw_token(token: Bytes) -> Self {
        let mut frame = BytesMut::with_capacity(PREFIX_BYTES + token.len());
        frame.put_i32(token.len() as i32);
        frame.put(token);
        Self { parts: [frame.freeze()].into(), outcome: Outcome::Ok }
    }

    /// Sets the outcome that metrics record for the response.
    #[must_use]
    pub fn with_outcome(self, outcome: Outcome) -> Self {
        Self { outcome, ..self }
    }

    /// Appends another response to this one.
    pub fn push(&mut self, next: Self) {
        self.parts.extend(next.parts);
    }
}

impl Buf for ResponseFrame {
    fn remaining(&self) -> usize {
        self.parts.iter().map(Bytes::len).sum()
    }

    fn chunk(&self) -> &[u8] {
        self.parts.front().map_or(&[], |part| part)
    }

    fn chunks_vectored<'b>(&'b self, slices: &mut [IoSlice<'b>]) -> usize {
        let filled = slices.iter_mut().zip(&self.parts);
        filled.map(|(slice, part)| *slice = IoSlice::new(part)).count()
    }

    fn advance(&mut self, mut count: usize) {
        while let Some(part) = self.parts.front_mut() {
            let here = count.min(part.len());
            part.advance(here);
            count -= here;
            if !part.is_empty() {
                return;
            }
            self.parts.pop_front();
        }
        assert_eq!(count, 0, "cannot advance past the end of the response");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kafka::PROTOCOL;
    use duramen_model::memory::MemoryPool;
    use duramen_net::request_body::BodyMemoryBudget;
    use futures_util::FutureExt;
    use tokio::io::{AsyncWriteExt, duplex};

    const LONG: Duration = Duration::from_secs(600);

    fn pools(request_bytes_max: usize) -> RequestMemoryLimiter {
        RequestMemoryLimiter::new(request_bytes_max, &MemoryPool::default())
    }

    fn frame(length: usize) -> Vec<u8> {
        [&(length as u32).to_be_bytes()[..], &vec![7; length]].concat()
    }

    #[tokio::test]
    #[allow(clippy::disallowed_methods, reason = "a task of a test")]
    async fn requests_are_found_however_their_bytes_arrive() {
        let all = [frame(8), frame(5_000), frame(9), frame(200_000)].concat();
        for piece in [1, 3, 4_099, 1 << 20] {
            let (mut client, server) = duplex(1 << 16);
            let arriving = BodyMemoryBudget::new(usize::MAX).frame_limiter(&PROTOCOL, LONG);
            let mut frames = RequestFrameReader::new(server, arriving, pools(1 << 20), 1 << 20);
            let sent = all.clone();
            tokio::spawn(async move {
                for part in sent.chunks(piece) {
                    client.write_all(part).await.unwrap();
                }
            });
            for length in [8, 5_000, 9, 200_000] {
                assert_eq!(frames.next().await.unwrap().unwrap().bytes.len(), length);
            }
            assert!(frames.next().await.unwrap().is_none(), "closed between two requests");
        }
    }

    #[tokio::test]
    async fn a_malformed_oversized_or_truncated_request_is_an_error() {
        for (sent, expected) in [
            (b"GET / HTTP/1.1\r\n".to_vec(), "does not speak Kafka's protocol"),
            (vec![0, 0, 0, 3, 0, 0, 0], "does not speak Kafka's protocol"),
            (vec![0, 0, 3, 0xe9, 0, 0, 0], "1001 bytes, over the limit of 1000"),
            (frame(20)[..20].to_vec(), "ended 4 bytes before the end of a request"),
        ] {
            let arriving = BodyMemoryBudget::new(usize::MAX).frame_limiter(&PROTOCOL, LONG);
            let mut frames = RequestFrameReader::new(&sent[..], arriving, pools(1000), 1000);
            let error = frames.next().await.unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[tokio::test]
    async fn a_raw_token_needs_no_header_and_has_a_limit_of_its_own() {
        let too_long = RAW_TOKEN_BYTES_MAX + 1;
        for (length, is_read) in [(0, false), (1, true), (too_long - 1, true), (too_long, false)] {
            let sent = frame(length);
            let arriving = BodyMemoryBudget::new(usize::MAX).frame_limiter(&PROTOCOL, LONG);
            let mut frames = RequestFrameReader::new(&sent[..], arriving, pools(1 << 20), 1 << 20);
            frames.expects_raw_token = true;
            match frames.next().await {
                Ok(token) => assert!(is_read && token.unwrap().bytes.len() == length, "{length}"),
                Err(error) => assert!(!is_read && error.to_string().contains("SASL"), "{error}"),
            }
        }
    }

    #[tokio::test]
    async fn a_large_request_waits_for_memory_and_small_ones_do_not() {
        let memory = pools(32 << 20);
        let small = frame(100);
        let large = frame(3 << 20);
        let frames = |sent| {
            let arriving = BodyMemoryBudget::new(1 << 20).frame_limiter(&PROTOCOL, LONG);
            RequestFrameReader::<&[u8]>::new(sent, arriving, memory.clone(), 32 << 20)
        };
        let taken = memory.reserve(63 << 20).await;
        let mut waiting = frames(&large);
        assert!(waiting.next().now_or_never().is_none());
        assert!(waiting.buffer.len() <= UNRESERVED_BYTES_MAX, "the rest is left to the socket");
        assert!(frames(&small).next().await.unwrap().unwrap().reservation.is_none());
        drop(taken);
        let read = waiting.next().await.unwrap().unwrap();
        assert!(memory.reserve(63 << 20).now_or_never().is_none(), "the request holds its share");
        drop(read);
        drop(memory.reserve(64 << 20).await);
    }

    #[tokio::test]
    async fn an_ordinary_request_does_not_wait_behind_the_largest() {
        let memory = pools(100 << 20);
        let all = memory.reserve(200 << 20).await;
        assert!(memory.reserve(2 << 20).now_or_never().is_some());
        assert!(memory.reserve((2 << 20) + 1).now_or_never().is_none());
        assert!(!all.has_waiters(), "who gives up waits no longer");
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_client_loses_its_memory_only_while_others_wait_for_it() {
        let memory = pools(64 << 20);
        let (mut client, server) = duplex(1 << 16);
        let arriving = BodyMemoryBudget::new(usize::MAX).frame_limiter(&PROTOCOL, LONG);
        let mut frames = RequestFrameReader::new(server, arriving, memory.clone(), 64 << 20);
        client.write_u32(64 << 20).await.unwrap();
        client.write_all(&vec![0; UNRESERVED_BYTES_MAX - PREFIX_BYTES]).await.unwrap();
        let alone = tokio::time::timeout(5 * STALL_TIMEOUT, frames.next()).await;
        assert!(alone.is_err(), "nobody waits");
        assert!(
            memory.reserve(128 << 20).now_or_never().is_some(),
            "it has moved to the slow pool"
        );
        let mut other = memory.reserve_for_slow_client(65 << 20);
        assert!(other.as_mut().now_or_never().is_none());
        for _ in 0..5 {
            client.write_u8(0).await.unwrap();
            let slow = tokio::time::timeout(STALL_TIMEOUT / 2, frames.next()).await;
            assert!(slow.is_err(), "it is slow, not silent");
        }
        let error = frames.next().await.unwrap_err().to_string();
        assert!(error.contains("sent nothing for 3s"), "{error}");
        drop(frames);
        drop(other.await);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_uploads_stay_within_the_budget_and_leave_room_for_a_fast_one() {
        let budget = MemoryPool::new(8 << 20);
        let memory = RequestMemoryLimiter::new(100 << 20, &budget);
        let request = frame(1 << 20);
        let connect = || {
            let (client, server) = duplex(2 << 20);
            let arriving = BodyMemoryBudget::new(usize::MAX).frame_limiter(&PROTOCOL, LONG);
            (client, RequestFrameReader::new(server, arriving, memory.clone(), 100 << 20))
        };
        let mut slow: Vec<_> = (0..6).map(|_| connect()).collect();
        let (beginning, rest) = request.split_at(100_000);
        for piece in beginning.chunks(25_000) {
            for (client, frames) in &mut slow {
                client.write_all(piece).await.unwrap();
                assert!(frames.next().now_or_never().is_none());
            }
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
        assert_eq!(budget.used_bytes(), 2 << 20);

        let (mut client, mut frames) = connect();
        client.write_all(&request).await.unwrap();
        assert!(matches!(frames.next().now_or_never(), Some(Ok(Some(_)))));
        for (client, frames) in &mut slow {
            client.write_all(rest).await.unwrap();
            assert_eq!(frames.next().await.unwrap().unwrap().bytes.len(), 1 << 20);
        }
        assert_eq!(budget.used_bytes(), 0);
    }

    #[tokio::test]
    async fn requests_larger_than_the_budget_are_read_one_at_a_time() {
        let memory = RequestMemoryLimiter::new(100 << 20, &MemoryPool::new(8 << 20));
        let _first = memory.reserve(50 << 20).await;
        assert!(memory.reserve_for_slow_client(50 << 20).now_or_never().is_none());
        assert!(memory.reserve(1 << 20).now_or_never().is_some());
    }

    #[tokio::test]
    async fn an_unauthenticated_client_reserves_nothing_and_is_held_to_the_request_budget() {
        let large = frame(3 << 20);
        let memory = pools(32 << 20);
        let _all = memory.reserve(64 << 20).await;
        let arriving = BodyMemoryBudget::new(1 << 20).frame_limiter(&PROTOCOL, LONG);
        let mut frames = RequestFrameReader::new(&large[..], arriving, memory, 32 << 20);
        frames.is_unauthenticated = true;
        assert!(matches!(
            frames.next().await,
            Err(FrameError::Body(RequestBodyReadError::OverBudget { .. }))
        ));
    }

    #[test]
    fn an_answer_is_written_piece_by_piece() {
        let request = KafkaRequest::of(vec![0, 3, 0, 1, 0, 0, 0, 9].into()).unwrap();
        let message = vec![Bytes::from_static(b"ab"), Bytes::from_static(b"cde")];
        let mut response = ResponseFrame::new(&request, true, message);
        assert_eq!(response.remaining(), 14);
        response.advance(3);
        assert_eq!(response.chunk()[0], 10, "what follows the length");
        response.advance(7);
        assert_eq!(response.chunk(), b"b");
        let mut slices = [IoSlice::new(&[]), IoSlice::new(&[]), IoSlice::new(&[])];
        assert_eq!(response.chunks_vectored(&mut slices), 2);
        response.advance(4);
        assert_eq!(response.remaining(), 0);
    }
}
