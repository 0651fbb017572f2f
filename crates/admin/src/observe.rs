//! Converts a node's observed state to protobuf messages, which gRPC sends directly and HTTP renders as JSON.

use duramen_api::observe::{
    Acted, Explanation, LogLevels, ObserveApi, PartReport, ShardReport, ShardsReport, Subject,
    TreeReport,
};
use duramen_api::plugins::PluginStatus;
use duramen_api::readiness::NodeInfo;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_frontends::dns::{DELAY_MAX, DnsFaultKind, DnsFaultRule, DnsFaults};
use duramen_model::Clock;
use duramen_observe::TappedMessage;
use duramen_observe::alerts::kinds::{Kind, Severity};
use duramen_observe::alerts::{Alert, ServiceAlert};
use duramen_observe::problem::ProblemSubject;
use hickory_proto::rr::Name;
use std::time::Duration;

/// Returns a node's alerts: first the active ones, then the resolved ones from newest to oldest.
pub fn alerts(observer: &dyn ObserveApi) -> pb::AlertsResponse {
    let alert = |alert: Alert| pb::Alert {
        kind: alert.worst.cause.kind().into(),
        subject: alert.subject(),
        sentence: alert.sentence(),
        advice: alert.advice(),
        since_ms: alert.since.0,
        ended_ms: alert.ended.map(|at| at.0),
        reaction: alert.reaction,
        ..Default::default()
    };
    let of_service = |ServiceAlert { kind, problem, since, ended }| pb::Alert {
        kind: kind.name.into(),
        subject: problem.subject.to_string(),
        sentence: problem.sentence,
        advice: problem.advice,
        since_ms: since.0,
        ended_ms: ended.map(|at| at.0),
        partition: match problem.subject {
            ProblemSubject::Partitions(mut names) if names.len() == 1 => names.remove(0),
            _ => String::new(),
        },
        ..Default::default()
    };
    let mut alerts: Vec<_> = observer.alerts().into_iter().map(alert).collect();
    alerts.extend(observer.service_alerts().into_iter().map(of_service));
    for alert in &mut alerts {
        if let Some(kind) = Kind::named(&alert.kind) {
            alert.severity = kind.severity.name().into();
            alert.runbook = kind.runbook.into();
        }
    }
    alerts.sort_by_key(|alert| {
        (alert.ended_ms.map(std::cmp::Reverse), alert.severity != Severity::Page.name())
    });
    pb::AlertsResponse { alerts }
}

/// Converts the status of a plugin to protobuf.
pub fn plugin(status: PluginStatus) -> pb::PluginStatus {
    let PluginStatus { name, address, pid, accepted, rejected, unavailable } = status;
    let state = match (&address, pid) {
        (None, _) => "down",
        (Some(_), Some(_)) => "running",
        (Some(_), None) => "external",
    };
    pb::PluginStatus { name, state: state.into(), address, pid, accepted, rejected, unavailable }
}

/// Converts the supervision tree of a node to protobuf.
pub fn tree(report: TreeReport, shards: &ShardsReport, node: &NodeInfo) -> pb::TreeResponse {
    let place = |part: PartReport| component_to_pb(shards.actors.get(&part.path).copied(), part);
    pb::TreeResponse {
        node_id: node.node_id.clone(),
        node_name: node.name.clone(),
        version: node.version.clone(),
        time_ms: report.time.0,
        places: report.places.into_iter().map(place).collect(),
        taps: u32::try_from(report.taps).unwrap_or(u32::MAX),
        tap_dropped: report.tap_dropped,
        log_dropped: report.log_dropped,
        shards: (0..).zip(&shards.each).map(|(shard, report)| shard_to_pb(shard, report)).collect(),
    }
}

fn shard_to_pb(shard: u32, report: &ShardReport) -> pb::ShardThread {
    let is_used = report.busy.is_some() || report.connections + report.partitions > 0;
    let state = match report.silent_for {
        Some(_) => "silent",
        None if is_used => "running",
        None => "unused",
    };
    pb::ShardThread {
        shard,
        state: state.into(),
        cpu_ms: report.busy.map(millis),
        connections: report.connections as u64,
        partitions: report.partitions as u64,
    }
}

fn component_to_pb(shard: Option<u32>, place: PartReport) -> pb::Place {
    let (reason, since_ms) = match place.quarantine {
        Some((reason, since)) => (reason, Some(since.0)),
        None => (String::new(), None),
    };
    pb::Place {
        path: place.path,
        kind: place.kind.name().into(),
        state: place.state.into(),
        reason,
        since_ms,
        again_in_ms: place.again_in.map(millis),
        generation: place.generation,
        restarts: place.restarts,
        uptime_ms: place.uptime.map(millis),
        mailbox: place.mailbox,
        in_flight: place.in_flight,
        refused: place.refused,
        handled: place.handled,
        per_second: place.per_second,
        slowest: place.slowest.map(|(message, took)| pb::SlowestMessage {
            message: message.into(),
            took_us: micros(took),
        }),
        handling: place.handling.map(|handling| pb::MessageInHand {
            message: handling.message.into(),
            id: handling.id,
            for_us: micros(handling.since),
        }),
        last_exit: place.last_exit,
        content: place.content,
        shard,
    }
}

