//! Sends the outbox's messages to a peer, for as long as one control connection lasts.

use super::connection::PeerConnection;
use super::control_queue::ControlQueue;
use super::entry_queue::{FrameDraft, TrafficClass};
use super::entry_route::EntryRoute;
use super::link::{DisconnectReason, PeerLink};
use super::pacing::CopyPacing;
use super::payload_loader::PayloadLoader;
use duramen_api::addresses::NodeLocation;
use duramen_api::cluster_time::REPORT_INTERVAL;
use duramen_model::GroupId;
use futures_util::future::OptionFuture;
use slog::warn;
use std::pin::{Pin, pin};
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep};

/// The minimum interval between log messages about dropped messages.
const LOG_INTERVAL: Duration = Duration::from_secs(1);
/// After this many full frames of live entries, copies get one, so that they never stop.
const LIVE_FRAMES_PER_COPY: u64 = 15;
/// The longest pause before the rate limit for copies is checked again, because it can change.
const COPY_PAUSE_MAX: Duration = Duration::from_millis(100);

pub(super) struct PeerSession<'a> {
    link: &'a PeerLink,
    place: &'a NodeLocation,
    control: &'a mut PeerConnection,
    route: EntryRoute<'a>,
    queue: ControlQueue,
    pacing: CopyPacing<'a>,
    /// Set while copies wait for the rate limit.
    copy_pause: Option<Pin<Box<Sleep>>>,
    live_bytes_since_copy: u64,
    drop_log: DroppedMessageLogger,
}

impl<'a> PeerSession<'a> {
    pub fn new(
        link: &'a PeerLink,
        place: &'a NodeLocation,
        control: &'a mut PeerConnection,
    ) -> Self {
        Self {
            link,
            place,
            route: EntryRoute::new(link, place),
            control,
            queue: ControlQueue::default(),
            pacing: CopyPacing::new(&link.parts.live, link.peer),
            copy_pause: None,
            live_bytes_since_copy: 0,
            drop_log: DroppedMessageLogger::default(),
        }
    }

    /// Sends frames until the control connection closes.
    pub async fn run(mut self, loader: &mut PayloadLoader) -> DisconnectReason {
        let link = self.link;
        let live = &link.parts.live;
        let cold_files = live.copies.to(link.peer);
        let mut led = live.leaders.changes();
        let mut condition = live.conditions.watch_own();
        let mut status = live.conditions.watch_own_status();
        let mut changes = link.parts.addresses.changes();
        let mut clock_report = pin!(sleep(REPORT_INTERVAL));
        self.queue.is_report_due = true;
        loop {
            self.send_frames(loader);
            tokio::select! {
                event = self.control.next_event() => match event {
                    Ok(Some(round_trip)) => cold_files.record_round_trip(round_trip),
                    Ok(None) => {}
                    Err(reason) => return reason,
                },
                event = self.route.next_event() => {
                    if let Err(reason) = event {
                        self.route.fall_back(&reason, self.control);
                    }
                }
                () = link.outbox.filled(), if !self.queue.is_due() => {
                    // Lets other actors run first, so that their messages join the same frame.
                    yield_to_ready_actors().await;
                    self.queue.are_commits_due = true;
                }
                () = link.outbox.entries_changed() => yield_to_ready_actors().await,
                loaded = loader.next() => {
                    if let Err((group, reason)) = &loaded {
                        self.drop_log.record(link, *group, reason);
                    }
                    link.outbox.entries().finish_load(loaded.ok());
                }
                Some(()) = OptionFuture::from(self.copy_pause.as_mut()) => self.copy_pause = None,
                () = &mut clock_report => {
                    clock_report.as_mut().reset(Instant::now() + REPORT_INTERVAL);
                    self.queue.reports.expire_clock();
                    self.queue.is_report_due = true;
                }
                changed = led.changed() => self.queue.is_report_due |= changed.is_ok(),
                changed = status.changed() => self.queue.is_report_due |= changed.is_ok(),
                changed = condition.changed() => self.queue.is_report_due |= changed.is_ok(),
                () = changes.next() => {
                    let now = link.parts.addresses.of(link.peer);
                    if !now.is_some_and(|now| now.is_same_place(self.place)) {
                        return DisconnectReason::Moved;
                    }
                }
            }
        }
    }

    /// Sends whatever the connections have room for, and starts the next read from the log.
    fn send_frames(&mut self, loader: &mut PayloadLoader) {
        let link = self.link;
        self.queue.refill(&link.outbox);
        link.outbox.mark_entries_seen();
        while self.send_entries() {}
        if loader.is_idle()
            && let Some(stored) = link.outbox.entries().start_load()
        {
            loader.start(stored);
        }

        while self.queue.is_due() && self.control.request_room() {
            let mut draft = FrameDraft::default();
            self.queue.fill(link, &mut draft);
            self.drop_log.record_all(link, &draft);
            send_counted(link, self.control, draft, self.route.is_shared());
        }
    }

