//! A member of a group: what it said of itself, what it was assigned, and what it waits for.

use super::super::fold::Ticket;
use super::permission::Owner;
use duramen_api::groups::{
    GROUP_BYTES_MAX, GroupError, JoinGroup, MEMBER_TEXT_BYTES_MAX, PROTOCOLS_MAX, Protocol,
    SESSION_TIMEOUT_MAX, SESSION_TIMEOUT_MIN, consumer,
};
use duramen_model::{Payload, TopicName};
use std::time::Duration;

/// A member of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Member {
    pub instance: Option<String>,
    pub client: String,
    pub host: String,
    pub session_timeout: Duration,
    pub rebalance_timeout: Duration,
    pub protocols: Vec<Protocol>,
    /// What `protocols` say, if the group is one of consumers.
    pub subscription: Subscription,
    /// `None` if it joined at an earlier coordinator, or without access control.
    pub owner: Option<Owner>,
    pub assignment: Payload,
    /// When its session ends, unless it shows life before (monotonic).
    pub expires: Duration,
    /// The request of it that is not answered yet. Meanwhile its session does not end.
    pub waits: Option<Waits>,
    /// Whether it has asked for its assignment of this generation.
    pub has_synced: bool,
}

/// The topics that a consumer reads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Subscription {
    /// Sorted, each once.
    pub topics: Vec<TopicName>,
    /// False if some of the metadata cannot be read: the member may read further topics.
    pub is_whole: bool,
}

impl Subscription {
    pub fn of(protocols: &[Protocol]) -> Self {
        let (mut topics, mut is_whole) = (Vec::new(), true);
        for protocol in protocols {
            is_whole &= consumer::read_topics(&protocol.metadata, &mut topics);
        }
        topics.sort_unstable();
        topics.dedup();
        Self { topics, is_whole }
    }
}

/// A request that waits for other members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Waits {
    /// For the next generation.
    ToJoin(Ticket),
    /// For the leader's assignments.
    ToSync(Ticket),
}

impl Waits {
    pub fn ticket(self) -> Ticket {
        match self {
            Self::ToJoin(ticket) | Self::ToSync(ticket) => ticket,
        }
    }
}

impl Member {
    pub fn new(join: JoinGroup, owner: Option<Owner>) -> Self {
        Self {
            owner,
            instance: join.instance,
            client: join.client,
            host: join.host,
            session_timeout: join.session_timeout,
            // A rebalance that ends at once would never see anybody join.
            rebalance_timeout: rebalance_timeout(join.rebalance_timeout),
            subscription: Subscription::of(&join.protocols),
            protocols: join.protocols,
            assignment: Payload::default(),
            expires: Duration::ZERO,
            waits: None,
            has_synced: false,
        }
    }

    /// The member has shown life.
    pub fn renew(&mut self, now: Duration) {
        self.expires = now + self.session_timeout;
    }

    /// How long ago it showed life, as of `now`. While it waits for an answer it need not.
    pub fn silent_for(&self, now: Duration) -> Duration {
        match self.waits {
            Some(_) => Duration::ZERO,
            None => (now + self.session_timeout).saturating_sub(self.expires),
        }
    }

    /// When the member is removed; `None` while it waits for an answer.
    pub fn removed_at(&self) -> Option<Duration> {
        self.waits.is_none().then_some(self.expires)
    }

    /// Whether it takes part in the next generation.
    pub fn has_joined(&self) -> bool {
        matches!(self.waits, Some(Waits::ToJoin(_)))
    }

    pub fn supports(&self, protocol: &str) -> bool {
        self.protocols.iter().any(|known| known.name == protocol)
    }

    pub fn metadata(&self, protocol: &str) -> Payload {
        let found = self.protocols.iter().find(|known| known.name == protocol);
        found.map(|known| known.metadata.clone()).unwrap_or_default()
    }

    /// About how much it adds to the group's record, without its assignment.
    pub fn bytes(&self) -> usize {
        let instance = self.instance.as_ref().map_or(0, String::len);
        instance + self.client.len() + self.host.len() + bytes_of(&self.protocols)
    }
}

/// The size of names and metadata.
pub(super) fn bytes_of(protocols: &[Protocol]) -> usize {
    protocols.iter().map(|protocol| protocol.name.len() + protocol.metadata.len()).sum()
}

/// The rebalance timeout of a member that has asked for this one. Zero means that the client gave none, and would remove
/// the member before it could send its next request.
pub(super) fn rebalance_timeout(asked: Duration) -> Duration {
    if asked.is_zero() { SESSION_TIMEOUT_MIN } else { asked }
}

/// Checks what can be judged without the group.
pub(super) fn check(join: &JoinGroup) -> Result<(), GroupError> {
    if !(SESSION_TIMEOUT_MIN..=SESSION_TIMEOUT_MAX).contains(&join.session_timeout) {
        return Err(GroupError::InvalidSessionTimeout);
    }
    if join.protocol_type.is_empty() || join.protocols.is_empty() {
        return Err(GroupError::InconsistentProtocol);
    }
    let own = [&join.member, &join.client, &join.host, &join.protocol_type];
    let names = join.protocols.iter().map(|protocol| &protocol.name);
    let fits = |text: &String| text.len() <= MEMBER_TEXT_BYTES_MAX;
    if join.protocols.len() > PROTOCOLS_MAX
        || !own.into_iter().chain(&join.instance).chain(names).all(fits)
    {
        return Err(GroupError::InvalidMember);
    }
    if bytes_of(&join.protocols) > GROUP_BYTES_MAX {
        return Err(GroupError::GroupFull);
    }
    Ok(())
}
