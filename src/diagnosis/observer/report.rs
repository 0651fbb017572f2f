//! Builds a report on each component of the supervision tree, from its status and its message counters.

use duramen_api::observe::{CurrentMessage, PartKind, PartReport};
use duramen_observe::{Reading, Recorder};
use duramen_supervision::{Kind, State, TreeStatus};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

/// Returns the one-word name of a supervised component's state.
pub fn state_name(state: &State) -> &'static str {
    match state {
        State::Starting => "starting",
        State::Running => "running",
        State::Stopping => "stopping",
        State::Restarting { .. } => "restarting",
        State::Quarantined { .. } => "quarantined",
        State::Stopped => "stopped",
    }
}

/// Returns a report for each component of the supervision tree. An actor's report is followed by those of its workers.
/// `now` must come from the message recorders' clock.
pub fn report(root: &TreeStatus, recorders: &[Arc<Recorder>], now: Duration) -> Vec<PartReport> {
    let mut readings: BTreeMap<&str, Reading> =
        recorders.iter().map(|recorder| (&**recorder.path_text(), recorder.reading())).collect();
    let mut places = Vec::new();
    collect_tree_reports(root, &mut readings, now, &mut places);
    // The remaining recorders belong to workers. Each worker belongs to its nearest ancestor in the tree.
    let at: HashMap<&str, usize> =
        places.iter().enumerate().map(|(number, place)| (place.path.as_str(), number)).collect();
    let mut workers: BTreeMap<usize, Vec<PartReport>> = BTreeMap::new();
    for (path, reading) in &readings {
        let mut above = path.rmatch_indices('/').map(|(end, _)| &path[..end]);
        if let Some(owner) = above.find_map(|above| at.get(above).copied()) {
            workers.entry(owner).or_default().push(worker_report(
                path,
                &places[owner],
                reading,
                now,
            ));
        }
    }
    let with_workers = |(number, place)| {
        std::iter::once(place).chain(workers.remove(&number).into_iter().flatten())
    };
    places.into_iter().enumerate().flat_map(with_workers).collect()
}

fn collect_tree_reports(
    status: &TreeStatus,
    readings: &mut BTreeMap<&str, Reading>,
    now: Duration,
    places: &mut Vec<PartReport>,
) {
    let reading = readings.remove(status.path.as_str()).unwrap_or_default();
    let kind = match status.kind {
        Kind::Supervisor => PartKind::Supervisor,
        Kind::Actor => PartKind::Actor,
    };
    let (quarantine, again_in) = match &status.state {
        State::Quarantined { reason, since } => (Some((reason.clone(), *since)), None),
        State::Restarting { until } => (None, Some(until.saturating_sub(now))),
        _ => (None, None),
    };
    places.push(PartReport {
        path: status.path.to_string(),
        kind,
        state: state_name(&status.state),
        quarantine,
        again_in,
        generation: status.generation,
        restarts: status.restarts,
        uptime: status.uptime,
        mailbox: reading.mailbox,
        in_flight: status.in_flight as u64,
        refused: status.refused,
        handled: reading.handled,
        per_second: reading.per_second,
        slowest: slowest(&reading),
        handling: current_message(&reading, now),
        last_exit: status.last_exit.as_ref().map(ToString::to_string),
        content: None,
    });
    for child in &status.children {
        collect_tree_reports(child, readings, now, places);
    }
}

fn worker_report(path: &str, owner: &PartReport, reading: &Reading, now: Duration) -> PartReport {
    PartReport {
        path: path.into(),
        kind: PartKind::Worker,
        mailbox: reading.mailbox,
        in_flight: 0,
        refused: 0,
        handled: reading.handled,
        per_second: reading.per_second,
        slowest: slowest(reading),
        handling: current_message(reading, now),
        last_exit: None,
        ..owner.clone()
    }
}

fn slowest(reading: &Reading) -> Option<(&'static str, Duration)> {
    reading.slowest.map(|(message, took_ns)| (message, Duration::from_nanos(took_ns)))
}

fn current_message(reading: &Reading, now: Duration) -> Option<CurrentMessage> {
    reading.handling.map(|(message, id, since_ns)| CurrentMessage {
        message,
        id: id.0,
        since: now.saturating_sub(Duration::from_nanos(since_ns)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_model::{Clock, ManualClock, Timestamp};
    use duramen_observe::{Hub, HubLimits, MailLoad, Stamp};

    fn status(path: &str, kind: Kind, children: Vec<TreeStatus>) -> TreeStatus {
        TreeStatus {
            path: path.into(),
            kind,
            state: State::Running,
            generation: 3,
            restarts: 2,
            last_exit: None,
            uptime: Some(Duration::from_secs(9)),
            in_flight: 1,
            refused: 5,
            children,
        }
    }

    #[test]
    fn a_worker_stands_right_below_its_actor_with_its_own_messages() {
        let manual = Arc::new(ManualClock::at(Timestamp(0)));
        let clock: Arc<dyn Clock> = Arc::clone(&manual) as Arc<dyn Clock>;
        let hub =
            Hub::new(slog::Logger::root(slog::Discard, slog::o!()), None, HubLimits::default());
        let log = hub.recorder("node/log", &clock);
        let flush = log.below("flush");
        let in_hand = flush.begin(&Stamp::now(&*clock), "Write", MailLoad::default(), String::new);
        let actors = ["node/log", "node/raft"].map(|path| status(path, Kind::Actor, Vec::new()));
        let root = status("node", Kind::Supervisor, actors.to_vec());

        let places = report(&root, &hub.recorders(), Duration::from_secs(1));
        let shown: Vec<_> = places.iter().map(|p| (p.path.as_str(), p.kind.name())).collect();
        assert_eq!(
            shown,
            [
                ("node", "supervisor"),
                ("node/log", "actor"),
                ("node/log/flush", "worker"),
                ("node/raft", "actor")
            ]
        );
        let worker = &places[2];
        assert_eq!((worker.generation, worker.refused, worker.in_flight), (3, 0, 0));
        let handling = worker.handling.expect("a message is in hand");
        assert_eq!((handling.message, handling.since), ("Write", Duration::from_secs(1)));
        drop(in_hand);
        let places = report(&root, &hub.recorders(), Duration::from_secs(1));
        assert_eq!((places[2].handling, places[2].handled), (None, 1));
    }
}
