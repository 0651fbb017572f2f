//! A node's automatic reactions to its alerts.

use duramen_api::control::ControlApi;
use duramen_metadata::cluster::{
    Command, DAMAGED_LABEL, LABELS_MAX, NodeReport, NodeState, PROTOCOL_MIN, SLOW_DISK_LABEL,
};
use duramen_model::Clock;
use duramen_net::quota::ClientQuotaEnforcer;
use duramen_observe::alerts::{Alert, Cause};
use duramen_runtime::integrity::IntegrityChecker;
use futures_util::FutureExt;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::task::JoinSet;

/// An automatic action that a node takes for as long as an alert is active.
pub(super) trait AutomaticAlertAction {
    /// Starts or stops this reaction to match the active alerts, and describes the result in [`Alert::reaction`].
    ///
    /// The alerter calls this method at every evaluation, even without alerts, so a failed step is retried and no
    /// action outlasts its alert. The method must not block.
    fn react(&mut self, active: &mut BTreeMap<Cause, Alert>);
}

/// Keeps leadership away from this node while its disk is slow or it has damaged replicas. It sets a label on the node
/// in the catalogue, so that the controller prefers other leaders and does not rebalance leadership back to it.
///
/// Leaders on a node with a slow disk do not wait for the label. They transfer leadership based on the node's in-memory
/// health state, which needs no disk write.
pub(super) struct UnhealthyNodeLabeler {
    /// Whether to label the node while its disk is slow. If `false`, a label left from before a restart is removed.
    is_enabled: bool,
    control: Arc<dyn ControlApi>,
    checker: Arc<IntegrityChecker>,
    label_updates: JoinSet<()>,
}

impl UnhealthyNodeLabeler {
    pub fn new(
        is_enabled: bool,
        control: Arc<dyn ControlApi>,
        checker: Arc<IntegrityChecker>,
    ) -> Self {
        Self { is_enabled, control, checker, label_updates: JoinSet::new() }
    }
}

impl AutomaticAlertAction for UnhealthyNodeLabeler {
    fn react(&mut self, active: &mut BTreeMap<Cause, Alert>) {
        let catalogue = self.control.catalogue();
        let me = self.control.node().and_then(|me| catalogue.nodes.get(&me));
        let Some(me) = me.filter(|me| me.state != NodeState::Removed) else { return };
        let may_react = self.is_enabled && catalogue.nodes.len() > 1;
        let alert = if may_react { active.get_mut(&Cause::SlowDisk) } else { None };
        let mut labels = me.labels.clone();
        labels.remove(SLOW_DISK_LABEL);
        if let Some(alert) = alert {
            alert.reaction = "this node hands the leadership of its partitions to others".into();
            labels.insert(SLOW_DISK_LABEL.into(), "true".into());
        }
        labels.remove(DAMAGED_LABEL);
        if catalogue.nodes.len() > 1 && labels.len() < LABELS_MAX {
            labels.extend(self.checker.label().map(|replicas| (DAMAGED_LABEL.into(), replicas)));
        }
        if labels.contains_key(DAMAGED_LABEL) {
            self.checker.hand_over(&catalogue);
        }
        let _ = self.label_updates.try_join_next();
        if labels != me.labels && self.label_updates.is_empty() && self.control.image().has_loaded()
        {
            let me = me.clone();
            let command = Command::Register(NodeReport {
                uuid: me.uuid,
                name: me.name,
                rpc_addr: me.rpc_addr,
                gossip_addr: me.gossip_addr,
                version: me.version,
                protocol_min: PROTOCOL_MIN,
                protocol_max: me.protocol_max,
                labels,
            });
            self.label_updates.spawn(self.control.change(command).map(drop));
        }
    }
}

/// Finds the busiest client of each partition with a `flood` alert, which reports an unusually high append rate, and
/// throttles that client to the alert's threshold.
pub(super) struct ThrottleClientReaction {
    /// Whether to throttle. If not, the alert only names the client.
    pub is_enabled: bool,
    pub quotas: ClientQuotaEnforcer,
    pub clock: Arc<dyn Clock>,
}

impl AutomaticAlertAction for ThrottleClientReaction {
    fn react(&mut self, active: &mut BTreeMap<Cause, Alert>) {
        let floods = self.quotas.floods();
        let mut lasting = Vec::new();
        for (cause, alert) in active {
            let Cause::Flood(partition) = cause else { continue };
            let flood = floods.find_or_create(partition, &self.clock);
            // Blame the busiest client only while the spike lasts. Afterwards, that would be an innocent client.
            if alert.client.is_none()
                && alert.worst.departure.is_current
                && let Some((client, bytes_per_second)) = flood.busiest()
            {
                alert.client = Some(client.to_string());
                if self.is_enabled {
                    let departure = alert.worst.departure;
                    let limit =
                        (bytes_per_second * departure.threshold / departure.value).ceil() as u32;
                    alert.reaction =
                        format!("{client} may append {limit} bytes/s to this partition");
                    flood.throttle(client, limit);
                }
            }
            lasting.push(flood);
        }
        floods.set(lasting);
    }
}
