//! The actor that raises alerts.
//!
//! At every interval, the actor samples all replicas and passes the active alerts to each [`AutomaticAlertAction`]. Less
//! often, it also collects the problems that `cluster health` and `explain node` report. It reads only
//! state that partitions publish, so it keeps working while a shard thread or a disk hangs.

mod heavy_clients;
mod maintenance;
mod reactions;

use super::explainer::NodeDiagnosticsCollector;
use crate::metrics::NodeMetrics;
use duramen_api::control::ControlApi;
use duramen_metadata::cluster::Catalogue;
use duramen_model::{Clock, RaftIndex, ReplicaId};
use duramen_observe::Wait;
use duramen_observe::alerts::kinds::Kind;
use duramen_observe::alerts::{
    Alerts, AnnouncedNodeShutdowns, Cause, Finding, LastingProblems, ReplicaCounterSample,
    ReplicaMetricBaselines, ServiceAlert,
};
use duramen_observe::problem::{Problem, ProblemSubject, Reason};
use duramen_ops::settings::AlertSettings;
use duramen_runtime::replicas::partition::RunningReplica;
use duramen_runtime::tree::task;
use duramen_supervision::Supervisor;
use heavy_clients::HeavyClientWatch;
use reactions::{AutomaticAlertAction, ThrottleClientReaction, UnhealthyNodeLabeler};
use slog::{Logger, info, warn};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The number of alert evaluations per scan for health problems. A scan is expensive, because it visits every actor.
const EVALUATIONS_PER_PROBLEM_CHECK: u32 = 5;
/// The maximum time between scans for health problems, regardless of `alerts.interval`.
const PROBLEM_CHECK_INTERVAL_MAX: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub(crate) struct AlertEvaluator {
    pub settings: AlertSettings,
    pub metrics: Arc<NodeMetrics>,
    pub explainer: Arc<NodeDiagnosticsCollector>,

    pub control: Arc<dyn ControlApi>,
    pub clock: Arc<dyn Clock>,
    pub logger: Logger,
}

impl AlertEvaluator {
    pub fn spawn(self, root: &Supervisor) {
        task::spawn(root, "alerts", move || self.clone().run());
    }

    /// Returns all automatic reactions to alerts. Add new reactions to this list.
    fn reactions(&self) -> Vec<Box<dyn AutomaticAlertAction>> {
        let quotas = self.metrics.limits.quotas.clone();
        let AlertSettings { hand_over_leadership, throttle_floods, .. } = self.settings;
        vec![
            Box::new(UnhealthyNodeLabeler::new(
                hand_over_leadership,
                Arc::clone(&self.control),
                Arc::clone(&self.metrics.checker),
            )),
            Box::new(ThrottleClientReaction {
                is_enabled: throttle_floods,
                quotas,
                clock: Arc::clone(&self.clock),
            }),
        ]
    }

    /// Runs the checks as concurrent loops, so that a check that blocks on a hung disk does not delay alerts.
    async fn run(self) {
        let lasting = RefCell::default();
        tokio::join!(
            self.measure_space(),
            self.poll_problems(&lasting),
            self.evaluate_alerts(&lasting)
        );
    }

    async fn until_next_check(&self) {
        tokio::time::sleep(
            PROBLEM_CHECK_INTERVAL_MAX.min(self.settings.interval * EVALUATIONS_PER_PROBLEM_CHECK),
        )
        .await;
    }

    async fn measure_space(&self) {
        loop {
            self.until_next_check().await;
            self.metrics.space.measure(&self.metrics.partitions, self.clock.monotonic()).await;
        }
    }

    async fn poll_problems(&self, lasting: &RefCell<LastingProblems>) {
        loop {
            self.until_next_check().await;
            // With thousands of partitions, collecting the problems takes too long to run on the actors' thread.
            let evaluator = self.clone();
            let now = self.clock.monotonic();
            let mut found = task::blocking(move || evaluator.problems()).await;
            found.extend(self.metrics.queue.slow_shards.problems(now));
            lasting.borrow_mut().observe(found, now);
        }
    }

    fn problems(&self) -> Vec<Problem> {
        let mut found = self.explainer.problems();
        let catalogue = self.control.catalogue();
        let snapshot = self.explainer.groups.view.snapshot(&catalogue);
        maintenance::adjust_problems(&mut found, &catalogue, &snapshot, self.clock.wall());
        // A mirror makes up its catalogue, and has no upgrade to finish.
        if self.metrics.mirror_progress.is_none() {
            found.extend(unfinished_upgrade(&catalogue));
        }
        found
    }

