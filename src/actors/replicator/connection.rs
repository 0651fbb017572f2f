//! One stream of frames to a peer, on a TCP connection of its own. Tracks which frames the peer has acknowledged, and
//! fails when the acknowledgements stop.

use super::entry_queue::{FrameLimits, TrafficClass};
use super::link::{DisconnectReason, PeerLink};
use super::outbox::Outbox;
use super::window::{DeliverySample, SendWindow};
use crate::membership::fallback_addresses;
use duramen_api::addresses::NodeLocation;
use duramen_client::wire::dial::NodeDialOptions;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::wire::peer::{FrameAckStream, PROTOCOL_MAX, PROTOCOL_MIN, PeerClient};
use duramen_guards::tls::ExpectedServer;
use duramen_hooks::injected::{InjectedBug, is_injected};
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, Sleep, sleep};

/// A large frame may take as long as it needs at this rate, in bytes per second. The link may just have become slow.
const FRAME_RATE_MIN: f64 = 512_000.0;
/// The interval at which a busy control connection measures its round trip.
const MEASURE_INTERVAL: Duration = Duration::from_millis(100);
/// A working peer acknowledges even those frames within this time that do not ask for it.
const ACK_OVERDUE_AFTER: Duration = Duration::from_millis(300);

pub(super) struct PeerConnection {
    _client: PeerClient,
    options: NodeDialOptions,
    has_tls: bool,
    frames: mpsc::Sender<pb::PeerFrame>,
    notices: FrameAckStream,
    outbox: Arc<Outbox>,
    /// Whether a frame is waiting for room in `frames`.
    awaits_room: bool,
    window: SendWindow,
    in_flight: VecDeque<SentFrame>,
    in_flight_bytes: u64,
    accepted_frames: u64,
    /// The bytes sent, and the time, since a frame last asked for an acknowledgement.
    unmeasured_bytes: u64,
    measured_at: Instant,
    opened_at: Instant,
    /// The time of the last acknowledgement, or of the first frame after a pause.
    progress_at: Instant,
    acknowledged_at: Instant,
    stall_max: Duration,
    stall: Pin<Box<Sleep>>,
}

/// Returns whether entries get their own connection, a window, and split messages. Only an injected bug turns that off.
pub(super) fn has_flow_control() -> bool {
    !is_injected(InjectedBug::ShareOneConnection)
}

struct SentFrame {
    bytes: u64,
    sent_at: Instant,
    wants_ack: bool,
    /// The connection's values just after this frame was sent.
    in_flight_bytes: u64,
    progress_at: Instant,
}

impl PeerConnection {
    /// Connects, and introduces this node. The connection fails if the peer accepts no frame for `stall_max`.
    pub async fn open(
        link: &PeerLink,
        place: &NodeLocation,
        options: NodeDialOptions,
        stall_max: Duration,
    ) -> Result<Self, DisconnectReason> {
        let parts = &*link.parts;
        let options =
            NodeDialOptions { fallback: fallback_addresses(parts.addresses.presence()), ..options };
        let tls = parts.tls.as_ref().map(|tls| {
            // While the peer's name is not known, any node's certificate is accepted.
            let name = parts.addresses.name_of(link.peer);
            tls.expecting(
                name.map_or(ExpectedServer::Node, |n| ExpectedServer::NodeNamed(n.into())),
            )
        });
        let client =
            PeerClient::connect_with(&place.rpc_addr, tls.as_ref(), options.clone()).await?;
        // A node draws a new seed at each start.
        let process = crc32c::crc32c(&parts.seed.to_be_bytes());
        let mut client = client.proving(&parts.options.proof).with_process(process);
        // The channel holds only one frame. Further messages wait in the outbox, which is bounded.
        let (frames, receiver) = mpsc::channel(1);
        let introduction = pb::Introduction {
            cluster_id: parts.me.cluster_id.clone(),
            node: parts.me.node.0,
            uuid: parts.me.uuid.clone(),
            to: link.peer.0,
            to_uuid: place.uuid.clone(),
            protocol_min: PROTOCOL_MIN,
            protocol_max: PROTOCOL_MAX,
            version: env!("CARGO_PKG_VERSION").into(),
        };
        let notices = client.exchange(introduction, receiver).await?;
        let now = Instant::now();
        Ok(Self {
            _client: client,
            has_tls: tls.is_some(),
            frames,
            notices,
            outbox: Arc::clone(&link.outbox),
            awaits_room: false,
            window: SendWindow::default(),
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            accepted_frames: 0,
            unmeasured_bytes: 0,
            measured_at: now,
            opened_at: now,
            progress_at: now,
            acknowledged_at: now,
            stall_max: stall_max.saturating_mul(options.backoff_factor),
            stall: Box::pin(sleep(stall_max)),
            options,
        })
    }

    pub fn has_accepted_frames(&self) -> bool {
        self.accepted_frames > 0
    }

    pub fn age(&self) -> Duration {
        self.opened_at.elapsed()
    }

