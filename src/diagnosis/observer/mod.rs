//! Implements [`ObserveApi`], through which front ends inspect the supervision tree, tap messages, get explanations and
//! run operator actions. No call here sends a message to an actor, so all calls work while a shard thread hangs.

mod report;
mod resolve;

pub use duramen_api::observe::{
    Acted, Acting, Action, LogLevelControl, LogLevels, ObserveApi, ObserveError, OpenTap, PartKind,
    PartReport, TreeReport, WaitReasonExplainer,
};

use arc_swap::ArcSwap;
use duramen_actors::plugins::Plugins;
use duramen_api::observe::{Explanation, ShardsReport, Subject, Usage};
use duramen_api::plugins::PluginsApi;
use duramen_model::Clock;
use duramen_observe::alerts::{Alert, Alerts, ServiceAlert};
use duramen_observe::{Hub, Pattern, TapFilter};
use duramen_ops::suggest::nearest;
use duramen_supervision::{ActorPath, State, TreeError, TreeHandle, TreeStatus};
use report::{report, state_name};
use slog::{Logger, info};
use std::fmt;
use std::sync::Arc;

/// The maximum length in bytes of an actor path or a partition name in a request.
const NAME_BYTES_MAX: usize = 4096;
/// The path prefix of partitions in the supervision tree.
const PARTITIONS: &str = "partitions/";

/// The node's implementation of [`ObserveApi`].
pub struct NodeObservabilityService {
    pub tree: TreeHandle,
    /// The actors' message recorders, and the taps that stream their messages to operators.
    pub hub: Arc<Hub>,
    /// The clock with which the message recorders timestamp their entries.
    pub clock: Arc<dyn Clock>,
    /// Reads and changes the log levels. It is `None` if an embedding application supplies the node's logger.
    pub log_levels: Option<Arc<dyn LogLevelControl>>,
    /// Explains why the node, a partition or an actor makes no progress.
    pub explainer: Arc<dyn WaitReasonExplainer>,
    /// The alerts as of their latest evaluation.
    pub alerts: Arc<ArcSwap<Alerts>>,
    pub plugins: Arc<Plugins>,
    /// The path of the front end that receives operators' commands. Operators may not quarantine it, because they could
    /// not reach the node afterwards to undo that.
    pub operator_frontend: ActorPath,
    /// The logger for operator actions.
    pub logger: Logger,
}

impl fmt::Debug for NodeObservabilityService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NodeObservabilityService")
    }
}

impl NodeObservabilityService {
    fn component_reports(&self) -> Vec<PartReport> {
        let now = self.clock.monotonic();
        report(&self.tree.status(), &self.hub.recorders(), now)
    }

    fn paths(&self) -> Vec<String> {
        self.component_reports().into_iter().map(|place| place.path).collect()
    }

    /// Explains what a partition is waiting for. `path` is the partition's path in the supervision tree.
    fn explain_partition(&self, path: &str) -> Result<Explanation, ObserveError> {
        let explained = |path: &str| {
            let (_, name) = path.split_once(PARTITIONS)?;
            self.explainer.explain(&Subject::Partition(name.into()))
        };
        explained(path).ok_or_else(|| {
            // If the path names an actor inside a partition, suggest that partition in the error.
            let mut above = path.match_indices('/').map(|(at, _)| &path[..at]);
            let nearest = above.rfind(|above| explained(above).is_some());
            let nearest = nearest.map(str::to_owned);
            ObserveError::UnknownPlace { path: format!("partition {path}"), nearest }
        })
    }

    fn log_control(&self) -> Result<&dyn LogLevelControl, ObserveError> {
        self.log_levels.as_deref().ok_or(ObserveError::ForeignLogger)
    }
}

/// Returns a warning for each message type in the filter that no matching actor has handled so far.
fn tap_filter_warnings(filter: &TapFilter, hub: &Hub) -> Vec<String> {
    let recorders = hub.recorders();
    let covered = recorders.iter().filter(|recorder| filter.pattern.covers(recorder.path_text()));
    let mut known: Vec<&str> =
        covered.flat_map(|recorder| recorder.reading().kinds).map(|kind| kind.message).collect();
    known.sort_unstable();
    known.dedup();
    let unknown = filter.messages.iter().filter(|name| !known.contains(&name.as_str()));
    unknown
        .map(|name| {
            let nearest = nearest(name, known.iter().copied(), resolve::SIMILARITY_MIN);
            let hint = nearest.map(|name| format!("; did you mean {name}?")).unwrap_or_default();
            format!("no message {name} was handled there so far{hint}")
        })
        .collect()
}