    async fn evaluate_alerts(&self, lasting: &RefCell<LastingProblems>) {
        let mut watches = BTreeMap::new();
        let mut reactions = self.reactions();
        let mut heavy_clients = HeavyClientWatch::new();
        let mut stops = AnnouncedNodeShutdowns::default();
        loop {
            tokio::time::sleep(self.settings.interval).await;
            let step = task::TracedTaskStep::named("JudgeAlerts");
            stops.observe(self.explainer.groups.view.stopped(), self.clock.monotonic());
            let evaluator = self.clone();
            let partitions = self.control.catalogue().partition_count();
            let diagnosing = task::blocking_if_large(partitions, move || {
                let findings = evaluator.diagnose_partitions(&mut watches, &stops);
                (findings, watches, stops)
            });
            let findings;
            (findings, watches, stops) = diagnosing.await;
            let mut alerts = Alerts::clone(&self.metrics.alerts.load());
            let mut changed = alerts.update(findings, self.clock.wall());
            for alert in alerts.active.values_mut().chain(&mut changed) {
                if let Cause::LaggingFollower(node) = alert.worst.cause {
                    alert.client = Some(self.control.catalogue().node_name(node));
                }
            }
            for alert in changed {
                let (kind, subject) = (alert.worst.cause.kind(), alert.subject());
                self.log(kind, &subject, &alert.sentence(), &alert.advice(), alert.ended.is_some());
            }
            let problems = [
                self.metrics.groups.problems(),
                self.metrics.queue.problems(),
                self.metrics.checker.problems(),
                lasting.borrow().list(),
                heavy_clients.observe(self.metrics.limits.quotas.clients()).into_iter().collect(),
            ];
            let changed = alerts.services.update(problems.concat(), self.clock.wall());
            for ServiceAlert { kind, problem, ended, .. } in changed {
                let subject = problem.subject.to_string();
                self.log(kind.name, &subject, &problem.sentence, &problem.advice, ended.is_some());
            }
            for reaction in &mut reactions {
                reaction.react(&mut alerts.active);
            }
            step.end(true);
            self.metrics.alerts.store(Arc::new(alerts));
        }
    }

    fn log(&self, kind: &str, subject: &str, sentence: &str, advice: &str, has_ended: bool) {
        if has_ended {
            info!(self.logger, "alert ended"; "kind" => kind, "subject" => subject);
        } else {
            let severity = Kind::named(kind).map(|kind| kind.severity.name());
            warn!(self.logger, "alert"; "kind" => kind, "severity" => severity, "subject" => subject,
                "reason" => sentence, "advice" => advice);
        }
    }

    fn diagnose_partitions(
        &self,
        watches: &mut BTreeMap<ReplicaId, Box<ReplicaMetricBaselines>>,
        stops: &AnnouncedNodeShutdowns,
    ) -> Vec<Finding> {
        let mut before = std::mem::take(watches);
        let mut found = Vec::new();
        let now = self.clock.monotonic();
        let overrides = self.explainer.groups.view.live.image.now().overrides.clone();
        for (topic, number, local) in self.metrics.partitions.all() {
            let (Some(partition), me) = (local.started(), local.plan.replica_id) else { continue };
            let mut sample = sample(partition, me, now);
            sample.followers.retain(|(node, _)| {
                !stops.explains_lag(*node) && !overrides.maintenance().contains_key(node)
            });
            // Start learning a partition's baseline only at its first use, so that an empty partition takes no memory
            // and its first load does not raise a flood alert.
            let is_used = sample.records + sample.errors + sample.restarts > 0;
            let since = now.saturating_sub(self.settings.interval);
            let new =
                || is_used.then(|| Box::new(ReplicaMetricBaselines::new((topic, number), since)));
            if let Some(mut watch) = before.remove(&me).or_else(new) {
                found.extend(watch.observe(sample, now));
                watches.insert(me, watch);
            }
        }
        found
    }
}

fn unfinished_upgrade(catalogue: &Catalogue) -> Option<Problem> {
    let available = catalogue.protocol_to_raise()?;
    Some(Problem {
        reason: Reason::UnfinishedUpgrade,
        subject: ProblemSubject::Cluster,
        since: None,
        sentence: format!(
            "all nodes support protocol {available}, but the rules of protocol {} still hold",
            catalogue.protocol
        ),
        advice: "duramen cluster finish-upgrade".into(),
    })
}

fn sample(
    RunningReplica { handle, metrics, .. }: &RunningReplica,
    me: ReplicaId,
    now: Duration,
) -> ReplicaCounterSample {
    let replica = handle.published().replica();
    let (wait, since) = handle.published().write_wait();
    let (flushes, flush_time) = metrics.flush_totals();
    let followers = replica.progress.iter().filter(|one| one.replica != me && !one.is_learner);
    ReplicaCounterSample {
        records: metrics.appended_records.get(),
        bytes: metrics.appended_bytes.get(),
        flushes,
        flush_time,
        flushing_for: match wait {
            Wait::Write | Wait::Sync => now.saturating_sub(since),
            _ => Duration::ZERO,
        },
        errors: handle.refused() + metrics.flush_failures.get() + metrics.producer_refused.get(),
        restarts: handle.restarts(),
        leads_up_to: replica.progress.first().map(|any| RaftIndex(any.matched.0 + any.lag)),
        followers: followers.map(|one| (one.replica.node(), one.matched)).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_metadata::cluster::{Command, NodeReport};

    #[test]
    fn an_upgrade_is_a_problem_until_it_is_finished() {
        let node = |protocol_max| NodeReport {
            uuid: "uuid-1".into(),
            name: "n1".into(),
            rpc_addr: "127.0.0.1:1".into(),
            gossip_addr: String::new(),
            version: "1.0.0".into(),
            protocol_min: 1,
            protocol_max,
            labels: BTreeMap::new(),
        };
        let mut catalogue = Catalogue::default();
        for (command, expected) in [
            (Command::Found { cluster_id: "c1".into(), node: node(1) }, None),
            (Command::Register(node(2)), Some("unfinished_upgrade")),
            (Command::RaiseProtocol { protocol: 2 }, None),
        ] {
            catalogue.apply(&command).unwrap();
            let found =
                unfinished_upgrade(&catalogue).and_then(|problem| Some(problem.alert()?.name));
            assert_eq!(found, expected, "after {command:?}");
        }
    }
}
