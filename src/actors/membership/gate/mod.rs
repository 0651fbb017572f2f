//! Filters gossip before memberlist gets it. On its own, memberlist decodes everything, keeps every node that it hears
//! of, and responds to every sender.
//!
//! All messages are decoded and checked here first. Known nodes and unknown senders have separate rate limits, so that
//! unknown senders cannot starve known nodes. If no gossip key is set, a response to an unknown sender may be at most
//! three times as long as its request. This limits amplification attacks that use a forged source address.

use super::MembershipOptions;
use super::frame::{self, GossipFrameError};
use duramen_api::image::ImageReceiver;
use duramen_guards::{TokenBucket, TokenBucketOptions};
use duramen_metadata::cluster::NodeState;
use duramen_model::Clock;
use duramen_observe::metrics::{GossipRefused, Metrics};
use memberlist::agnostic::tokio::TokioRuntime;
use memberlist::bytes::{Bytes, BytesMut};
use memberlist::proto::{
    Label, MessageRef, MessagesDecoder, NodeId, ProtoDecoder, PushNodeState, SecretKey,
};
use parking_lot::{Mutex, MutexGuard};
use slog::{Logger, warn};
use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

/// The label on every gossip message. It separates duramen's gossip from that of other programs, even without a key.
pub const LABEL: &str = "duramen";
/// A node's id in gossip. It is limited to 64 bytes, because longer ids would not fit into memberlist's packets.
pub type GossipNodeId = NodeId<64>;

/// The maximum number of nodes that gossip tracks. Beyond that, only members in the catalogue are admitted.
const NODES_MAX: usize = 1024;
/// The maximum size of a packet. memberlist fills packets up to 1400 bytes, and the label, checksum and encryption add
/// to that.
pub const PACKET_BYTES_MAX: usize = 2048;
/// The highest incarnation number accepted in a message that declares a node suspect or dead. The node refutes such a
/// message by adding one to the number, so without a limit an attacker could make it overflow.
const SUSPECT_INCARNATION_MAX: u32 = 1 << 30;
/// The highest incarnation number accepted in an alive message. It exceeds `SUSPECT_INCARNATION_MAX`, so that a node can refute
/// every suspect or dead message that the filter accepts.
const ALIVE_INCARNATION_MAX: u32 = 1 << 31;
/// The rate limit for incoming packets, which applies separately to unknown senders and to known nodes. A node normally
/// receives about twenty packets a second, however large its cluster is.
const PACKET_RATE: TokenBucketOptions =
    TokenBucketOptions { capacity: 500, refill_per_second: 500 };
/// The rate limit for incoming connections, which applies separately to unknown senders and to known nodes.
const CONNECTION_RATE: TokenBucketOptions =
    TokenBucketOptions { capacity: 100, refill_per_second: 50 };
/// The rate limit for log lines about rejected gossip.
const LOG_RATE: TokenBucketOptions = TokenBucketOptions { capacity: 5, refill_per_second: 1 };
/// The maximum size of a response to an unknown sender, as a multiple of the request's size.
const AMPLIFICATION_MAX: usize = 3;
/// The maximum number of unknown senders whose response budget is tracked.
const REQUESTERS_MAX: usize = 1024;

/// The transport over which a gossip message arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GossipTransportKind {
    /// The message arrived as a UDP packet.
    Packet,
    /// The message arrived by multicast, which carries only updates about nodes and gets no response.
    Multicast,
    /// The message arrived over a TCP connection.
    Stream,
}

pub struct GossipFilter {
    /// The maximum size of a gossip message that arrives over TCP.
    pub message_bytes_max: usize,
    /// The timeout for reading one gossip message from a TCP connection.
    pub message_timeout: Duration,
    /// The limit on concurrent gossip connections. It applies separately to those whose message is being read, and to
    /// those that are being sent a response.
    pub connections_max: usize,
    is_unencrypted: bool,
    decoder: ProtoDecoder,
    catalogue: ImageReceiver,
    clock: Arc<dyn Clock>,
    metrics: Arc<Metrics>,
    logger: Logger,
    state: Mutex<GossipFilterState>,
}

struct GossipFilterState {
    packets: [TokenBucket; 2],
    connections: [TokenBucket; 2],
    log_lines: TokenBucket,
    unlogged: u64,
    /// The last two addresses of each known node. Two are kept because two processes may run as the same node.
    nodes: BTreeMap<GossipNodeId, [SocketAddr; 2]>,
    response_budgets: BTreeMap<SocketAddr, usize>,
}

