//! Share sessions: the partitions that a member reads at this node, and the epoch of its next request. Any connection
//! may use a session, but the session ends with the connection that opened it.

use super::request::{ShareFetchOrAckRequest, TopicIdPartition};
use crate::kafka::errors::{Code, KafkaError};
use duramen_api::groups::share::{AckAndAcquireRequest, PARTITIONS_MAX, ShareFetchId};
use duramen_model::{Chance, NodeId, Timestamp};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The session epoch with which a request opens a share session.
pub const OPENING_EPOCH: i32 = 0;
/// The session epoch with which a request closes its share session.
pub const CLOSING_EPOCH: i32 = -1;
/// The maximum number of sessions on one node.
const SESSIONS_MAX: usize = 10_000;
/// The maximum total number of partitions in all share sessions of one node.
const TOTAL_PARTITIONS_MAX: usize = 1_000_000;
/// The maximum number of requests that a connection queues for releasing records that were locked but not sent. If the
/// queue is full, further locks are left to expire.
const UNSENT_MAX: usize = 8;
/// The maximum length of a group id or member id, in bytes.
const NAME_BYTES_MAX: usize = 255;
/// The number of counter bits in a stamp, which identifies a share request. A stamp consists of a time in milliseconds,
/// a counter and, in its lowest bits, the node id.
const COUNTER_BITS: u32 = 10;
const NODE_BITS: u32 = 10;

/// The key of a share session: the principal, the group id and the member id.
type ShareSessionKey = (Option<Arc<str>>, String, String);

/// The share sessions that clients have open on this node. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct ShareSessions(Arc<Mutex<ShareSessionTable>>);

#[derive(Debug, Default)]
struct ShareSessionTable {
    sessions: BTreeMap<ShareSessionKey, ShareSessionState>,
    partition_count: usize,
    /// The time and counter of the last request stamp that this node issued, without the node id.
    ticks: u64,
}

#[derive(Debug)]
struct ShareSessionState {
    id: u64,
    epoch: i32,
    partitions: BTreeSet<TopicIdPartition>,
    cursor: ShareSessionCursor,
}

/// The position from which a session's next fetch continues.
#[derive(Debug, Clone, Default)]
pub struct ShareSessionCursor {
    /// The first partition that returned records in the last fetch. The next fetch starts with the partition after it,
    /// so that the partitions with records take turns at being first. Empty partitions and other requests do not
    /// disturb this rotation.
    pub last_served: Option<TopicIdPartition>,
    /// For each tiered partition, the next offset to deliver to the share group.
    pub next_deliveries: BTreeMap<TopicIdPartition, u64>,
}

/// A request that has been validated against its session.
#[derive(Debug)]
pub struct ValidatedShareRequest {
    pub fetch_id: ShareFetchId,
    /// The partitions to fetch from, in round-robin order.
    pub partitions: Vec<TopicIdPartition>,
    pub cursor: ShareSessionCursor,
    key: ShareSessionKey,
}

/// The share sessions that one connection has opened. Dropping this value ends them.
#[derive(Debug)]
pub struct ConnectionShareSessions {
    all: ShareSessions,
    own: BTreeMap<ShareSessionKey, u64>,
    closed: Arc<Notify>,
    /// The time until which fetches on this connection acquire no records, because the client has exceeded a quota.
    paused_until: Option<Instant>,
    /// The pending coordinator requests that release records which were locked but not sent, each with its group,
    /// oldest first.
    unsent: VecDeque<(String, AckAndAcquireRequest)>,
}

impl ShareSessionTable {
    fn remove(&mut self, key: &ShareSessionKey) -> Option<ShareSessionState> {
        self.sessions.remove(key).inspect(|state| self.partition_count -= state.partitions.len())
    }

    fn is_open(&self, key: &ShareSessionKey, id: u64) -> bool {
        self.sessions.get(key).is_some_and(|state| state.id == id)
    }