    /// Returns whether the peer has accepted no frame for too long, although it still accepted frames on `other` in the
    /// second half of that time.
    pub fn has_stalled_unlike(&self, other: &Self) -> bool {
        let has_stalled = !self.in_flight.is_empty() && self.stall.is_elapsed();
        has_stalled && other.acknowledged_at > self.progress_at + self.stall_max / 2
    }

    /// Returns whether a frame that is sent now can be expected to arrive soon.
    pub fn is_prompt(&self) -> bool {
        let is_overdue = |frame: &SentFrame| frame.sent_at.elapsed() > ACK_OVERDUE_AFTER;
        self.window.is_fast() && !self.in_flight.front().is_some_and(is_overdue)
    }

    pub fn is_window_open(&self, class: TrafficClass) -> bool {
        !has_flow_control() || self.in_flight_bytes < self.window.limit(class)
    }

    pub fn frame_limits(&mut self, frame_bytes_max: u64) -> FrameLimits {
        self.window.expire(self.opened_at.elapsed());
        let step = if has_flow_control() { self.window.step_bytes() } else { u64::MAX };
        FrameLimits {
            bytes: step.min(frame_bytes_max).max(1),
            whole_bytes_max: step.saturating_mul(2),
        }
    }

    /// Returns whether a frame can be sent. If not, [`PeerConnection::next_event`] returns once it can.
    pub fn request_room(&mut self) -> bool {
        self.awaits_room = self.frames.capacity() == 0 && !self.frames.is_closed();
        !self.awaits_room
    }

    /// Sends a frame for which there is room, and returns its size. `is_windowed` says whether entries use this connection.
    pub fn send(&mut self, mut frame: pb::PeerFrame, is_windowed: bool) -> u64 {
        let now = Instant::now();
        let bytes = prost::Message::encoded_len(&frame) as u64;
        self.unmeasured_bytes += bytes;
        let is_due = if is_windowed {
            self.unmeasured_bytes >= self.window.step_bytes()
        } else {
            now >= self.measured_at + MEASURE_INTERVAL
        };
        frame.wants_ack = is_due && has_flow_control();
        if is_due {
            self.unmeasured_bytes = 0;
            self.measured_at = now;
        }
        if self.in_flight.is_empty() {
            self.record_progress(bytes, now);
        }
        self.in_flight_bytes += bytes;
        self.in_flight.push_back(SentFrame {
            bytes,
            sent_at: now,
            wants_ack: frame.wants_ack,
            in_flight_bytes: self.in_flight_bytes,
            progress_at: self.progress_at,
        });
        // If the call has ended, its final status says why. Without one, the frame is never acknowledged.
        let _ = self.frames.try_send(frame);
        bytes
    }

    /// Waits for an acknowledgement or for requested room, and returns any round trip that was measured. This method is
    /// cancel safe.
    pub async fn next_event(&mut self) -> Result<Option<Duration>, DisconnectReason> {
        let notice = tokio::select! {
            biased;
            notice = self.notices.next() => notice?,
            _ = self.frames.reserve(), if self.awaits_room => {
                self.awaits_room = false;
                return Ok(None);
            }
            () = &mut self.stall, if !self.in_flight.is_empty() => {
                self.options.record_timeout();
                let reason = format!("it accepted no frame within {:?}", self.stall_max);
                return Err(DisconnectReason::Broken(reason));
            }
        };
        match notice {
            Some(notice) => {
                let count = notice.frames;
                let has_only_replies = count == self.accepted_frames && !notice.replies.is_empty();
                self.outbox.receive_replies(notice);
                Ok(if has_only_replies { None } else { self.record_acknowledgement(count) })
            }
            // By ending the stream without an error, a peer with TLS asks for a new connection.
            None if self.has_tls => Err(DisconnectReason::CertificatesReplaced),
            None => Err(DisconnectReason::Broken("the peer closed the stream".into())),
        }
    }

    fn record_acknowledgement(&mut self, count: u64) -> Option<Duration> {
        // A repeated count asks whether this process is alive. If the channel is full, its frame says so.
        if count == self.accepted_frames && self.frames.capacity() > 0 {
            self.send(pb::PeerFrame::default(), true);
        }
        let now = Instant::now();
        self.acknowledged_at = now;
        let mut measured = None;
        while self.accepted_frames < count
            && let Some(frame) = self.in_flight.pop_front()
        {
            self.accepted_frames += 1;
            self.in_flight_bytes -= frame.bytes;
            if frame.wants_ack {
                let round_trip = now - frame.sent_at;
                let interval = now - frame.progress_at;
                let sample = DeliverySample { round_trip, bytes: frame.in_flight_bytes, interval };
                self.window.record(sample, now - self.opened_at);
                measured = Some(round_trip);
            }
        }
        let next_bytes = self.in_flight.front().map_or(0, |frame| frame.bytes);
        self.record_progress(next_bytes, now);
        measured
    }

    fn record_progress(&mut self, next_frame_bytes: u64, now: Instant) {
        let transfer = Duration::from_secs_f64(next_frame_bytes as f64 / FRAME_RATE_MIN);
        self.progress_at = now;
        self.stall.as_mut().reset(now + self.stall_max + transfer);
    }
}
