//! Checks of new topics and settings that the catalogue cannot make, because its results must be the same on every node
//! and in every release.

use super::change::Control;
use duramen_api::control::ControlApi;
use duramen_metadata::cluster::{Command, Rejection, RejectionKind, RestoreStep};

impl Control {
    /// Rejects a new topic that would have the same directory as an existing one on this node's file system.
    pub(super) fn check_case_conflict(&self, command: &Command) -> Result<(), Rejection> {
        let (Command::CreateTopic { name, .. }
        | Command::CreateTopicOn { name, .. }
        | Command::Restore(RestoreStep::Begin { name, .. })) = command
        else {
            return Ok(());
        };
        let catalogue = self.catalogue_with_restoring();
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
        Err(Rejection { kind: RejectionKind::Invalid, message })
    }
}
