//! The connection to one peer. It is opened again after each loss, for as long as the actor lives.
//!
//! All queued messages are batched into the next frame, so one frame can carry the heartbeats of many Raft groups.

use super::outbox::Outbox;
use super::payload_loader::{DequeuedRaftMessage, RaftPayloadDiskReadQueue, UnreadableRaftMessage};
use super::reports::SentReports;
use super::{Connected, ConnectionLost, PeersParts, ReplicatorActor};
use duramen_api::addresses::NodeLocation;
use duramen_api::cluster_time::REPORT_INTERVAL;
use duramen_client::ClientError;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::wire::peer::{
    FrameAckStream, PROTOCOL_MAX, PROTOCOL_MIN, PeerClient, PeerRequestRejection, commit_to_pb,
    message_to_pb, wire_bytes,
};
use duramen_guards::tls::ExpectedServer;
use duramen_model::{Chance, Clock, CommitNotice, GroupId, NodeId, with_causes};
use duramen_supervision::InstanceAddr;
use slog::{Logger, warn};
use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

/// The minimum interval between log messages about dropped messages.
const LOG_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct PeerLink {
    pub peer: NodeId,
    pub parts: Arc<PeersParts>,
    pub outbox: Arc<Outbox>,
    pub actor: InstanceAddr<ReplicatorActor>,
    pub clock: Arc<dyn Clock>,
    pub logger: Logger,
}

/// The reason why the stream to the peer was closed.
enum DisconnectReason {
    /// The peer's address has changed, or the peer has left the cluster.
    Moved,
    /// The certificates of either node were replaced. The peer is alive, so this must not start an election.
    CertificatesReplaced,
    /// The peer rejects this node.
    Rejected(String),
    /// The peer reports that this node was removed from the cluster.
    Removed(String),
    /// The connection was lost, or could not be made.
    Broken(String),
}

impl From<ClientError> for DisconnectReason {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::Refused(refusal) => match PeerRequestRejection::of(&refusal) {
                PeerRequestRejection::NotFound => Self::Removed(refusal.message),
                PeerRequestRejection::NotNow | PeerRequestRejection::Foreign => {
                    Self::Rejected(refusal.message)
                }
                _ => Self::Broken(refusal.message),
            },
            other => Self::Broken(with_causes(&other)),
        }
    }
}

/// The data to send in the next frames to the peer.
#[derive(Default)]
struct SendQueue {
    ready: VecDeque<DequeuedRaftMessage>,
    ready_bytes: u64,
    reports: SentReports,
    /// Whether this node's condition, or the set of Raft groups that it leads, may have changed since the last report.
    is_report_due: bool,
    commits: BTreeMap<GroupId, CommitNotice>,
}

/// The backoff between connection attempts, which doubles each time, with jitter.
struct ReconnectBackoff {
    attempts: u32,
    rng: Chance,
}

impl ReconnectBackoff {
    fn next(&mut self, parts: &PeersParts) -> Duration {
        let backoff = parts.options.backoff;
        let doubled =
            backoff.min.saturating_mul(1u32.checked_shl(self.attempts).unwrap_or(u32::MAX));
        self.attempts = self.attempts.saturating_add(1).min(31);
        let share = backoff.jitter.clamp(0.0, 1.0) * self.rng.fraction();
        doubled.min(backoff.max).mul_f64(1.0 - share)
    }
}

