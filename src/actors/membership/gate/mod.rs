//! Filters gossip before memberlist gets it. memberlist itself decodes
//! everything, keeps every node that it hears of, and answers every sender.
//!
//! All messages are decoded and checked here first. Known nodes and strangers have separate rate limits, so
//! that strangers cannot use up what known nodes need. Without a key, an answer to a stranger is at most three
//! times as long as the request from its address, so that a forged sender address gains an attacker little.

use super::MembershipOptions;
use super::frame::{self, FrameError};
use duramen_guards::{TokenBucket, TokenBucketOptions};
use duramen_metadata::cluster::{Catalogue, NodeState};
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
use tokio::sync::watch;

/// Keeps other programs' gossip apart, even without a key.
pub const LABEL: &str = "duramen";
/// A node's identity. None is longer; for longer ones memberlist would make packets that do not hold them.
pub type Id = NodeId<64>;

/// The most nodes that gossip knows. Beyond that, only members in the catalogue are admitted.
const NODES_MAX: usize = 1024;
/// memberlist fills packets up to 1400 bytes; label, checksum and encryption come on top.
pub const PACKET_BYTES_MAX: usize = 2048;
/// The highest incarnation in an accusation. Refutations go one higher, so a larger one is meant to overflow.
const ACCUSED_MAX: u32 = 1 << 30;
/// The highest incarnation of a node that is alive, so that it can refute even the highest accusation.
const ALIVE_MAX: u32 = 1 << 31;
/// The rate limits, each for strangers and for known nodes. A node
/// receives about twenty packets a second, however large its cluster is.
const PACKETS: TokenBucketOptions = TokenBucketOptions { capacity: 500, refill_per_second: 500 };
const CONNECTIONS: TokenBucketOptions = TokenBucketOptions { capacity: 100, refill_per_second: 50 };
const LINES: TokenBucketOptions = TokenBucketOptions { capacity: 5, refill_per_second: 1 };
/// How many times longer than the request an answer to a stranger may be.
const ANSWER_TIMES_MAX: usize = 3;
/// How many strangers are tracked for that.
const REQUESTERS_MAX: usize = 1024;

/// How a message arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Channel {
    /// By UDP.
    Packet,
    /// By multicast: only news about nodes, which nobody answers.
    Round,
    /// By TCP.
    Stream,
}

pub struct Gate {
    /// Largest message on a connection.
    pub message_bytes_max: usize,
    /// How long such a message may take.
    pub message_timeout: Duration,
    /// How many connections are read at a time, and how many are answered.
    pub connections_max: usize,
    is_open: bool,
    decoder: ProtoDecoder,
    catalogue: watch::Receiver<Arc<Catalogue>>,
    clock: Arc<dyn Clock>,
    metrics: Arc<Metrics>,
    logger: Logger,
    state: Mutex<State>,
}

struct State {
    packets: [TokenBucket; 2],
    connections: [TokenBucket; 2],
    lines: TokenBucket,
    unlogged: u64,
    /// The last two addresses of each node. One that runs twice is heard from both.
    nodes: BTreeMap<Id, [SocketAddr; 2]>,
    requesters: BTreeMap<SocketAddr, usize>,
}

/// Gossip knows too many nodes to admit another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{NODES_MAX} nodes are known, and the catalogue does not have this one")]
pub struct TooMany;

