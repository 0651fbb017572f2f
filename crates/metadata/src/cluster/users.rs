//! The users that authenticate with a password. Their keys never appear in `Debug` output.

use super::catalogue::Catalogue;
use super::command::{Rejection, RejectionKind};
use crate::access::is_subject;
use crate::access::scram::{SaltedKeys, Scram, SecretBytes};
use duramen_model::released_texts::NO_USER;
use duramen_model::{DetailedReason, Feature};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// The maximum number of users in a cluster. All users must fit into one record of the controller's log.
pub const USERS_MAX: usize = 1_000;
/// The length of the secret from which decoy SCRAM salts for unknown users are derived, in bytes.
pub const SEED_BYTES: usize = 32;

/// The users of a cluster who authenticate with a password, and their stored credentials.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Users {
    /// A counter that increases with every change of a user, a quota or an option, because snapshots store one for all.
    pub generation: u64,
    /// The secret from which all nodes derive the same decoy salt for an unknown user name, so that a login attempt
    /// does not reveal whether the user exists. It is set when the first user is created.
    pub(super) seed: SecretBytes,
    pub by_name: BTreeMap<String, User>,
}

/// The stored credentials of a user who authenticates with a password.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct User {
    /// The value of `Users::generation` when this user last changed. A login stays valid until this value changes.
    pub generation: u64,
    /// The user's keys, with at least one entry and at most one per mechanism. The most recently set keys come last.
    pub keys: Vec<SaltedKeys>,
}

/// A change that creates, alters or deletes one user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum UserChange {
    /// Removes and sets a user's SCRAM keys. Setting the first keys creates the user, and removing the last deletes it.
    Alter {
        name: String,
        /// The mechanisms whose keys to remove. The user must have keys for each of them.
        remove: Vec<Scram>,
        set: Vec<SaltedKeys>,
        /// Random bytes that become the cluster's secret for decoy salts, if the cluster has no such secret yet.
        seed: SecretBytes,
    },
    /// Removes a user and all of the user's SCRAM credentials.
    Delete { name: String },
}

/// Formats the change for the audit log, showing only the user name and the SCRAM mechanisms.
impl fmt::Display for UserChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Delete { name } => write!(f, "user {name:?}: delete"),
            Self::Alter { name, remove, set, .. } => {
                let removed = remove.iter().map(|mechanism| format!("remove {}", mechanism.name()));
                let set = set.iter().map(|keys| format!("set {}", keys.mechanism.name()));
                write!(f, "user {name:?}: {}", removed.chain(set).collect::<Vec<_>>().join(", "))
            }
        }
    }
}

/// Checks that `name` is a valid user name. Colons are forbidden, because HTTP Basic authentication uses a colon to
/// separate the name from the password.
///
/// # Errors
/// Returns a [`Rejection`] if the name contains a colon, or is not a valid subject for an ACL.
pub fn check_user_name(name: &str) -> Result<(), Rejection> {
    if is_subject(name) && !name.contains(':') {
        return Ok(());
    }
    Err(Rejection::invalid(
        "a user's name must be one that an ACL can name, without colons, commas and control \
         characters, and not *",
    ))
}

impl Catalogue {
    /// Raises [`Users::generation`] if a quota or an option has changed.
    pub(super) fn count_change(&mut self, has_changed: bool) {
        if has_changed {
            let users = Arc::make_mut(&mut self.users);
            users.generation = users.generation.saturating_add(1);
        }
    }

    /// Checks that the cluster's protocol has `feature`, which is needed to store `what`.
    pub(super) fn check_stores(&self, what: &str, feature: Feature) -> Result<(), Rejection> {
        if self.supports(feature) {
            return Ok(());
        }
        let message = format!(
            "{what} cannot be stored before the upgrade is finished: upgrade all nodes, then run \
             `duramen cluster finish-upgrade`"
        );
        Err(Rejection::new(RejectionKind::NotNow, message))
    }
}

impl Users {
    /// Returns the keys against which `name` is verified, and the user's generation. For an unknown name, or a
    /// mechanism that the user lacks, returns decoy keys and no generation. If `mechanism` is `None`, uses the most
    /// recently set keys.
    pub fn keys_of(&self, name: &str, mechanism: Option<Scram>) -> (SaltedKeys, Option<u64>) {
        let false_ones =
            SaltedKeys::false_ones(mechanism.unwrap_or(Scram::Sha512), name, &self.seed);
        let fits = |keys: &&SaltedKeys| mechanism.is_none_or(|wanted| keys.mechanism == wanted);
        let real = self.by_name.get(name).and_then(|user| {
            user.keys.iter().rfind(fits).map(|keys| (keys.clone(), Some(user.generation)))
        });
        real.unwrap_or((false_ones, None))
    }

    /// Whether a user exists, and has not changed since this generation.
    pub fn is_unchanged(&self, name: &str, generation: u64) -> bool {
        self.by_name.get(name).is_some_and(|user| user.generation == generation)
    }