impl PeerLink {
    /// Keeps a connection to the peer open, reconnecting after each loss. Runs until the future is dropped.
    pub async fn run(self) {
        let parts = Arc::clone(&self.parts);
        let mut loader = RaftPayloadDiskReadQueue::default();
        let seed = parts.seed ^ u64::from(self.peer.0) << 32;
        let mut waits = ReconnectBackoff { attempts: 0, rng: Chance::new(seed) };
        let mut changes = parts.addresses.changes();
        // Discard any messages that were queued in the outbox before this actor restarted.
        self.outbox.close();
        loop {
            let Some(place) = parts.addresses.of(self.peer) else {
                changes.next().await;
                continue;
            };
            self.outbox.open();
            let started_at = Instant::now();
            let mut accepted_frames = 0;
            let disconnect = tokio::select! {
                biased;
                () = self.until_certificates_change() => DisconnectReason::CertificatesReplaced,
                Err(disconnect) = self.connect(&place, &mut loader, &mut accepted_frames) => disconnect,
            };
            self.outbox.close();
            loader.clear();
            if accepted_frames > 0 {
                waits.attempts = 0;
            }
            let (reason, wait) = match disconnect {
                DisconnectReason::CertificatesReplaced => {
                    // Reconnect before followers miss their heartbeats, but do not spin if the peer ends every stream.
                    sleep_until(started_at + parts.options.backoff.min).await;
                    continue;
                }
                DisconnectReason::Moved => ("its address changed".to_owned(), Duration::ZERO),
                DisconnectReason::Rejected(reason) => (reason, parts.options.backoff.max),
                DisconnectReason::Removed(reason) => {
                    parts.addresses.told_of_removal();
                    (reason, parts.options.backoff.max)
                }
                DisconnectReason::Broken(reason) => (reason, waits.next(&parts)),
            };
            self.actor.complete(ConnectionLost { address: place.rpc_addr.clone(), reason });
            let mut pause = pin!(sleep(wait));
            loop {
                tokio::select! {
                    () = &mut pause => break,
                    () = changes.next() => {
                        let now = parts.addresses.of(self.peer);
                        if !now.is_some_and(|now| now.is_same_place(&place)) {
                            waits.attempts = 0;
                            break;
                        }
                    }
                }
            }
        }
    }

    /// Waits until this node has reloaded its TLS files. The link then reconnects, because the peer would abort the old
    /// connection when the old certificate expires or its CA is removed.
    async fn until_certificates_change(&self) {
        match &self.parts.tls {
            Some(tls) => tls.until_renewed().await,
            None => std::future::pending().await,
        }
    }

    /// Interprets the end of the stream without an error, by which a peer with TLS asks for a new connection.
    fn closed_by_peer(&self) -> DisconnectReason {
        match self.parts.tls {
            Some(_) => DisconnectReason::CertificatesReplaced,
            None => DisconnectReason::Broken("the peer closed the stream".into()),
        }
    }

    /// Connects and exchanges frames until the connection closes. `accepted_frames` counts the frames that the peer has accepted.
    async fn connect(
        &self,
        place: &NodeLocation,
        loader: &mut RaftPayloadDiskReadQueue,
        accepted_frames: &mut u64,
    ) -> Result<std::convert::Infallible, DisconnectReason> {
        let peer = self.peer;
        let PeersParts { me, options, addresses, tls, .. } = &*self.parts;
        let tls = tls.as_ref().map(|tls| {
            // While the peer's name is not known, any node's certificate is accepted.
            let name = addresses.name_of(peer);
            tls.expecting(
                name.map_or(ExpectedServer::Node, |n| ExpectedServer::NodeNamed(n.into())),
            )
        });
        let timeout = options.connect_timeout;
        let client = PeerClient::connect(&place.rpc_addr, timeout, tls.as_ref()).await?;
        // A node draws a new seed at each start.
        let process = crc32c::crc32c(&self.parts.seed.to_be_bytes());
        let mut client = client.proving(&options.proof).with_process(process);
        // The channel holds only one frame. Further messages wait
        // in the outbox, which is bounded and can drop heartbeats.
        let (frames, receiver) = mpsc::channel(1);
        let introduction = pb::Introduction {
            cluster_id: me.cluster_id.clone(),
            node: me.node.0,
            uuid: me.uuid.clone(),
            to: peer.0,
            to_uuid: place.uuid.clone(),
            protocol_min: PROTOCOL_MIN,
            protocol_max: PROTOCOL_MAX,
            version: env!("CARGO_PKG_VERSION").into(),
        };
        let notices = client.exchange(introduction, receiver).await?;
        self.outbox.counters.connections.one();
        self.outbox.connected();
        self.actor.complete(Connected { address: place.rpc_addr.clone() });
        self.exchange(place, loader, frames, notices, accepted_frames).await
    }