    /// Takes the request's share session out of the table, or creates a new session if the request opens one.
    fn take(
        &mut self,
        key: &ShareSessionKey,
        request: &ShareFetchOrAckRequest,
        stamp: u64,
    ) -> Result<ShareSessionState, KafkaError> {
        let unknown = || (Code::ShareSessionNotFound, "there is no such share session".into());
        let wrong = |reason: &str| Err((Code::InvalidShareSessionEpoch, reason.into()));
        match request.epoch {
            OPENING_EPOCH if request.limits.is_none() => wrong("only a fetch opens a session"),
            OPENING_EPOCH if request.has_acks() => Err((
                Code::InvalidRequest,
                "a session's first fetch must not acknowledge records".into(),
            )),
            OPENING_EPOCH => {
                self.remove(key);
                Ok(ShareSessionState {
                    id: stamp,
                    epoch: OPENING_EPOCH,
                    partitions: BTreeSet::new(),
                    cursor: ShareSessionCursor::default(),
                })
            }
            epoch
                if epoch != CLOSING_EPOCH
                    && self.sessions.get(key).ok_or_else(unknown)?.epoch != epoch =>
            {
                wrong("the epoch does not follow that of the session's last request")
            }
            _ => self.remove(key).ok_or_else(unknown),
        }
    }
}

impl ConnectionShareSessions {
    pub fn new(all: ShareSessions) -> Self {
        Self {
            all,
            own: BTreeMap::new(),
            closed: Arc::default(),
            paused_until: None,
            unsent: VecDeque::new(),
        }
    }

    /// Returns the signal that tells a waiting fetch that the connection has closed. Without it, the fetch would keep
    /// the member's locks and acquire more.
    pub fn closed_signal(&self) -> &Arc<Notify> {
        &self.closed
    }

    /// Opens, continues or closes the session of a request.
    pub(super) fn begin_request(
        &mut self,
        principal: Option<Arc<str>>,
        request: &ShareFetchOrAckRequest,
        node: NodeId,
        now: Timestamp,
    ) -> Result<ValidatedShareRequest, KafkaError> {
        if [&request.group, &request.member]
            .iter()
            .any(|it| !(1..=NAME_BYTES_MAX).contains(&it.len()))
        {
            let reason =
                format!("the group id and member id must have 1 to {NAME_BYTES_MAX} bytes");
            return Err((Code::InvalidRequest, reason));
        }
        let key = (principal, request.group.clone(), request.member.clone());
        let mut table = self.all.0.lock();
        table.ticks = (table.ticks + 1).max(now.0.max(0).cast_unsigned() << COUNTER_BITS);
        let stamp = table.ticks << NODE_BITS | (u64::from(node.0) % (1 << NODE_BITS));
        let mut state = table.take(&key, request, stamp)?;
        let by = ShareFetchId { member: request.member.clone(), session: state.id, stamp };
        if request.epoch == CLOSING_EPOCH {
            self.own.remove(&key);
            return Ok(ValidatedShareRequest {
                fetch_id: by,
                partitions: Vec::new(),
                cursor: ShareSessionCursor::default(),
                key,
            });
        }
        let mut places: Vec<TopicIdPartition> = Vec::new();
        if request.limits.is_some() {
            state.partitions.extend(request.partitions.iter().map(|(place, _)| *place));
            request.forgotten.iter().for_each(|place| _ = state.partitions.remove(place));
            places.extend(&state.partitions);
            let first = match state.cursor.last_served {
                Some(last) => places.partition_point(|place| *place <= last),
                // Start a new session at a random partition. A client that opens a session for each fetch would
                // otherwise always read the same partition first.
                None => Chance::new(stamp).below(places.len() as u64) as usize,
            };
            places.rotate_left(first);
        }
        if table.sessions.len() >= SESSIONS_MAX
            || state.partitions.len()
                > PARTITIONS_MAX.min(TOTAL_PARTITIONS_MAX - table.partition_count)
        {
            let reason = format!(
                "a node has at most {SESSIONS_MAX} share sessions, with {PARTITIONS_MAX} \
                 partitions each and {TOTAL_PARTITIONS_MAX} in total: close consumers, or add nodes"
            );
            return Err((Code::ShareSessionLimitReached, reason));
        }
        if request.epoch == OPENING_EPOCH {
            self.own.retain(|key, id| table.is_open(key, *id));
            self.own.insert(key.clone(), state.id);
        }
        state.epoch = state.epoch.checked_add(1).unwrap_or(1);
        table.partition_count += state.partitions.len();
        let cursor = state.cursor.clone();
        table.sessions.insert(key.clone(), state);
        Ok(ValidatedShareRequest { fetch_id: by, partitions: places, cursor, key })
    }

