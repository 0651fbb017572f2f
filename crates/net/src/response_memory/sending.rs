//! Charges encoded responses until the socket has taken them, and measures how quickly the client receives them.

use super::ledger::{ClientSpeed, LastProgress, Purpose};
use super::{ResponseAccount, ResponseCharge};
use bytes::{Buf, Bytes};
use http_body::{Body, Frame, SizeHint};
use parking_lot::Mutex;
use std::io::IoSlice;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::Instant;

/// Smaller responses are not charged, so that acknowledgements take no lock. The limits on connections and calls bound
/// their memory.
const CHARGED_BYTES_MIN: usize = 16 << 10;
/// A client counts as slow after it took this long to receive a response.
const SLOW_RESPONSE_TIME: Duration = Duration::from_secs(1);

/// The bytes of a response, which count against the pool until they are dropped.
#[derive(Debug)]
pub struct ChargedBuf<B> {
    bytes: B,
    transfer: Option<Box<Transfer>>,
}

impl<B: Buf> ChargedBuf<B> {
    /// Charges a whole response to its connection's account.
    pub fn new(bytes: B, account: &ResponseAccount) -> Self {
        let transfer = Transfer::begin(account, bytes.remaining(), &mut None);
        Self { bytes, transfer }
    }
}

impl<B: Buf> Buf for ChargedBuf<B> {
    fn remaining(&self) -> usize {
        self.bytes.remaining()
    }

    fn chunk(&self) -> &[u8] {
        self.bytes.chunk()
    }

    fn chunks_vectored<'b>(&'b self, slices: &mut [IoSlice<'b>]) -> usize {
        self.bytes.chunks_vectored(slices)
    }

    fn advance(&mut self, count: usize) {
        self.bytes.advance(count);
        if let Some(transfer) = &self.transfer {
            *transfer.progress.lock() = Instant::now();
        }
    }
}

/// The body of an HTTP or gRPC response, whose frames count against the pool until they are written.
#[derive(Debug)]
pub struct ChargedBody<B> {
    body: B,
    account: Option<ResponseAccount>,
    progress: Option<LastProgress>,
}

impl<B> ChargedBody<B> {
    /// Wraps a body. Without an account, nothing is charged.
    pub fn new(body: B, account: Option<ResponseAccount>) -> Self {
        Self { body, account, progress: None }
    }

    fn charge(&mut self, bytes: Bytes) -> ChargedBuf<Bytes> {
        let transfer = match &self.account {
            Some(account) => Transfer::begin(account, bytes.len(), &mut self.progress),
            None => None,
        };
        ChargedBuf { bytes, transfer }
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for ChargedBody<B> {
    type Data = ChargedBuf<Bytes>;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Self::Data>, Self::Error>>> {
        let polled = Pin::new(&mut self.body).poll_frame(cx);
        polled.map_ok(|frame| frame.map_data(|bytes| self.charge(bytes)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// A charged response on its way to the client.
#[derive(Debug)]
struct Transfer {
    account: ResponseAccount,
    started_at: Instant,
    progress: LastProgress,
    _charge: ResponseCharge,
}

impl Transfer {
    /// Returns `None` for a small response. `progress` belongs to the response's stream, so that a message does not
    /// count as stalled while the one before it is being sent.
    fn begin(
        account: &ResponseAccount,
        bytes: usize,
        progress: &mut Option<LastProgress>,
    ) -> Option<Box<Self>> {
        if bytes < CHARGED_BYTES_MIN {
            return None;
        }
        let started_at = Instant::now();
        let progress = Arc::clone(progress.get_or_insert_with(|| Arc::new(Mutex::new(started_at))));
        *progress.lock() = started_at;
        account.0.history.lock().unsent_responses += 1;
        let eviction = Arc::clone(&account.0.eviction);
        let purpose = Purpose::Sending { progress: Arc::clone(&progress), eviction };
        let charge = account.charge(bytes, purpose);
        Some(Box::new(Self { account: account.clone(), started_at, progress, _charge: charge }))
    }
}

impl Drop for Transfer {
    fn drop(&mut self) {
        let is_slow = self.started_at.elapsed() >= SLOW_RESPONSE_TIME;
        let mut history = self.account.0.history.lock();
        history.speed = if is_slow { ClientSpeed::Slow } else { ClientSpeed::Fast };
        history.unsent_responses -= 1;
        history.has_unmeasured_read = false;
    }
}
