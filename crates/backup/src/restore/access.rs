//! Decides whether access control is on in the new cluster. This module does no I/O.

use crate::SettingsAccess;
use duramen_metadata::access::Policy;
use duramen_metadata::cluster::Catalogue;

/// Access control in the new cluster, compared with the old one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestoredAccess {
    /// Access control is on or off, as it was in the old cluster.
    Same,
    /// Access control is on, because an old node's settings had enabled it.
    TurnedOn,
    /// Nodes deny clients until they have a policy. The old cluster used policy files, which are not restored, or it had
    /// users or ACLs and its nodes' settings are unknown.
    NeedsPolicy,
}

impl RestoredAccess {
    /// Determines the restored cluster's access control from the old cluster's state. `settings` is the access control
    /// that was configured in the old nodes' settings, if known.
    pub fn of(old: &Catalogue, settings: Option<SettingsAccess>) -> Self {
        let is_used = !old.users.by_name.is_empty() || old.access.policy != Policy::default();
        match settings {
            _ if old.access.is_on => Self::Same,
            _ if old.access.needs_policy => Self::NeedsPolicy,
            Some(SettingsAccess::Enabled) => Self::TurnedOn,
            Some(SettingsAccess::Files) => Self::NeedsPolicy,
            None if is_used => Self::NeedsPolicy,
            Some(SettingsAccess::Off) | None => Self::Same,
        }
    }
}