impl ObserveApi for NodeObservabilityService {
    fn tree(&self, pattern: Option<&Pattern>) -> Result<TreeReport, ObserveError> {
        self.hub.tell_of_unlogged();
        let mut places = self.component_reports();
        if let Some(pattern) = pattern {
            check_len(&pattern.to_string())?;
            let paths: Vec<String> = places.iter().map(|place| place.path.clone()).collect();
            resolve::check_pattern(pattern, &paths)?;
            places.retain(|place| pattern.covers(&place.path));
        }
        places
            .iter_mut()
            .for_each(|place| place.content = self.explainer.describe_resources(&place.path));
        Ok(TreeReport {
            time: self.clock.wall(),
            places,
            taps: self.hub.taps(),
            tap_dropped: self.hub.dropped(),
            log_dropped: self.log_levels.as_ref().map_or(0, |control| control.dropped())
                + self.hub.unlogged(),
        })
    }

    fn shards(&self) -> ShardsReport {
        self.explainer.shards()
    }

    fn tap(&self, filter: TapFilter) -> Result<OpenTap, ObserveError> {
        check_len(&filter.pattern.to_string())?;
        filter.messages.iter().try_for_each(|name| check_len(name))?;
        resolve::check_pattern(&filter.pattern, &self.paths())?;
        let warnings = tap_filter_warnings(&filter, &self.hub);
        Ok(OpenTap { tap: self.hub.tap(filter)?, warnings })
    }

    fn explain(&self, subject: Subject) -> Result<Explanation, ObserveError> {
        let subject = match subject {
            Subject::Node => Subject::Node,
            // If no partition has exactly this name, the name is resolved like an actor's path, to get a suggestion.
            Subject::Partition(name) => {
                check_len(&name)?;
                // Try the name directly first, which also covers partitions that only other nodes have, and the
                // controller's Raft group.
                if let Some(explanation) = self.explainer.explain(&Subject::Partition(name.clone()))
                {
                    return Ok(explanation);
                }
                let path = resolve::resolve_path(&self.paths(), &format!("{PARTITIONS}{name}"))?;
                return self.explain_partition(&path);
            }
            Subject::Actor(path) => {
                check_len(&path)?;
                Subject::Actor(resolve::resolve_path(&self.paths(), &path)?)
            }
        };
        let unknown = |path: String| ObserveError::UnknownPlace { path, nearest: None };
        self.explainer.explain(&subject).ok_or_else(|| match subject {
            Subject::Node => unknown("node".into()),
            Subject::Partition(path) | Subject::Actor(path) => unknown(path),
        })
    }

    fn alerts(&self) -> Vec<Alert> {
        self.alerts.load().list()
    }

    fn service_alerts(&self) -> Vec<ServiceAlert> {
        self.alerts.load().services.list()
    }

    fn usage(&self) -> Usage {
        self.explainer.usage()
    }

    fn plugins(&self) -> &dyn PluginsApi {
        &*self.plugins
    }

    fn act(&self, action: Action, place: String, reason: String) -> Acting {
        let tree = self.tree.clone();
        let logger = self.logger.clone();
        let places = self.component_reports();
        let entrance = self.operator_frontend.clone();
        Box::pin(async move {
            let paths: Vec<String> = places.iter().map(|place| place.path.clone()).collect();
            check_len(&place)?;
            let path = resolve::resolve_path(&paths, &place)?;
            let is_worker = |place: &&PartReport| place.kind == PartKind::Worker;
            if places.iter().filter(is_worker).any(|worker| worker.path == path) {
                let message = format!("{path} is a worker: act on the actor that it belongs to");
                return Err(ObserveError::NotNow { message });
            }
            let at = ActorPath::from(path.as_str());
            if action == Action::Quarantine && entrance.is_within(&at) {
                let message =
                    format!("{path} serves the command that would release it: restart it instead");
                return Err(ObserveError::NotNow { message });
            }
            info!(logger, "an operator acts"; "action" => action.name(), "place" => &path,
                "reason" => &reason);
            match action {
                Action::Restart => tree.restart(&at).await,
                Action::Quarantine => tree.quarantine(&at, reason).await,
                Action::Release => tree.release(&at).await,
            }
            .map_err(|error| to_observe_error(error, action, tree.state(&at)))?;
            let affected = affected_members(&tree.status(), &at, &tree.fault_domain(&at));
            let next = next_step_advice(action, &path, &affected);
            Ok(Acted { path, affected, next })
        })
    }

    fn log_levels(&self) -> Result<LogLevels, ObserveError> {
        let control = self.log_control()?;
        let spec = control.spec();
        Ok(LogLevels { before: spec.clone(), spec, dropped: control.dropped() })
    }

    fn set_log_levels(&self, spec: &str) -> Result<LogLevels, ObserveError> {
        let control = self.log_control()?;
        let before = control.spec();
        control.set_spec(spec).map_err(|message| ObserveError::Invalid { message })?;
        let spec = control.spec();
        info!(self.logger, "log levels changed"; "spec" => &spec, "before" => &before);
        Ok(LogLevels { spec, before, dropped: control.dropped() })
    }
}

