//! The replicator actor, which sends the messages of all Raft groups to one other node. Entries have a connection of their
//! own, so that heartbeats and votes never wait behind them. If a connection fails, Raft resends the lost messages.
//!
//! The path of a message: a raft actor posts it → [`Carry`] → the bounded outbox → a frame with all other waiting
//! messages → the peer's front end → its [`PeerMessageInbox`] → the raft actor of its group. Frequent kinds of message
//! go straight to the outbox, unless the replicator's messages are being observed.

mod calls;
mod connection;
mod control_queue;
mod entry_queue;
mod entry_route;
mod link;
mod outbox;
mod pacing;
mod payload_loader;
mod registry;
mod reports;
mod session;
mod window;

pub use duramen_api::replicas::PeerMessageInbox;
pub use outbox::{Outbox, OutboxLimits, OutboxReservation, PeerCounters};
pub use registry::{PeerEvents, Peers, PeersParts};
pub use window::WINDOW_BYTES_MAX;

use super::groups::{Groups, Undelivered};
use crate::partition::peers::Outgoing;
use actix::prelude::*;
use duramen_client::wire::peer::PeerProof;
use duramen_model::{CommitNotice, NodeHeartbeat, NodeId, PeerMessage};
use duramen_observe::{Mail, MailLoad};
use duramen_supervision::{ActorEnv, Backoff, ChildSpec, Restart, mail, receives};
use link::PeerLink;
use slog::{debug, info, warn};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of messages in the `Debug` output of a [`Carry`].
const SHOWN_MAX: usize = 16;

/// Returns a replicator's restart policy, which always restarts it. This is safe because Raft resends lost messages.
pub fn spec() -> ChildSpec {
    ChildSpec {
        restart: Restart::Permanent,
        backoff: Backoff {
            min: Duration::from_millis(50),
            max: Duration::from_millis(500),
            jitter: 0.5,
        },
        ..ChildSpec::new("replicator")
    }
}

impl PeerMessageInbox for Groups {
    fn deliver(&self, message: PeerMessage) -> Result<(), Undelivered> {
        Groups::deliver(self, message)
    }

    fn deliver_commit(&self, notice: CommitNotice) {
        Groups::deliver_commit(self, notice);
    }

    fn deliver_heartbeat(&self, from: NodeId, heartbeat: NodeHeartbeat) {
        let now = self.heartbeats.now();
        self.heartbeats.lock().receive(from, heartbeat, now);
    }
}

/// The limits and timeouts of a replicator.
#[derive(Debug, Clone, PartialEq)]
pub struct ReplicatorOptions {
    /// The limits of the peer's outbox.
    pub outbox: OutboxLimits,
    /// The maximum size of a frame in bytes, unless a single message is larger. The receiver frees a frame only when all
    /// its entries are on disk, so larger frames need more memory.
    pub frame_bytes: u64,
    /// The timeout for connecting to the peer, including the wait for the peer to accept the handshake. It grows
    /// while the peer is slow.
    pub connect_timeout: Duration,
    /// The connection is closed when the peer accepts no frame for this long.
    pub silence_max: Duration,
    /// The credential with which this node authenticates to the peer as a cluster node.
    pub proof: PeerProof,
    /// The backoff between connection attempts. The maximum applies after a peer has rejected this node.
    pub backoff: Backoff,
}

impl Default for ReplicatorOptions {
    fn default() -> Self {
        Self {
            outbox: OutboxLimits { messages_max: 10_000, bytes_max: 64 << 20 },
            frame_bytes: 1 << 20,
            connect_timeout: Duration::from_secs(1),
            silence_max: Duration::from_secs(5),
            proof: PeerProof::default(),
            backoff: Backoff {
                min: Duration::from_millis(50),
                max: Duration::from_millis(500),
                jitter: 0.5,
            },
        }
    }
}

/// Sends messages to the peer. Other messages may overtake appends and snapshots.
#[derive(Message)]
#[rtype(result = "()")]
pub struct Carry {
    pub messages: Vec<Outgoing>,
    /// The space reserved for the messages in the outbox.
    pub room: OutboxReservation,
}

/// Sent by the actor to itself when the peer has accepted this node's handshake.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Connected {
    pub address: String,
}

/// Sent by the actor to itself when a connection is lost or cannot be established.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct ConnectionLost {
    /// The address that was tried.
    pub address: String,
    pub reason: String,
}

receives!(ReplicatorActor: Carry, Connected, ConnectionLost);
mail!(Connected, ConnectionLost);