impl Gate {
    /// For one start of gossip.
    pub fn new(
        options: &MembershipOptions,
        catalogue: watch::Receiver<Arc<Catalogue>>,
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
        let state = State {
            packets: pair(PACKETS),
            connections: pair(CONNECTIONS),
            lines: TokenBucket::new(LINES, now),
            unlogged: 0,
            nodes: BTreeMap::new(),
            requesters: BTreeMap::new(),
        };
        Self {
            message_bytes_max: options.message_bytes_max,
            message_timeout: options.message_timeout,
            connections_max: options.connections_max,
            is_open: options.key.is_none(),
            decoder,
            catalogue,
            clock,
            metrics: Arc::clone(&options.metrics),
            logger,
            state: Mutex::new(state),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Counts a refusal and logs it. In a flood one a second is logged.
    pub fn refuse(&self, why: GossipRefused, from: impl fmt::Display) {
        self.metrics.gossip_refused(why).one();
        let now = self.clock.monotonic();
        let mut state = self.state();
        if !state.lines.allow(now) {
            state.unlogged += 1;
            return;
        }
        let unlogged = std::mem::take(&mut state.unlogged);
        drop(state);
        warn!(self.logger, "gossip was refused"; "reason" => why.name(), "from" => %from,
            "untold_before" => unlogged,
            "advice" => "another program, or a node without the gossip.key of this cluster?");
    }

    /// Whether a packet is passed on. Refused packets are counted.
    pub async fn takes_packet(&self, from: SocketAddr, payload: &Bytes, channel: Channel) -> bool {
        let checked = if payload.len() > PACKET_BYTES_MAX {
            Err(GossipRefused::Size)
        } else if !self.has_turn(from) {
            Err(GossipRefused::Rate)
        } else {
            self.look_through(payload, channel).await
        };
        match checked {
            Ok(()) => self.has_asked(from, payload.len()),
            Err(why) => self.refuse(why, from),
        }
        checked.is_ok()
    }

    fn has_turn(&self, from: SocketAddr) -> bool {
        let now = self.clock.monotonic();
        let mut state = self.state();
        let is_known = state.nodes.values().flatten().any(|known| *known == from);
        state.packets[usize::from(is_known)].allow(now)
    }

    /// Whether a connection from this address is within the rate limit.
    pub fn takes_connection(&self, from: IpAddr) -> bool {
        let now = self.clock.monotonic();
        let mut state = self.state();
        let is_known = state.nodes.values().flatten().any(|known| known.ip() == from);
        state.connections[usize::from(is_known)].allow(now)
    }

    fn has_asked(&self, from: SocketAddr, len: usize) {
        if !self.is_open {
            return;
        }
        let mut state = self.state();
        if state.requesters.len() >= REQUESTERS_MAX && !state.requesters.contains_key(&from) {
            state.requesters.clear();
        }
        // Replaces what was left from earlier requests, so that it does not add up.
        state.requesters.insert(from, len * ANSWER_TIMES_MAX);
    }

    /// Whether an answer of `len` bytes may be sent to this address.
    pub fn may_answer(&self, to: SocketAddr, len: usize) -> bool {
        if !self.is_open {
            return true;
        }
        let mut state = self.state();
        if state.nodes.values().flatten().any(|known| *known == to) {
            return true;
        }
        let left = state.requesters.get_mut(&to).map(|left| (left.checked_sub(len), left));
        if let Some((Some(less), left)) = left {
            *left = less;
            return true;
        }
        drop(state);
        self.refuse(GossipRefused::Answer, to);
        false
    }

    /// Whether gossip may know one more node, or this one at another address.
    ///
    /// # Errors
    /// There is no room for it.
    pub fn admit(&self, id: &Id, address: SocketAddr) -> Result<(), TooMany> {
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
            self.refuse(GossipRefused::Nodes, address);
            return Err(TooMany);
        }
        state.nodes.insert(id.clone(), [address; 2]);
        Ok(())
    }

    /// Checks a message as it was received.
    ///
    /// # Errors
    /// Why the message is refused.
    pub async fn look_through(&self, bytes: &[u8], channel: Channel) -> Result<(), GossipRefused> {
        let plain = self.decoder.decode::<TokioRuntime>(BytesMut::from(bytes)).await;
        let plain = plain.map_err(|_| GossipRefused::Unreadable)?;
        let messages = MessagesDecoder::<Id, SocketAddr, Bytes>::new(plain);
        let messages = messages.map_err(|_| GossipRefused::Unreadable)?;
        if messages.num_msgs() == 0 {
            return Err(GossipRefused::Unreadable);
        }
        for message in messages.iter() {
            look_at(&message.map_err(|_| GossipRefused::Unreadable)?, channel)?;
        }
        Ok(())
    }
}

type Seen<'a> = MessageRef<
    'a,
    <Id as memberlist::proto::Data>::Ref<'a>,
    <SocketAddr as memberlist::proto::Data>::Ref<'a>,
>;

/// Whether a node of this program would send such a message in this way.
fn look_at(message: &Seen<'_>, channel: Channel) -> Result<(), GossipRefused> {
    let is_sound = match (message, channel) {
        (MessageRef::Ping(_) | MessageRef::Ack(_), Channel::Packet | Channel::Stream)
        | (MessageRef::IndirectPing(_) | MessageRef::Nack(_), Channel::Packet)
        | (MessageRef::ErrorResponse(_), Channel::Stream) => true,
        (MessageRef::Suspect(said), Channel::Packet | Channel::Round) => {
            said.incarnation() <= ACCUSED_MAX
        }
        (MessageRef::Dead(said), Channel::Packet | Channel::Round) => {
            said.incarnation() <= ACCUSED_MAX
        }
        (MessageRef::Alive(said), Channel::Packet | Channel::Round) => {
            said.incarnation() <= ALIVE_MAX
        }
        (MessageRef::PushPull(said), Channel::Stream) => {
            said.states().len() <= 2 * NODES_MAX
                && said
                    .states()
                    .iter::<PushNodeState<Id, SocketAddr>>()
                    .all(|state| state.is_ok_and(|state| state.incarnation() <= ALIVE_MAX))
        }
        _ => false,
    };
    if is_sound { Ok(()) } else { Err(GossipRefused::Message) }
}

/// The label of all messages.
pub fn label() -> Label {
    LABEL.try_into().expect("the label is short")
}

impl From<FrameError> for GossipRefused {
    fn from(error: FrameError) -> Self {
        match error {
            FrameError::Foreign => Self::Unreadable,
            FrameError::TooLong => Self::Size,
        }
    }
}

impl Gate {
    /// As [`frame::len`], with the limit of this gate.
    ///
    /// # Errors
    /// As there.
    pub fn frame_len(&self, bytes: &[u8]) -> Result<Option<usize>, GossipRefused> {
        Ok(frame::len(bytes, self.message_bytes_max)?)
    }
}

impl fmt::Debug for Gate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Gate").field("is_open", &self.is_open).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
