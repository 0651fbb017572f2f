//! The part of a log's configuration that a topic's settings can change, and how a change reaches a running log.
//!
//! The node stores each new configuration in the [`LogPlan`]. The log actor picks it up, and sends it to the open log
//! through the same job queue as other work. Every append and housekeeping run therefore uses the configuration that
//! was in effect when the actor scheduled it. A shard's round takes an append only if the log has the newest one.

use super::jobs::LogJob;
use super::open_log::OpenLogWithJobState;
use super::worker::LogWorkerFailure;
use super::{LogActor, LogPlan};
use crate::partition::tiered::ReplicaTieringDeps;
use crate::tiering::SharedObjectStoreHandle;
use actix::Context;
use arc_swap::ArcSwap;
use duramen_history::tiering::TopicTieringSettings;
use duramen_history::{Event, TopicCompactionPolicy};
use duramen_log::compact::{CompactionMode, TopicCompactionRules};
use duramen_log::{LogOptions, loss_marker};
use duramen_model::{Durability, TopicId};
use std::sync::Arc;

/// A snapshot of a log's configuration. It is replaced as a whole when a setting changes.
#[derive(Debug)]
pub struct LogConfig {
    /// `None` for the controller's log, and for a log outside a node.
    pub topic: Option<TopicId>,
    /// The log's options. In a tiered replica, the retention limits here apply only to the local disk.
    pub options: LogOptions,
    /// The frame size limit of the open log, which overrides the one in `options`. A log must be able to store any
    /// entry that the leader has accepted, although the leader may have had other limits or another segment size. Only
    /// the leader's raft actor may therefore reject an entry as too large.
    pub frame_bytes_max: u64,
    pub durability: Durability,
    /// The size at which new segments are rolled early in order to enforce `retention_bytes`.
    pub early_roll_bytes: Option<u64>,
    /// The compaction rules. An ordinary topic uses [`CompactionMode::DropAborted`], and is compacted only if it has too many
    /// aborted transactions.
    pub rules: TopicCompactionRules,
    pub policy: TopicCompactionPolicy,
    /// The tiering configuration, or `None` if the topic is not tiered.
    pub tier: Option<Arc<ReplicaTieringDeps>>,
    /// The node's access to the object store, or `None` if it has no store.
    pub store: Option<Arc<SharedObjectStoreHandle>>,
}

impl LogConfig {
    /// Returns the configuration of a log that is neither compacted nor tiered.
    fn plain(options: LogOptions, durability: Durability) -> Self {
        Self {
            frame_bytes_max: options.frame_bytes_max,
            options,
            topic: None,
            durability,
            early_roll_bytes: None,
            rules: TopicCompactionRules::new(CompactionMode::DropAborted),
            policy: TopicCompactionPolicy::default(),
            tier: None,
            store: None,
        }
    }

    pub fn tier_settings(&self) -> Option<TopicTieringSettings> {
        let tier = self.tier.as_ref()?;
        Some(TopicTieringSettings { retention: tier.retention, has_store: self.store.is_some() })
    }

    /// Returns whether switching from `old` to this configuration requires housekeeping, even if the log is idle. A
    /// tiered log always requires it, because tiering can confirm the topic's settings with the controller only after
    /// the log has adopted all of them.
    pub fn needs_housekeeping_after(&self, old: &Self) -> bool {
        self.tier.is_some()
            || self.durability != old.durability
            || self.rules != old.rules
            || self.options.segment_age_max != old.options.segment_age_max
            || self.options.retention_age_max != old.options.retention_age_max
            || self.options.retention_bytes_max != old.options.retention_bytes_max
            || self.options.segment_bytes_max != old.options.segment_bytes_max
    }

    /// Returns the options that the open log uses, which are `options` with the frame size limit overridden.
    pub(super) fn running_options(&self) -> LogOptions {
        LogOptions { frame_bytes_max: self.frame_bytes_max, ..self.options.clone() }
    }
}

impl LogPlan {
    /// Returns the newest version of the log's configuration, which the log may not have adopted yet.
    pub fn config(&self) -> Arc<LogConfig> {
        self.config_cell().load_full()
    }

    /// Stores a new version of the configuration. The log actor adopts it with its next append or housekeeping run.
    pub fn set_config(&self, config: LogConfig) {
        let has_passes = config.policy.is_compaction_enabled;
        self.config_cell().store(Arc::new(config));
        self.published.leave_rounds();
        self.published.history().set_compaction_enabled(has_passes);
    }

    pub(super) fn is_newest(&self, config: &Arc<LogConfig>) -> bool {
        Arc::ptr_eq(&self.config_cell().load(), config)
    }

    fn config_cell(&self) -> &ArcSwap<LogConfig> {
        let plain = || LogConfig::plain(self.options.clone(), self.durability);
        self.shared.config.get_or_init(|| ArcSwap::from_pointee(plain()))
    }
}

impl LogActor {
    /// Switches to the newest configuration, and marks housekeeping as due. Does nothing if the log is not open yet.
    pub(super) fn adopt_config(&mut self, context: &mut Context<Self>) {
        if self.plan.is_newest(&self.config) || !self.history.is_open() {
            return;
        }
        let config = self.plan.config();
        let old = std::mem::replace(&mut self.config, Arc::clone(&config));
        if let Some(tier) = &config.tier {
            self.plan.published.set_tier(tier);
        }
        let event = Event::SettingsChanged {
            policy: config.policy,
            tier: config.tier_settings(),
            has_new_rules: config.rules != old.rules,
        };
        if let Some(jobs) = &mut self.jobs {
            jobs.set_durability(&self.plan, config.durability);
            jobs.send_replacing(LogJob::Configure(config));
        }
        self.is_retention_due = true;
        self.step(event, context);
    }
}

impl OpenLogWithJobState {
    /// Switches the log to another version of its configuration. This also works on a full disk.
    pub(super) fn configure(&mut self, config: Arc<LogConfig>) -> Result<(), LogWorkerFailure> {
        if config.durability != self.config.durability {
            // Sync the segment before the durability level changes. Later appends may use the journal, and a copy in
            // the journal makes an entry durable only if all earlier entries are already durable.
            self.sync_segment()?;
        }
        let fence = self.fence.clone();
        let _fenced = fence.enter()?;
        if config.durability < Durability::Fsync && self.config.durability == Durability::Fsync {
            loss_marker::create(&*self.plan.disk, &self.plan.directory)?;
            self.has_loss_marker = true;
        }
        self.log.reconfigure(&config.running_options(), config.early_roll_bytes)?;
        if config.tier.is_some() && self.config.tier.is_none() {
            self.cold.begin_tiering(self.log.view().start());
        }
        self.config = config;
        Ok(())
    }
}