/// Converts an actor message that a tap has captured to protobuf. `clock` is used to compute the message's age, so it
/// must be the clock that recorded when the message was sent.
pub fn envelope(seen: &TappedMessage, clock: &dyn Clock) -> pb::Envelope {
    let entry = &seen.entry;
    let age = clock.monotonic().saturating_sub(Duration::from_nanos(entry.sent_ns));
    let age_ms = i64::try_from(age.as_millis()).unwrap_or(i64::MAX);
    pb::Envelope {
        path: seen.path.to_string(),
        message: entry.message.into(),
        id: entry.id.0,
        cause: entry.cause.0,
        request: entry.request,
        sender: entry.sender.path().to_string(),
        time_ms: clock.wall().0.saturating_sub(age_ms),
        sent_ns: entry.sent_ns,
        waited_ns: entry.waited_ns(),
        handled_ns: entry.handled_ns,
        outcome: entry.outcome.name().into(),
        answer: entry.answer.map(|(response, _)| response.name().into()),
        answered_after_ns: entry.answer.map(|(_, after_ns)| after_ns),
        items: entry.items,
        bytes: entry.bytes,
        shown: seen.shown.clone(),
    }
}

/// Returns the subject of an `explain` request. It defaults to the whole node.
pub fn subject(request: Option<pb::explain_request::Subject>) -> Subject {
    match request {
        None | Some(pb::explain_request::Subject::Node(_)) => Subject::Node,
        Some(pb::explain_request::Subject::Partition(name)) => Subject::Partition(name),
        Some(pb::explain_request::Subject::Actor(path)) => Subject::Actor(path),
    }
}

/// Converts an explanation to protobuf, including the related explanations in `also`.
pub fn explanation(found: Explanation) -> pb::Explanation {
    pb::Explanation {
        subject: found.subject,
        reason: found.reason.code().into(),
        sentence: found.sentence,
        since_ms: found.since.map(millis),
        next: found.next,
        advice: found.advice,
        also: found.also.into_iter().map(explanation).collect(),
    }
}

pub fn action_result_to_pb(acted: Acted) -> pb::CommandResponse {
    let affected = acted.affected.into_iter();
    pb::CommandResponse {
        path: acted.path,
        affected: affected
            .map(|(path, state)| pb::AffectedPlace { path, state: state.into() })
            .collect(),
        next: acted.next,
    }
}

/// Converts the current log levels to protobuf.
pub fn log_levels(levels: LogLevels) -> pb::LogLevels {
    pb::LogLevels { spec: levels.spec, before: levels.before, dropped: levels.dropped }
}

/// Converts the faults that are injected into DNS responses to protobuf.
pub fn dns_faults(faults: &DnsFaults) -> pb::DnsFaults {
    let to_pb = |DnsFaultRule { name, kind, share }: &DnsFaultRule| {
        let (fault, delay_ms) = match kind {
            DnsFaultKind::Delay(time) => ("delay", millis(*time)),
            DnsFaultKind::Drop => ("drop", 0),
            DnsFaultKind::Truncate => ("truncate", 0),
            DnsFaultKind::Fail => ("fail", 0),
        };
        pb::DnsFault { name: name.to_string(), fault: fault.into(), delay_ms, share: *share }
    };
    pb::DnsFaults { faults: faults.list().iter().map(to_pb).collect() }
}

/// Validates a DNS fault from a client. The error describes what is invalid.
pub fn dns_fault(request: &pb::DnsFault) -> Result<DnsFaultRule, String> {
    let mut name = Name::from_str_relaxed(&request.name)
        .map_err(|error| format!("{:?} is not a valid DNS name: {error}", request.name))?;
    name.set_fqdn(true);
    let delay = Duration::from_millis(request.delay_ms);
    let kind = match request.fault.as_str() {
        "delay" if delay > DELAY_MAX => {
            return Err(format!(
                "a delay of {delay:?} is too long; at most {DELAY_MAX:?} are accepted"
            ));
        }
        "delay" => DnsFaultKind::Delay(delay),
        "drop" => DnsFaultKind::Drop,
        "truncate" => DnsFaultKind::Truncate,
        "fail" => DnsFaultKind::Fail,
        other => return Err(format!("{other:?} is not one of delay, drop, truncate and fail")),
    };
    if !(request.share > 0.0 && request.share <= 1.0) {
        return Err(format!(
            "the share is {}; it must be more than 0 and at most 1",
            request.share
        ));
    }
    Ok(DnsFaultRule { name, kind, share: request.share })
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}
