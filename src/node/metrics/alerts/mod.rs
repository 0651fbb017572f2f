//! The actor that raises alerts. In each round it samples all replicas, and shows the active alerts to each
//! [`Reaction`]. It reads only what partitions publish, so it works while a shard or a disk hangs.

pub(super) mod dead_letters;
mod reactions;

use super::NodeMetrics;
use crate::api::control::ControlApi;
use crate::model::{Clock, RaftIndex, ReplicaId};
use crate::node::partitions::partition::Partition;
use crate::node::task;
use crate::observe::Wait;
use crate::observe::alerts::{Alerts, Condition, Finding, PartitionWatch, Sample, ServiceAlert};
use crate::ops::settings::AlertSettings;
use crate::supervision::Supervisor;
use reactions::{HandOverLeadership, Reaction, ThrottleFloods};
use slog::{Logger, info, warn};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

#[derive(Clone)]
pub(crate) struct Alerter {
    pub settings: AlertSettings,
    pub metrics: Arc<NodeMetrics>,
    pub control: Arc<dyn ControlApi>,
    pub clock: Arc<dyn Clock>,
    pub logger: Logger,
}

impl Alerter {
    pub fn spawn(self, root: &Supervisor) {
        task::spawn(root, "alerts", move || self.clone().run());
    }

    /// A new reaction is a row here.
    fn reactions(&self) -> Vec<Box<dyn Reaction>> {
        let quotas = self.metrics.limits.quotas.clone();
        let AlertSettings { hand_over_leadership, throttle_floods, .. } = self.settings;
        vec![
            Box::new(HandOverLeadership::new(
                hand_over_leadership,
                Arc::clone(&self.control),
                Arc::clone(&self.metrics.checker),
            )),
            Box::new(ThrottleFloods {
                is_on: throttle_floods,
                quotas,
                clock: Arc::clone(&self.clock),
            }),
        ]
    }

    async fn run(self) {
        let (mut watches, mut reactions) = (BTreeMap::new(), self.reactions());
        loop {
            tokio::time::sleep(self.settings.interval).await;
            let step = task::Step::named("JudgeAlerts");
            let mut alerts = Alerts::clone(&self.metrics.alerts.load());
            for alert in alerts.update(self.findings(&mut watches), self.clock.wall()) {
                let (kind, subject) = (alert.worst.cause.kind(), alert.subject());
                let (sentence, advice) = (alert.sentence(), alert.advice());
                self.log(Condition { kind, subject, sentence, advice }, alert.ended.is_some());
            }
            let conditions = [
                self.metrics.groups.conditions(),
                self.metrics.queue.conditions(),
                self.metrics.checker.conditions(),
            ];
            let changed = alerts.services.update(conditions.concat(), self.clock.wall());
            for ServiceAlert { condition, ended, .. } in changed {
                self.log(condition, ended.is_some());
            }
            for reaction in &mut reactions {
                reaction.react(&mut alerts.active);
            }
            step.end(true);
            self.metrics.alerts.store(Arc::new(alerts));
        }
    }

    fn log(&self, Condition { kind, subject, sentence, advice }: Condition, has_ended: bool) {
        if has_ended {
            info!(self.logger, "alert ended"; "kind" => kind, "subject" => subject);
        } else {
            warn!(self.logger, "alert"; "kind" => kind, "subject" => subject, "reason" => sentence,
                "advice" => advice);
        }
    }

    fn findings(&self, watches: &mut BTreeMap<ReplicaId, Box<PartitionWatch>>) -> Vec<Finding> {
        let (mut before, mut found) = (std::mem::take(watches), Vec::new());
        let now = self.clock.monotonic();
        for (topic, number, local) in self.metrics.partitions.all() {
            let (Some(partition), me) = (local.started(), local.plan.me) else { continue };
            let sample = sample(partition, me, now);
            // Learning begins with the first use: an empty partition takes no memory, and its first load is no flood.
            let is_used = sample.records + sample.errors + sample.restarts > 0;
            let since = now.saturating_sub(self.settings.interval);
            let new = || is_used.then(|| Box::new(PartitionWatch::new((topic, number), since)));
            if let Some(mut watch) = before.remove(&me).or_else(new) {
                found.extend(watch.observe(sample, now));
                watches.insert(me, watch);
            }
        }
        found
    }
}

fn sample(Partition { handle, metrics, .. }: &Partition, me: ReplicaId, now: Duration) -> Sample {
    let (replica, (wait, since)) =
        (handle.published().replica(), handle.published().flush_wait().get());
    let (flushes, flush_time) = metrics.flush_totals();
    let followers = replica.progress.iter().filter(|one| one.replica != me && !one.is_learner);
    Sample {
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