impl Mail for Carry {
    const NAME: &'static str = "Carry";

    fn load(&self) -> MailLoad {
        let bytes = self.messages.iter().map(|outgoing| outgoing.message.len_bytes());
        MailLoad { items: self.messages.len() as u32, bytes: bytes.sum() }
    }
}

/// Shows the individual Raft messages, so that a reader of the output can follow an election.
impl fmt::Debug for Carry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Carry(")?;
        for (number, outgoing) in self.messages.iter().take(SHOWN_MAX).enumerate() {
            let comma = if number > 0 { ", " } else { "" };
            write!(f, "{comma}{:?}", outgoing.message)?;
        }
        match self.messages.len().saturating_sub(SHOWN_MAX) {
            0 => f.write_str(")"),
            more => write!(f, ", and {more} more)"),
        }
    }
}

pub struct ReplicatorActor {
    env: ActorEnv<Self>,
    /// The node to which this replicator sends messages.
    peer: NodeId,
    parts: Arc<PeersParts>,
    outbox: Arc<Outbox>,
    /// The last reported reason for being disconnected. It is `None` before the first failure and while connected.
    disconnect_reason: Option<String>,
}

impl ReplicatorActor {
    pub fn new(
        env: ActorEnv<Self>,
        peer: NodeId,
        parts: Arc<PeersParts>,
        outbox: Arc<Outbox>,
    ) -> Self {
        Self { env, peer, parts, outbox, disconnect_reason: None }
    }
}

impl Actor for ReplicatorActor {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Self::Context) {
        let link = PeerLink {
            peer: self.peer,
            parts: Arc::clone(&self.parts),
            outbox: Arc::clone(&self.outbox),
            actor: self.env.addr(context),
            clock: Arc::clone(self.env.clock()),
            logger: self.env.logger().clone(),
        };
        context.spawn(link.run().into_actor(self));
    }

    fn stopped(&mut self, _: &mut Self::Context) {
        self.outbox.close();
    }
}

impl Handler<Carry> for ReplicatorActor {
    type Result = ();

    fn handle(&mut self, message: Carry, _: &mut Self::Context) {
        self.outbox.put(message.messages, message.room);
    }
}

impl Handler<Connected> for ReplicatorActor {
    type Result = ();

    fn handle(&mut self, message: Connected, _: &mut Self::Context) {
        info!(self.env.logger(), "connected to a peer"; "peer" => %self.peer,
            "peer_name" => self.parts.addresses.name_of(self.peer), "address" => message.address);
        self.disconnect_reason = None;
        self.parts.events.reachable(self.peer);
    }
}

impl Handler<ConnectionLost> for ReplicatorActor {
    type Result = ();

    fn handle(&mut self, message: ConnectionLost, _: &mut Self::Context) {
        let ConnectionLost { address, reason } = message;
        let logger = self.env.logger();
        let peer = self.peer;
        let name = self.parts.addresses.name_of(peer);
        if self.disconnect_reason.as_ref() == Some(&reason) {
            debug!(logger, "no connection to a peer"; "peer" => %peer, "peer_name" => name,
                "address" => address, "reason" => reason);
            return;
        }
        warn!(logger, "no connection to a peer; retrying";
            "peer" => %peer, "peer_name" => name, "address" => address, "reason" => &reason);
        if self.disconnect_reason.replace(reason).is_none() {
            self.parts.events.unreachable(peer);
        }
    }
}

impl fmt::Debug for ReplicatorActor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ReplicatorActor(to {})", self.peer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_model::{GroupId, PeerKind, ReplicaId, Term};

    #[test]
    fn an_election_can_be_read_from_the_tapped_messages() {
        let outbox = Outbox::new(ReplicatorOptions::default().outbox);
        outbox.open();
        let one = ReplicaId::new(NodeId(1), 1);
        let two = ReplicaId::new(NodeId(2), 4);
        let vote = PeerMessage::new(GroupId::LOG, PeerKind::Vote, one, two, Term(5));
        let carry = |count| {
            let outgoing = || Outgoing { message: vote.clone(), log: None };
            let messages: Vec<_> = std::iter::repeat_with(outgoing).take(count).collect();
            let room = outbox.room(&messages).unwrap();
            format!("{:?}", Carry { messages, room })
        };
        assert_eq!(carry(1), "Carry(Vote(1/0 n1#1->n2#4 term 5, last 0/0))");
        assert!(carry(18).ends_with(", and 2 more)"));
    }
}
