//! Keeps the second connection to a peer, which carries the entries.
//!
//! While that connection does not work, entries use the control connection. Heartbeats therefore cannot keep a leader
//! in office whose entries do not arrive: either the entries get through there, or the heartbeats stop too.

use super::connection::{PeerConnection, has_flow_control};
use super::link::{DisconnectReason, PeerLink};
use duramen_api::addresses::NodeLocation;
use duramen_client::wire::dial::NodeDialOptions;
use futures_util::future::LocalBoxFuture;
use slog::info;
use std::time::Duration;

/// How long the peer may accept no entries before they move to the control connection.
const STALL_MAX: Duration = Duration::from_secs(2);
/// Pings only keep an idle connection alive. The control connection detects a lost peer.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// The bounds of the pause before a new attempt. It doubles, because each connection that stalls delays entries.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(120);
/// The largest factor by which the timeouts grow after failures.
const BACKOFF_FACTOR_MAX: u32 = 4;

pub(super) struct EntryRoute<'a> {
    link: &'a PeerLink,
    place: &'a NodeLocation,
    opening: Option<LocalBoxFuture<'a, Result<PeerConnection, DisconnectReason>>>,
    connection: Option<PeerConnection>,
    /// Whether entries use the control connection.
    is_shared: bool,
    retry_after: Duration,
    backoff_factor: u32,
}

impl<'a> EntryRoute<'a> {
    /// Starts to connect.
    pub fn new(link: &'a PeerLink, place: &'a NodeLocation) -> Self {
        let mut route = Self {
            link,
            place,
            opening: None,
            connection: None,
            is_shared: !has_flow_control(),
            retry_after: Duration::ZERO,
            backoff_factor: 1,
        };
        if !route.is_shared {
            route.open();
        }
        route
    }

    pub fn is_shared(&self) -> bool {
        self.is_shared
    }

    pub fn could_stop_sharing(&self) -> bool {
        self.is_shared && self.connection.is_some()
    }

    /// Moves the entries back to their own connection, if that is open. No message may be partly sent.
    pub fn stop_sharing(&mut self) {
        self.is_shared &= self.connection.is_none();
    }

    /// Returns the connection for entries, or `None` during the first attempt to open it.
    pub fn connection<'c>(
        &'c mut self,
        control: &'c mut PeerConnection,
    ) -> Option<&'c mut PeerConnection> {
        if self.is_shared { Some(control) } else { self.connection.as_mut() }
    }

    /// Waits for anything after which more entries may be sent. After an error, call [`EntryRoute::fall_back`]. This
    /// method is cancel safe.
    pub async fn next_event(&mut self) -> Result<(), DisconnectReason> {
        if let Some(connection) = &mut self.connection {
            connection.next_event().await.map(drop)
        } else if let Some(opening) = &mut self.opening {
            let opened = opening.await;
            self.opening = None;
            opened.map(|connection| self.connection = Some(connection))
        } else {
            std::future::pending().await
        }
    }

    /// Moves the entries to the control connection, and tries again later to open their own.
    pub fn fall_back(&mut self, reason: &DisconnectReason, control: &PeerConnection) {
        if let Some(lost) = self.connection.take() {
            if lost.has_stalled_unlike(control) {
                self.link.parts.events.entries_stalled(self.link.peer);
            }
            if lost.age() > RETRY_MAX {
                self.retry_after = Duration::ZERO;
                self.backoff_factor = 1;
            }
            if !self.is_shared {
                // The queued messages follow lost ones. Raft notices the gap after its next heartbeat.
                self.link.outbox.drop_entries();
            }
        }
        if !std::mem::replace(&mut self.is_shared, true) {
            info!(self.link.logger, "entries share the control connection until theirs works again";
                "peer" => %self.link.peer, "reason" => ?reason);
        }
        self.retry_after = (self.retry_after * 2).clamp(RETRY_MIN, RETRY_MAX);
        self.backoff_factor = (self.backoff_factor * 2).min(BACKOFF_FACTOR_MAX);
        self.open();
    }

    fn open(&mut self) {
        let Self { link, place, retry_after, backoff_factor, .. } = *self;
        let connect_timeout = link.parts.options.connect_timeout;
        let options = NodeDialOptions {
            backoff_factor,
            carries_entries: true,
            ..NodeDialOptions::new(connect_timeout, SILENCE_MAX)
        };
        self.opening = Some(Box::pin(async move {
            if !retry_after.is_zero() {
                tokio::time::sleep(retry_after).await;
            }
            PeerConnection::open(link, place, options, STALL_MAX.max(connect_timeout)).await
        }));
    }
}