/// Rejects a name longer than `NAME_BYTES_MAX`. Call this before matching the name against the known paths.
fn check_len(text: &str) -> Result<(), ObserveError> {
    if text.len() <= NAME_BYTES_MAX {
        return Ok(());
    }
    let message = format!(
        "the name takes {} bytes, and the limit is {NAME_BYTES_MAX}: `duramen ps` shows the \
         existing names",
        text.len()
    );
    Err(ObserveError::Invalid { message })
}

/// Converts the error of a failed operator `action` into an API error. `current_state` is the state of its target.
fn to_observe_error(
    error: TreeError,
    action: Action,
    current_state: Option<State>,
) -> ObserveError {
    match error {
        TreeError::Unknown { path } => {
            ObserveError::UnknownPlace { path: path.to_string(), nearest: None }
        }
        TreeError::Ended => ObserveError::Ended,
        TreeError::Exists { .. } => ObserveError::NotNow { message: error.to_string() },
        TreeError::NotNow { path, state, .. } => {
            let mut message = format!("cannot {} {path}: it is {state}", action.name());
            let is_quarantined = matches!(current_state, Some(State::Quarantined { .. }));
            if action == Action::Restart && is_quarantined {
                message.push_str(&format!("; `duramen actor release {path}` brings it back"));
            }
            ObserveError::NotNow { message }
        }
    }
}

/// Returns the paths and states of the components that an operator action has affected. These are the component at
/// `path`, and the others in its fault `domain` that are not running.
fn affected_members(
    root: &TreeStatus,
    path: &ActorPath,
    domain: &ActorPath,
) -> Vec<(String, &'static str)> {
    let mut found = Vec::new();
    let mut places = vec![root];
    while let Some(at) = places.pop() {
        places.extend(at.children.iter().rev());
        let is_with_it =
            at.path != *domain && at.path.is_within(domain) && at.state != State::Running;
        if at.path == *path || is_with_it {
            found.push((at.path.to_string(), state_name(&at.state)));
        }
    }
    found
}

fn next_step_advice(action: Action, path: &str, affected: &[(String, &'static str)]) -> String {
    let others = affected.iter().filter(|(place, _)| place != path).count();
    let with = match others {
        0 => String::new(),
        1 => " with one other member of its fault domain".into(),
        more => format!(" with {more} other members of its fault domain"),
    };
    match action {
        Action::Restart => format!(
            "it stops and starts again{with}; until then it is out of service. \
             `duramen ps` shows when it runs"
        ),
        Action::Quarantine => format!(
            "it stops{with} and stays out of service. \
             Release it with `duramen actor release {path}`"
        ),
        Action::Release => format!(
            "it starts again{with}, from what is on disk, and accepts requests once it runs; its \
             count of crashes starts at zero. `duramen explain actor {path}` shows its progress"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_supervision::Kind;

    fn status(path: &str, kind: Kind, state: State, children: Vec<TreeStatus>) -> TreeStatus {
        TreeStatus {
            path: path.into(),
            kind,
            state,
            generation: 1,
            restarts: 0,
            last_exit: None,
            uptime: None,
            in_flight: 0,
            refused: 0,
            children,
        }
    }

    #[test]
    fn an_action_reports_only_its_fault_domain() {
        let actor = |path, state| status(path, Kind::Actor, state, Vec::new());
        let pair =
            vec![actor("node/p/log", State::Stopping), actor("node/p/raft", State::Stopping)];
        let partition = status("node/p", Kind::Supervisor, State::Running, pair);
        let other = actor("node/other", State::Stopping);
        let root = status("node", Kind::Supervisor, State::Running, vec![partition, other]);
        let found = affected_members(&root, &"node/p/raft".into(), &"node/p".into());
        assert_eq!(
            found,
            [("node/p/log".to_owned(), "stopping"), ("node/p/raft".to_owned(), "stopping")]
        );
        assert!(
            next_step_advice(Action::Restart, "node/p/raft", &found).contains("one other member")
        );
        let found = affected_members(&root, &"node/p".into(), &"node/p".into());
        assert_eq!(found.len(), 3, "{found:?}");
        let alone = affected_members(&root, &"node/other".into(), &"node/other".into());
        assert_eq!(alone, [("node/other".to_owned(), "stopping")], "of itself alone");
    }

    #[test]
    fn the_advice_for_a_quarantined_actor_is_release_and_not_restart() {
        let path = "node/p".into();
        let state = "quarantined since 7: fsync failed".into();
        let error = TreeError::NotNow { path, verb: "restart", state };
        let since = duramen_model::Timestamp(7);
        let quarantined = State::Quarantined { reason: "fsync failed".into(), since };
        let text = to_observe_error(error, Action::Restart, Some(quarantined)).to_string();
        assert!(text.contains("fsync failed; `duramen actor release node/p`"), "{text}");
    }
}