/// The error returned when a new node is rejected because gossip already tracks the maximum number of nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{NODES_MAX} nodes are known, and the catalogue does not have this one")]
pub struct GossipNodeLimitError;

impl GossipFilter {
    /// Creates the filter for one gossip instance.
    pub fn new(
        options: &MembershipOptions,
        catalogue: ImageReceiver,
        clock: Arc<dyn Clock>,
        logger: Logger,
    ) -> Self {
        let mut decoder = ProtoDecoder::new();
        decoder.with_label(label()).with_offload_size(usize::MAX);
        if let Some(key) = options.key {
            decoder.with_encryption(vec![SecretKey::from(key)]).with_verify_incoming(true);
        }
        let now = clock.monotonic();
        let pair = |options| [TokenBucket::new(options, now), TokenBucket::new(options, now)];
        let state = GossipFilterState {
            packets: pair(PACKET_RATE),
            connections: pair(CONNECTION_RATE),
            log_lines: TokenBucket::new(LOG_RATE, now),
            unlogged: 0,
            nodes: BTreeMap::new(),
            response_budgets: BTreeMap::new(),
        };
        Self {
            message_bytes_max: options.message_bytes_max,
            message_timeout: options.message_timeout,
            connections_max: options.connections_max,
            is_unencrypted: options.key.is_none(),
            decoder,
            catalogue,
            clock,
            metrics: Arc::clone(&options.metrics),
            logger,
            state: Mutex::new(state),
        }
    }

    fn state(&self) -> MutexGuard<'_, GossipFilterState> {
        self.state.lock()
    }

    /// Counts a rejected gossip message in the metrics, and logs it. A flood produces only one log line per second.
    pub fn record_rejection(&self, reason: GossipRefused, from: impl fmt::Display) {
        self.metrics.gossip_refused(reason).one();
        let now = self.clock.monotonic();
        let mut state = self.state();
        if !state.log_lines.allow(now) {
            state.unlogged += 1;
            return;
        }
        let unlogged = std::mem::take(&mut state.unlogged);
        drop(state);
        warn!(self.logger, "gossip was refused"; "reason" => reason.name(), "from" => %from,
            "untold_before" => unlogged,
            "advice" => "another program, or a node without the gossip.key of this cluster?");
    }

    /// Returns whether a packet may be passed to memberlist. Rejected packets are counted in the metrics.
    pub async fn accepts_packet(
        &self,
        from: SocketAddr,
        payload: &Bytes,
        channel: GossipTransportKind,
    ) -> bool {
        let checked = if payload.len() > PACKET_BYTES_MAX {
            Err(GossipRefused::Size)
        } else if !self.is_within_packet_rate(from) {
            Err(GossipRefused::Rate)
        } else {
            self.validate_bytes(payload, channel).await
        };
        match checked {
            Ok(()) => self.record_request(from, payload.len()),
            Err(reason) => self.record_rejection(reason, from),
        }
        checked.is_ok()
    }

    fn is_within_packet_rate(&self, from: SocketAddr) -> bool {
        let now = self.clock.monotonic();
        let mut state = self.state();
        let is_known = state.nodes.values().flatten().any(|known| *known == from);
        state.packets[usize::from(is_known)].allow(now)
    }

    /// Whether a connection from this address is within the rate limit.
    pub fn accepts_connection(&self, from: IpAddr) -> bool {
        let now = self.clock.monotonic();
        let mut state = self.state();
        let is_known = state.nodes.values().flatten().any(|known| known.ip() == from);
        state.connections[usize::from(is_known)].allow(now)
    }

    fn record_request(&self, from: SocketAddr, len: usize) {
        if !self.is_unencrypted {
            return;
        }
        let mut state = self.state();
        if state.response_budgets.len() >= REQUESTERS_MAX
            && !state.response_budgets.contains_key(&from)
        {
            state.response_budgets.clear();
        }
        // The sender's response budget is replaced, not increased, so that it cannot accumulate over several requests.
        state.response_budgets.insert(from, len * AMPLIFICATION_MAX);
    }

    /// Whether a response of `len` bytes may be sent to this address.
    pub fn may_respond(&self, to: SocketAddr, len: usize) -> bool {
        if !self.is_unencrypted {
            return true;
        }
        let mut state = self.state();
        if state.nodes.values().flatten().any(|known| *known == to) {
            return true;
        }
        let left = state.response_budgets.get_mut(&to).map(|left| (left.checked_sub(len), left));
        if let Some((Some(less), left)) = left {
            *left = less;
            return true;
        }
        drop(state);
        self.record_rejection(GossipRefused::Answer, to);
        false
    }

    /// Admits a new node to gossip, or a known node at a new address.
    ///
    /// # Errors
    /// Fails if there is no room for another node.
    pub fn admit(
        &self,
        id: &GossipNodeId,
        address: SocketAddr,
    ) -> Result<(), GossipNodeLimitError> {
        let mut state = self.state();
        if let Some(known) = state.nodes.get_mut(id) {
            if known[0] != address {
                *known = [address, known[0]];
            }
            return Ok(());
        }
        let is_member = || {
            let catalogue = self.catalogue.borrow();
            catalogue
                .nodes
                .values()
                .any(|node| node.uuid == id.as_str() && node.state != NodeState::Removed)
        };
        if state.nodes.len() >= NODES_MAX && !is_member() {
            drop(state);
            self.record_rejection(GossipRefused::Nodes, address);
            return Err(GossipNodeLimitError);
        }
        state.nodes.insert(id.clone(), [address; 2]);
        Ok(())
    }

    /// Decodes and validates the raw bytes of a gossip message.
    ///
    /// # Errors
    /// Returns the reason why the message is refused.
    pub async fn validate_bytes(
        &self,
        bytes: &[u8],
        channel: GossipTransportKind,
    ) -> Result<(), GossipRefused> {
        let plain = self.decoder.decode::<TokioRuntime>(BytesMut::from(bytes)).await;
        let plain = plain.map_err(|_| GossipRefused::Unreadable)?;
        let messages = MessagesDecoder::<GossipNodeId, SocketAddr, Bytes>::new(plain);
        let messages = messages.map_err(|_| GossipRefused::Unreadable)?;
        if messages.num_msgs() == 0 {
            return Err(GossipRefused::Unreadable);
        }
        for message in messages.iter() {
            validate_message(&message.map_err(|_| GossipRefused::Unreadable)?, channel)?;
        }
        Ok(())
    }
}