    /// Sends a frame of entries, if any may go now. Returns whether it did.
    fn send_entries(&mut self) -> bool {
        let link = self.link;
        let mut entries = link.outbox.entries();
        if !entries.has_splits() {
            self.route.stop_sharing();
        }
        entries.avoids_splits = self.route.could_stop_sharing();
        let has_live = entries.has_turns(TrafficClass::Live);
        let has_copies = entries.has_turns(TrafficClass::Copy) && self.may_copy();
        let is_shared = self.route.is_shared();
        let Some(connection) = self.route.connection(self.control) else { return false };
        let may_send = (has_live || has_copies) && connection.is_window_open(TrafficClass::Live);
        if !may_send || !connection.request_room() {
            return false;
        }
        let limits = connection.frame_limits(link.parts.options.frame_bytes);
        let is_copy_due =
            self.live_bytes_since_copy >= limits.bytes.saturating_mul(LIVE_FRAMES_PER_COPY);
        let turns = [
            (TrafficClass::Copy, has_copies && is_copy_due),
            (TrafficClass::Live, has_live),
            (TrafficClass::Copy, has_copies && connection.is_window_open(TrafficClass::Copy)),
        ];
        let mut draft = FrameDraft::default();
        let filled = turns.into_iter().filter(|(_, may_go)| *may_go).find(|(class, _)| {
            entries.fill(*class, limits, &mut draft);
            draft.bytes > 0
        });
        drop(entries);
        // One frame for both saves each node a system call.
        if filled.is_some()
            && (is_shared || connection.is_prompt() && self.queue.may_join_entries())
        {
            self.queue.fill(link, &mut draft);
        }
        self.drop_log.record_all(link, &draft);
        match filled {
            None => return false,
            Some((TrafficClass::Live, _)) => self.live_bytes_since_copy += draft.bytes,
            Some((TrafficClass::Copy, _)) => {
                self.live_bytes_since_copy = 0;
                self.pacing.record_sent(draft.bytes);
            }
        }
        send_counted(link, connection, draft, true);
        true
    }

    /// Returns whether the rate limit lets a copy go now. If not, sets a timer.
    fn may_copy(&mut self) -> bool {
        if self.copy_pause.is_none() {
            let delay = self.pacing.delay().min(COPY_PAUSE_MAX);
            self.copy_pause = (!delay.is_zero()).then(|| Box::pin(sleep(delay)));
        }
        self.copy_pause.is_none()
    }
}

/// Lets the other actors of this thread handle the messages that they already have, so that their output can be sent
/// together. Unlike a timer, this adds almost no delay on an idle thread.
async fn yield_to_ready_actors() {
    tokio::task::yield_now().await;
    // The event loop has now polled its sockets. The second turn handles what has arrived in the meantime.
    tokio::task::yield_now().await;
}

/// Sends a frame unless it is empty, and adds it to the metrics.
fn send_counted(
    link: &PeerLink,
    connection: &mut PeerConnection,
    draft: FrameDraft,
    is_windowed: bool,
) {
    let frame = draft.frame;
    let heartbeats = frame.heartbeat.as_ref().map_or(0, |it| 1 + it.silent_leaders.len());
    let messages = frame.messages.len()
        + draft.split_messages
        + heartbeats
        + frame.calls.len()
        + usize::from(!frame.commits.is_empty());
    let has_news = !frame.leads.is_empty() || frame.condition.is_some() || frame.status.is_some();
    if messages > 0 || has_news || !frame.parts.is_empty() {
        let counters = &link.outbox.counters;
        counters.frames.one();
        counters.messages.add(messages as u64);
        counters.bytes.add(connection.send(frame, is_windowed));
    } else if frame.clock.is_some() {
        // The metrics leave out a frame that has only the clock, so that they show an idle link as idle.
        connection.send(frame, is_windowed);
    }
}

/// Counts dropped Raft messages, and logs them at a limited rate.
#[derive(Default)]
struct DroppedMessageLogger {
    last_logged: Option<Duration>,
    unlogged: u64,
}

impl DroppedMessageLogger {
    fn record_all(&mut self, link: &PeerLink, draft: &FrameDraft) {
        for (group, error) in &draft.dropped {
            self.record(link, *group, &error.to_string());
        }
    }

    fn record(&mut self, link: &PeerLink, group: GroupId, reason: &str) {
        link.outbox.counters.dropped.one();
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