    /// Applies a change.
    ///
    /// # Errors
    /// Returns a [`Rejection`] if the change cannot be applied. The users are then unchanged.
    pub fn apply(&mut self, change: &UserChange) -> Result<(), Rejection> {
        let (UserChange::Alter { name, .. } | UserChange::Delete { name }) = change;
        check_user_name(name)?;
        let before = self.by_name.get(name).map_or(&[][..], |user| &user.keys);
        let keys = match change {
            UserChange::Delete { .. } if before.is_empty() => {
                let message = format!("{NO_USER} {name}");
                return Err(Rejection::unknown(DetailedReason::UnknownUser, message));
            }
            UserChange::Delete { .. } => Vec::new(),
            UserChange::Alter { seed, .. } if seed.0.len() != SEED_BYTES => {
                return Err(Rejection::invalid(format!("a seed must have {SEED_BYTES} bytes")));
            }
            UserChange::Alter { remove, set, .. } => altered(before, remove, set)?,
        };
        if keys == before {
            return Ok(());
        }
        if before.is_empty() && self.by_name.len() >= USERS_MAX {
            let message = format!("a cluster has at most {USERS_MAX} users: delete one first");
            return Err(Rejection::new(RejectionKind::NotNow, message));
        }
        if let UserChange::Alter { seed, .. } = change
            && self.seed.0.is_empty()
        {
            self.seed = seed.clone();
        }
        self.generation = self.generation.saturating_add(1);
        if keys.is_empty() {
            self.by_name.remove(name);
        } else {
            self.by_name.insert(name.clone(), User { generation: self.generation, keys });
        }
        Ok(())
    }

    /// Returns whether a sequence of valid changes could have produced these users.
    pub(super) fn are_valid(&self) -> bool {
        let is_possible = |(name, user): (&String, &User)| {
            check_user_name(name).is_ok()
                && user.generation <= self.generation
                && altered(&[], &[], &user.keys)
                    .is_ok_and(|keys| !keys.is_empty() && keys == user.keys)
        };
        self.by_name.len() <= USERS_MAX && self.by_name.iter().all(is_possible)
    }
}

fn altered(
    before: &[SaltedKeys],
    remove: &[Scram],
    set: &[SaltedKeys],
) -> Result<Vec<SaltedKeys>, Rejection> {
    let mut keys = before.to_vec();
    for mechanism in remove {
        let Some(at) = keys.iter().position(|keys| keys.mechanism == *mechanism) else {
            let message = format!("the user has no password for {}", mechanism.name());
            return Err(Rejection::new(RejectionKind::NotFound, message));
        };
        keys.remove(at);
    }
    for new in set {
        new.check().map_err(Rejection::invalid)?;
        keys.retain(|old| old.mechanism != new.mechanism);
        keys.push(new.clone());
    }
    Ok(keys)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{CatalogueLogReplayer, CatalogueRecord, OnBehalf, RecordReplayOutcome};

    fn set(name: &str, mechanism: Scram, version: u8) -> UserChange {
        let salted = mechanism.salted_password(&[version], b"salt", 1);
        let set = vec![SaltedKeys::of_salted_password(mechanism, 4096, b"salt", &salted).unwrap()];
        let seed = SecretBytes(vec![version; SEED_BYTES]);
        UserChange::Alter { name: name.into(), remove: Vec::new(), set, seed }
    }

    #[test]
    fn a_sign_in_outlives_changes_of_others_but_not_its_user() {
        let mut users = Users::default();
        users.apply(&set("ada", Scram::Sha512, 1)).unwrap();
        let generation = users.keys_of("ada", None).1.unwrap();
        let unknown = users.keys_of("eve", Some(Scram::Sha256));
        assert_ne!(unknown, Users::default().keys_of("eve", Some(Scram::Sha256)), "not guessable");
        assert_eq!(users.keys_of("ada", Some(Scram::Sha256)).1, None);
        users.apply(&set("bob", Scram::Sha512, 2)).unwrap();
        users.apply(&set("ada", Scram::Sha512, 1)).unwrap();
        assert!(users.is_unchanged("ada", generation), "a repeated change is harmless");
        assert_eq!(users.keys_of("eve", Some(Scram::Sha256)), unknown, "false salts are stable");
        users.apply(&UserChange::Delete { name: "ada".into() }).unwrap();
        users.apply(&set("ada", Scram::Sha512, 1)).unwrap();
        assert!(!users.is_unchanged("ada", generation), "the same name is another user");
        users.apply(&set("ada", Scram::Sha256, 3)).unwrap();
        assert_eq!(users.keys_of("ada", None).0.mechanism, Scram::Sha256, "the newest password");
        for name in ["", "*", "role:a", "a:b", "a\n"] {
            assert!(users.apply(&set(name, Scram::Sha256, 1)).is_err(), "{name:?}");
        }
    }

    use crate::cluster::quotas::tests::{replay, stored};

    #[test]
    fn users_need_the_protocol_and_the_permission_and_are_in_snapshots() {
        let rejection = |replay: &mut CatalogueLogReplayer, by| {
            let record = CatalogueRecord::Users { change: set("ada", Scram::Sha256, 1), by };
            match replay.apply_record(replay.next(), &record.encode()).unwrap() {
                RecordReplayOutcome::Applied(outcome) => outcome.err(),
                RecordReplayOutcome::Skipped => panic!("a change is applied or rejected"),
            }
        };
        let early = rejection(&mut replay(Feature::Users.since() - 1, &Catalogue::default()), None)
            .unwrap();
        assert!(early.message.contains("finish-upgrade"), "{early}");
        let mut first = replay(Feature::Users.since(), &Catalogue::default());
        let eve = OnBehalf { subject: Some("eve".into()), always: true };
        assert_eq!(rejection(&mut first, Some(eve)).unwrap().kind, RejectionKind::Denied);
        assert_eq!(rejection(&mut first, None), None);
        assert_eq!(stored(&first).users.by_name.len(), 1);
        assert_eq!(stored(&replay(Feature::Users.since(), stored(&first))), stored(&first));
    }
}