    /// Saves the cursor of a finished fetch, so that the session's next fetch continues from it.
    pub(super) fn save_cursor(&self, session_request: &ValidatedShareRequest) {
        let mut table = self.all.0.lock();
        if let Some(state) = table.sessions.get_mut(&session_request.key)
            && state.id == session_request.fetch_id.session
        {
            state.cursor.clone_from(&session_request.cursor);
        }
    }

    /// Returns how long the connection must still wait, because of its client's quota, before it may lock records.
    pub(super) fn quota_pause(&self) -> Duration {
        self.paused_until.map_or(Duration::ZERO, |at| at.saturating_duration_since(Instant::now()))
    }

    pub(super) fn pause_for_quota(&mut self, pause: Duration) {
        self.paused_until = (!pause.is_zero()).then(|| Instant::now() + pause);
    }

    pub(super) fn unsent(&self) -> &VecDeque<(String, AckAndAcquireRequest)> {
        &self.unsent
    }

    pub(super) fn keep_unsent(&mut self, group: String, exchange: AckAndAcquireRequest) {
        if self.unsent.len() < UNSENT_MAX {
            self.unsent.push_back((group, exchange));
        }
    }

    pub(super) fn forget_oldest_unsent(&mut self) {
        self.unsent.pop_front();
    }

    /// Returns whether a request's session is still open.
    pub(super) fn is_open(&self, session_request: &ValidatedShareRequest) -> bool {
        self.all.0.lock().is_open(&session_request.key, session_request.fetch_id.session)
    }

    /// Ends this connection's share sessions. For each, returns the group id and the id under which it holds its locks.
    pub(super) fn end(&mut self) -> Vec<(String, ShareFetchId)> {
        let ended = std::mem::take(&mut self.own).into_iter().filter(|(key, id)| {
            let mut table = self.all.0.lock();
            table.is_open(key, *id) && table.remove(key).is_some()
        });
        let holder =
            |((_, group, member), id)| (group, ShareFetchId { member, session: id, stamp: id });
        ended.map(holder).collect()
    }
}

impl Drop for ConnectionShareSessions {
    fn drop(&mut self) {
        self.end();
    }
}

#[cfg(test)]
mod tests {
    use super::super::request::ShareFetchLimits;
    use super::*;

    fn visit(
        on: &mut ConnectionShareSessions,
        principal: &str,
        epoch: i32,
    ) -> Result<ValidatedShareRequest, Code> {
        let asked = ShareFetchOrAckRequest {
            group: "g".into(),
            member: "m".into(),
            epoch,
            limits: Some(ShareFetchLimits::default()),
            partitions: vec![(([0; 16], epoch), Ok(Vec::new()))],
            ..ShareFetchOrAckRequest::default()
        };
        on.begin_request(Some(principal.into()), &asked, NodeId(1), Timestamp(7)).map_err(|no| no.0)
    }

    #[test]
    fn a_session_is_of_its_principal_and_ends_with_the_connection_that_opened_it() {
        let all = ShareSessions::default();
        let [mut first, mut second] = [0, 1].map(|_| ConnectionShareSessions::new(all.clone()));
        let opened = visit(&mut first, "alice", OPENING_EPOCH).unwrap();
        assert_eq!(visit(&mut second, "bob", 1).unwrap_err(), Code::ShareSessionNotFound);
        assert_eq!(visit(&mut second, "alice", 2).unwrap_err(), Code::InvalidShareSessionEpoch);
        let next = visit(&mut second, "alice", 1).unwrap();
        assert!(
            next.fetch_id.session == opened.fetch_id.session
                && next.fetch_id.stamp > opened.fetch_id.stamp
        );
        assert_eq!(BTreeSet::from_iter(&next.partitions), [&([0; 16], 0), &([0; 16], 1)].into());
        drop(first);
        assert!(!second.is_open(&next));
        assert_eq!(all.0.lock().partition_count, 0);
    }

    #[test]
    fn a_connection_does_not_end_the_session_that_has_replaced_its_own() {
        let all = ShareSessions::default();
        let [mut first, mut second] = [0, 1].map(|_| ConnectionShareSessions::new(all.clone()));
        visit(&mut first, "alice", OPENING_EPOCH).unwrap();
        let again = visit(&mut second, "alice", OPENING_EPOCH).unwrap();
        assert_eq!(first.end(), []);
        assert_eq!(second.end(), [("g".into(), again.fetch_id)]);
    }
}
