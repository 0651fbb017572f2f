//! A member of a classic group: its metadata, its assignment and its pending request.

use super::super::state_machine::PendingRequestId;
use super::permission::MemberPrincipal;
use duramen_api::groups::{
    AssignmentProtocol, GROUP_BYTES_MAX, GroupError, JoinGroupParams, MEMBER_TEXT_BYTES_MAX,
    PROTOCOLS_MAX, SESSION_TIMEOUT_MAX, SESSION_TIMEOUT_MIN, consumer,
};
use duramen_model::{Payload, TopicName};
use std::collections::BTreeSet;
use std::time::Duration;

/// The coordinator's state for one member of a group that uses the classic rebalance protocol.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ClassicMemberState {
    pub instance: Option<String>,
    pub client: String,
    pub host: String,
    pub session_timeout: Duration,
    pub rebalance_timeout: Duration,
    pub protocols: Vec<AssignmentProtocol>,
    /// The subscription parsed from `protocols`. Meaningful only in a group of consumers.
    pub subscription: Subscription,
    /// The authenticated client that sent the member's join request. It is `None` if access control is off, or if the
    /// member was read from a record without owners.
    pub owner: Option<MemberPrincipal>,
    pub assignment: Payload,
    /// The monotonic time at which the session expires unless it is renewed.
    pub expires: Duration,
    /// The member's pending request. The session does not expire while there is one.
    pub pending_request: Option<PendingJoinOrSync>,
    /// Whether the member has requested its assignment for this generation.
    pub has_synced: bool,
}

/// The topics that a consumer reads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Subscription {
    /// The topic names, sorted and deduplicated.
    pub topics: Vec<TopicName>,
    /// Whether all of the member's metadata could be parsed. If not, the member may read topics that are not listed.
    pub is_fully_parsed: bool,
}

impl Subscription {
    pub fn of(protocols: &[AssignmentProtocol]) -> Self {
        let mut topics = Vec::new();
        let mut is_whole = true;
        for protocol in protocols {
            is_whole &= consumer::read_topics(&protocol.metadata, &mut topics);
        }
        topics.sort_unstable();
        topics.dedup();
        Self { topics, is_fully_parsed: is_whole }
    }
}

/// A member's request whose response is deferred until other members have done their part of the rebalance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PendingJoinOrSync {
    /// A `JoinGroupParams` that waits for the next generation.
    ToJoin(PendingRequestId),
    /// A `SyncGroup` that waits for the leader's assignments.
    ToSync(PendingRequestId),
}

impl PendingJoinOrSync {
    pub fn ticket(self) -> PendingRequestId {
        match self {
            Self::ToJoin(ticket) | Self::ToSync(ticket) => ticket,
        }
    }
}

impl ClassicMemberState {
    pub fn new(join: JoinGroupParams, owner: Option<MemberPrincipal>) -> Self {
        Self {
            owner,
            instance: join.instance,
            client: join.client,
            host: join.host,
            session_timeout: join.session_timeout,
            // Replace a timeout of zero, which would end a rebalance before any member could join.
            rebalance_timeout: rebalance_timeout(join.rebalance_timeout),
            subscription: Subscription::of(&join.protocols),
            protocols: join.protocols,
            assignment: Payload::default(),
            expires: Duration::ZERO,
            pending_request: None,
            has_synced: false,
        }
    }

    /// Renews the member's session.
    pub fn renew(&mut self, now: Duration) {
        self.expires = now + self.session_timeout;
    }

    /// Returns the time since the session was last renewed, or zero while the member waits for a response.
    pub fn silent_for(&self, now: Duration) -> Duration {
        match self.pending_request {
            Some(_) => Duration::ZERO,
            None => (now + self.session_timeout).saturating_sub(self.expires),
        }
    }

    /// Returns the time at which the member's session expires, or `None` while a pending request keeps it alive.
    pub fn removed_at(&self) -> Option<Duration> {
        self.pending_request.is_none().then_some(self.expires)
    }

    /// Returns whether the member has joined the next generation.
    pub fn has_joined(&self) -> bool {
        matches!(self.pending_request, Some(PendingJoinOrSync::ToJoin(_)))
    }

    /// Returns whether a consumer joined with partitions that its assignment takes away.
    pub fn is_revoking(&self, protocol: &str) -> bool {
        let assigned: BTreeSet<_> = consumer::partitions(&self.assignment).into_iter().collect();
        consumer::owned_partitions(&self.metadata(protocol)).iter().any(|at| !assigned.contains(at))
    }

    pub fn supports(&self, protocol: &str) -> bool {
        self.protocols.iter().any(|known| known.name == protocol)
    }

    pub fn metadata(&self, protocol: &str) -> Payload {
        let found = self.protocols.iter().find(|known| known.name == protocol);
        found.map(|known| known.metadata.clone()).unwrap_or_default()
    }

    /// Returns the member's approximate size with all its protocols, excluding its assignment.
    pub fn bytes(&self) -> usize {
        self.text_bytes() + bytes_of(&self.protocols)
    }

    /// Like [`Self::bytes`], but counts only the largest protocol.
    pub fn bytes_with_one_protocol(&self) -> usize {
        self.text_bytes() + bytes_of_largest(&self.protocols)
    }

    fn text_bytes(&self) -> usize {
        self.instance.as_ref().map_or(0, String::len) + self.client.len() + self.host.len()
    }

    /// Returns a copy of the member that offers only the given protocol.
    pub fn with_only(&self, protocol: &str) -> Self {
        let protocols = vec![AssignmentProtocol {
            name: protocol.to_owned(),
            metadata: self.metadata(protocol),
        }];
        Self { subscription: Subscription::of(&protocols), protocols, ..self.clone() }
    }
}

/// Returns the size of the largest protocol's name and metadata.
pub(super) fn bytes_of_largest(protocols: &[AssignmentProtocol]) -> usize {
    protocols.chunks(1).map(bytes_of).max().unwrap_or(0)
}

/// Returns the total size of the protocols' names and metadata.
pub(super) fn bytes_of(protocols: &[AssignmentProtocol]) -> usize {
    protocols.iter().map(|protocol| protocol.name.len() + protocol.metadata.len()).sum()
}

/// Returns the rebalance timeout to use for a member that requested `requested`. Zero means that the client gave no
/// timeout. It is replaced by a default, because the member would otherwise be removed before its next request.
pub(super) fn rebalance_timeout(requested: Duration) -> Duration {
    if requested.is_zero() { SESSION_TIMEOUT_MIN } else { requested }
}

/// Validates the parts of a join request that do not depend on the group's state.
pub(super) fn check(join: &JoinGroupParams) -> Result<(), GroupError> {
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
    if bytes_of_largest(&join.protocols) > GROUP_BYTES_MAX {
        return Err(GroupError::GroupFull);
    }
    Ok(())
}
