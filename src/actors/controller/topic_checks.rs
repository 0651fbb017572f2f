//! Checks of new topics and settings that the catalogue cannot make, because its results must be the same on every node
//! and in every release.

use super::change::Control;
use duramen_api::control::ControlApi;
use duramen_metadata::cluster::kafka_ranges::range_violation;
use duramen_metadata::cluster::{CatalogueRecord, Command, Rejection, RejectionKind, RestoreStep};
use slog::warn;

impl Control {
    /// Logs a warning for each topic setting in `record` that Apache Kafka would have rejected as out of range.
    pub(super) fn warn_of_settings_out_of_range(&self, record: &CatalogueRecord) {
        let CatalogueRecord::Command { command, .. } = record else { return };
        let (Command::CreateTopic { name, settings, .. }
        | Command::CreateTopicOn { name, settings, .. }
        | Command::AlterTopic { name, settings, .. }) = command
        else {
            return;
        };
        for advice in settings.0.iter().filter_map(|(key, value)| range_violation(key, value)) {
            warn!(self.parts().logger, "a topic setting is outside Kafka's range";
                "topic" => name.as_str(), "advice" => advice);
        }
    }

    /// Rejects a new topic that would have the same directory as an existing one on this node's file system.
    pub(super) fn check_case_conflict(&self, command: &Command) -> Result<(), Rejection> {
        let (Command::CreateTopic { name, .. }
        | Command::CreateTopicOn { name, .. }
        | Command::UndeleteTopic { to: name, .. }
        | Command::Restore(RestoreStep::Begin { name, .. })) = command
        else {
            return Ok(());
        };
        let catalogue = self.catalogue_with_hidden();
        if !self.disk_ignores_case() || catalogue.topics.contains_key(name) {
            return Ok(());
        }
        let mut names = catalogue.topics.keys();
        let Some(other) = names.find(|other| other.as_str().eq_ignore_ascii_case(name.as_str()))
        else {
            return Ok(());
        };
        let message = format!(
            "{name} differs from the topic {other} only in case, which the node's file system \
             ignores: choose another name"
        );
        Err(Rejection::new(RejectionKind::Invalid, message))
    }
}