    async fn exchange(
        &self,
        place: &NodeLocation,
        loader: &mut RaftPayloadDiskReadQueue,
        frames: mpsc::Sender<pb::PeerFrame>,
        mut notices: FrameAckStream,
        accepted_frames: &mut u64,
    ) -> Result<std::convert::Infallible, DisconnectReason> {
        let PeersParts { options, addresses, leadership, .. } = &*self.parts;
        let mut queue = SendQueue { is_report_due: true, ..SendQueue::default() };
        let mut drop_log = DroppedMessageLogger { last_logged: None, unlogged: 0 };
        let mut led = leadership.changes();
        let mut condition = leadership.conditions().watch_own();
        let mut status = leadership.conditions().watch_own_status();
        let mut changes = addresses.changes();
        let mut sent = 0;
        let mut silence = pin!(sleep(options.silence_max));
        let mut clock_report = pin!(sleep(REPORT_INTERVAL));
        loop {
            let has_work =
                !queue.ready.is_empty() || queue.is_report_due || !queue.commits.is_empty();
            tokio::select! {
                notice = notices.next() => {
                    let Some(count) = notice? else { return Err(self.closed_by_peer()) };
                    // A repeated count asks whether this process is alive. If the channel is full, its frame says so.
                    if count == *accepted_frames && frames.try_send(pb::PeerFrame::default()).is_ok() {
                        sent += 1;
                    }
                    *accepted_frames = count.min(sent);
                    silence.as_mut().reset(Instant::now() + options.silence_max);
                }
                () = self.outbox.filled(), if !has_work => {
                    // Lets other actors run first, so that their messages join the same frame.
                    crate::actors::yield_to_ready_actors().await;
                    self.drain_outbox(&mut queue, loader);
                }
                filled = loader.next(), if queue.ready_bytes < options.frame_bytes => {
                    match filled {
                        Ok(dequeued) => queue.push(dequeued),
                        Err(unreadable) => self.drop_unreadable(unreadable, &mut drop_log),
                    }
                }
                permit = frames.reserve(), if has_work => {
                    let Ok(permit) = permit else {
                        // The gRPC call has ended. Wait for its final status, which says why.
                        let deadline = Instant::now() + options.connect_timeout;
                        while let Ok(notice) = timeout_at(deadline, notices.next()).await {
                            if notice?.is_none() {
                                return Err(self.closed_by_peer());
                            }
                        }
                        return Err(DisconnectReason::Broken("the peer closed the stream".into()));
                    };
                    self.drain_outbox(&mut queue, loader);
                    if sent == *accepted_frames {
                        silence.as_mut().reset(Instant::now() + options.silence_max);
                    }
                    if let Some(frame) = self.build_frame(&mut queue, &notices, &mut drop_log) {
                        sent += 1;
                        permit.send(frame);
                    }
                }
                () = &mut clock_report => {
                    clock_report.as_mut().reset(Instant::now() + REPORT_INTERVAL);
                    queue.reports.expire_clock();
                    queue.is_report_due = true;
                }
                changed = led.changed() => queue.is_report_due |= changed.is_ok(),
                changed = status.changed() => queue.is_report_due |= changed.is_ok(),
                changed = condition.changed() => queue.is_report_due |= changed.is_ok(),
                () = changes.next() => {
                    if !addresses.of(self.peer).is_some_and(|now| now.is_same_place(place)) {
                        return Err(DisconnectReason::Moved);
                    }
                }
                () = &mut silence, if sent > *accepted_frames => {
                    let silent = options.silence_max;
                    return Err(DisconnectReason::Broken(format!("it accepted no frame within {silent:?}")));
                }
            }
        }
    }