type GossipMessageRef<'a> = MessageRef<
    'a,
    <GossipNodeId as memberlist::proto::Data>::Ref<'a>,
    <SocketAddr as memberlist::proto::Data>::Ref<'a>,
>;

/// Rejects a gossip message that no duramen node would send over the transport on which it arrived.
fn validate_message(
    message: &GossipMessageRef<'_>,
    channel: GossipTransportKind,
) -> Result<(), GossipRefused> {
    let is_sound = match (message, channel) {
        (
            MessageRef::Ping(_) | MessageRef::Ack(_),
            GossipTransportKind::Packet | GossipTransportKind::Stream,
        )
        | (MessageRef::IndirectPing(_) | MessageRef::Nack(_), GossipTransportKind::Packet)
        | (MessageRef::ErrorResponse(_), GossipTransportKind::Stream) => true,
        (
            MessageRef::Suspect(said),
            GossipTransportKind::Packet | GossipTransportKind::Multicast,
        ) => said.incarnation() <= SUSPECT_INCARNATION_MAX,
        (MessageRef::Dead(said), GossipTransportKind::Packet | GossipTransportKind::Multicast) => {
            said.incarnation() <= SUSPECT_INCARNATION_MAX
        }
        (MessageRef::Alive(said), GossipTransportKind::Packet | GossipTransportKind::Multicast) => {
            said.incarnation() <= ALIVE_INCARNATION_MAX
        }
        (MessageRef::PushPull(said), GossipTransportKind::Stream) => {
            said.states().len() <= 2 * NODES_MAX
                && said.states().iter::<PushNodeState<GossipNodeId, SocketAddr>>().all(|state| {
                    state.is_ok_and(|state| state.incarnation() <= ALIVE_INCARNATION_MAX)
                })
        }
        _ => false,
    };
    if is_sound { Ok(()) } else { Err(GossipRefused::Message) }
}

/// Returns the label that memberlist attaches to every gossip message, which distinguishes duramen's gossip from that
/// of other programs.
pub fn label() -> Label {
    LABEL.try_into().expect("the label is short")
}

impl From<GossipFrameError> for GossipRefused {
    fn from(error: GossipFrameError) -> Self {
        match error {
            GossipFrameError::Foreign => Self::Unreadable,
            GossipFrameError::TooLong => Self::Size,
        }
    }
}

impl GossipFilter {
    /// Like [`frame::len`], with this filter's size limit.
    ///
    /// # Errors
    /// Fails if the message is not a duramen gossip message, or is too long.
    pub fn frame_len(&self, bytes: &[u8]) -> Result<Option<usize>, GossipRefused> {
        Ok(frame::len(bytes, self.message_bytes_max)?)
    }
}

impl fmt::Debug for GossipFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GossipFilter")
            .field("is_unencrypted", &self.is_unencrypted)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
