//! Whether the clients of the new cluster need a permission. Pure.

use crate::backup::SettingsAccess;
use duramen_metadata::access::Policy;
use duramen_metadata::cluster::{Catalogue, Users};

/// Access control in the new cluster, compared with the old one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestoredAccess {
    /// On or off, as it was.
    Same,
    /// It is on, because an old node had it on by its settings.
    TurnedOn,
    /// It is off, and an old node had policy files.
    LacksFiles,
    /// It is off. There are users or rules, and the source does not say whether settings had turned it on.
    Doubtful,
}

impl RestoredAccess {
    /// For an old cluster. `settings`: the access control that came from its nodes' settings, if that is known.
    pub fn of(old: &Catalogue, users: &Users, settings: Option<SettingsAccess>) -> Self {
        let is_used = !users.by_name.is_empty() || old.access.policy != Policy::default();
        match settings {
            _ if old.access.is_on => Self::Same,
            Some(SettingsAccess::Enabled) => Self::TurnedOn,
            Some(SettingsAccess::Files) => Self::LacksFiles,
            None if is_used => Self::Doubtful,
            Some(SettingsAccess::Off) | None => Self::Same,
        }
    }
}