    /// Takes all pending Raft messages and commit notices from the outbox, and queues them for sending to the peer.
    fn drain_outbox(&self, queue: &mut SendQueue, loader: &mut RaftPayloadDiskReadQueue) {
        queue.commits.append(&mut self.outbox.take_commits());
        for outgoing in self.outbox.take() {
            let counted_bytes = wire_bytes(&outgoing.message);
            let dequeued = DequeuedRaftMessage { outgoing, counted_bytes };
            if let Some(older) = loader.repeated_by(&dequeued) {
                self.outbox.gone(1, std::mem::replace(older, dequeued).counted_bytes);
            } else if let Some(dequeued) = loader.pass_or_enqueue(dequeued) {
                queue.push(dequeued);
            }
        }
    }

    /// Builds the next frame from as many messages as fit, but at least one.
    fn build_frame(
        &self,
        queue: &mut SendQueue,
        peer: &FrameAckStream,
        drop_log: &mut DroppedMessageLogger,
    ) -> Option<pb::PeerFrame> {
        let counters = &self.outbox.counters;
        let mut frame = pb::PeerFrame::default();
        if std::mem::take(&mut queue.is_report_due) {
            queue.reports.add_changes(&self.parts.leadership, &mut frame);
        }
        frame.messages.reserve(queue.ready.len());
        let mut bytes = 0;
        let mut gone = 0;
        let mut gone_bytes = 0;
        while let Some(dequeued) = queue.ready.front() {
            let size = wire_bytes(&dequeued.outgoing.message);
            if !frame.messages.is_empty() && bytes + size > self.parts.options.frame_bytes {
                break;
            }
            let Some(dequeued) = queue.ready.pop_front() else { break };
            queue.ready_bytes = queue.ready_bytes.saturating_sub(size);
            gone += 1;
            gone_bytes += dequeued.counted_bytes;
            let group = dequeued.outgoing.message.group;
            match message_to_pb(dequeued.outgoing.message) {
                Ok(message) => {
                    bytes += size;
                    frame.messages.push(message);
                }
                Err(error) => {
                    counters.dropped.one();
                    drop_log.log(self, group, &error.to_string());
                }
            }
        }
        self.outbox.gone(gone, gone_bytes);
        let commits = std::mem::take(&mut queue.commits).into_values();
        if peer.takes_commits() {
            frame.commits.extend(commits.map(commit_to_pb))
        } else {
            frame.messages.extend(commits.flat_map(|it| message_to_pb(it.to_heartbeat())))
        }
        let has_news =
            !frame.leads.is_empty() || frame.condition.is_some() || frame.status.is_some();
        if frame.messages.is_empty() && frame.commits.is_empty() && !has_news {
            // The metrics leave out a frame that has only the clock, so that they show an idle link as idle.
            return frame.clock.is_some().then_some(frame);
        }
        counters.frames.one();
        counters.messages.add(frame.messages.len() as u64 + u64::from(!frame.commits.is_empty()));
        counters.bytes.add(prost::Message::encoded_len(&frame) as u64);
        Some(frame)
    }

    fn drop_unreadable(
        &self,
        unreadable: UnreadableRaftMessage,
        drop_log: &mut DroppedMessageLogger,
    ) {
        self.outbox.gone(1, unreadable.counted_bytes);
        self.outbox.counters.dropped.one();
        drop_log.log(self, unreadable.group, &unreadable.reason);
    }
}

impl SendQueue {
    fn push(&mut self, dequeued: DequeuedRaftMessage) {
        self.ready_bytes += wire_bytes(&dequeued.outgoing.message);
        self.ready.push_back(dequeued);
    }
}

/// A rate-limited logger for dropped Raft messages.
struct DroppedMessageLogger {
    last_logged: Option<Duration>,
    unlogged: u64,
}

impl DroppedMessageLogger {
    fn log(&mut self, link: &PeerLink, group: GroupId, reason: &str) {
        self.unlogged += 1;
        let now = link.clock.monotonic();
        if self.last_logged.is_none_or(|last| now.saturating_sub(last) >= LOG_INTERVAL) {
            warn!(link.logger, "messages to a peer are dropped"; "messages" => self.unlogged,
                "group" => %group, "last" => reason);
            self.last_logged = Some(now);
            self.unlogged = 0;
        }
    }
}
