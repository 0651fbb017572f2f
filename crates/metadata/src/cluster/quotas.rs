//! Quotas on the bytes per second that each user may write and read at one node.

use super::command::{Rejection, RejectionKind};
use crate::access::{is_subject, read_subject};
use duramen_model::DetailedReason;
use duramen_model::released_texts::{NO_DEFAULT_QUOTA, NO_QUOTA};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// The maximum number of users with a quota. All quotas must fit into one record of the controller's log.
pub const QUOTAS_MAX: usize = 10_000;
/// The user name of unauthenticated clients, as in Kafka.
pub const ANONYMOUS_USER: &str = "ANONYMOUS";

/// The direction of the traffic that a quota limits: a client's writes or its reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flow {
    Write,
    Read,
}

/// The quota of one user, in bytes per second. Where a rate is `None`, the default quota's rate applies, if there is
/// one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ByteRates {
    pub write: Option<u64>,
    pub read: Option<u64>,
}

impl ByteRates {
    pub const fn of(self, flow: Flow) -> Option<u64> {
        match flow {
            Flow::Write => self.write,
            Flow::Read => self.read,
        }
    }

    pub const fn is_empty(self) -> bool {
        self.write.is_none() && self.read.is_none()
    }

    fn are_positive(self) -> bool {
        self.write != Some(0) && self.read != Some(0)
    }
}

/// The byte-rate quotas of a cluster: a default quota, and the quotas of individual users.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UserQuotas {
    /// The default quota, for each client that has no rate of its own.
    pub default: ByteRates,
    /// The quotas by user name, which may come from a password login, a token or a certificate. Every entry has at
    /// least one rate.
    pub by_name: BTreeMap<String, ByteRates>,
}

/// A change to either the write rate or the read rate of a quota.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RateChange {
    Keep,
    Set(u64),
    Remove,
}

impl RateChange {
    const fn applied_to(self, before: Option<u64>) -> Option<u64> {
        match self {
            Self::Keep => before,
            Self::Set(rate) => Some(rate),
            Self::Remove => None,
        }
    }
}

/// A change to one quota. If `user` is `None`, it changes the default quota.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum QuotaChange {
    /// Sets and removes rates. A quota exists as long as it has at least one rate.
    Alter { user: Option<String>, write: RateChange, read: RateChange },
    /// Removes a quota, which must exist.
    Delete { user: Option<String> },
}

impl QuotaChange {
    pub fn user(&self) -> Option<&str> {
        let (Self::Alter { user, .. } | Self::Delete { user }) = self;
        user.as_deref()
    }

    /// Runs the validations that do not depend on the current quotas.
    ///
    /// # Errors
    /// Returns a [`Rejection`] if the user name is invalid or a rate is zero.
    pub fn check(&self) -> Result<(), Rejection> {
        if !self.user().is_none_or(is_subject) {
            return Err(Rejection::invalid(
                "a user's name must be one that an ACL can name: not empty, without commas and \
                 control characters, and neither * nor a role; the default quota is for all users",
            ));
        }
        match self {
            Self::Alter { write, read, .. } if [*write, *read].contains(&RateChange::Set(0)) => {
                Err(Rejection::invalid("a rate must be at least 1 byte per second"))
            }
            _ => Ok(()),
        }
    }

    /// Refuses to set a rate for a name that no client can have. Earlier releases stored such quotas, so
    /// [`UserQuotas::apply`] still accepts them.
    ///
    /// # Errors
    /// Returns a [`Rejection`] that says how to write the name.
    pub fn check_new_user(&self) -> Result<(), Rejection> {
        let Self::Alter { user: Some(user), write, read } = self else { return Ok(()) };
        if ![write, read].iter().any(|rate| matches!(rate, RateChange::Set(_))) {
            return Ok(());
        }
        match read_subject(user) {
            Ok(name) if name == user => Ok(()),
            Ok(name) => Err(Rejection::invalid(format!(
                "a quota for {user:?} would limit no client; write the name as {name:?}"
            ))),
            Err(error) => Err(Rejection::invalid(error.to_string())),
        }
    }
}

/// Formats the change for the audit log.
impl fmt::Display for QuotaChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.user() {
            Some(user) => write!(f, "quota of {user:?}: ")?,
            None => f.write_str("default quota: ")?,
        }
        let Self::Alter { write, read, .. } = self else { return f.write_str("delete") };
        let rates = [("write", write), ("read", read)].map(|(flow, change)| match change {
            RateChange::Keep => format!("{flow} as before"),
            RateChange::Set(rate) => format!("{flow} {rate} bytes per second"),
            RateChange::Remove => format!("{flow} without a rate"),
        });
        f.write_str(&rates.join(", "))
    }
}

impl UserQuotas {
    pub fn is_empty(&self) -> bool {
        self.default.is_empty() && self.by_name.is_empty()
    }

    /// Returns the quota stored for a user, or the default quota for `None`.
    pub fn stored(&self, user: Option<&str>) -> ByteRates {
        user.map_or(self.default, |user| self.by_name.get(user).copied().unwrap_or_default())
    }

    /// Returns the rate limit that applies to a user: the user's own rate, or else the default rate.
    pub fn rate(&self, user: &str, flow: Flow) -> Option<u64> {
        self.stored(Some(user)).of(flow).or(self.default.of(flow))
    }

    /// Applies a change, and returns whether the quotas changed.
    ///
    /// # Errors
    /// Returns a [`Rejection`] if the change cannot be applied. The quotas are then unchanged.
    pub fn apply(&mut self, change: &QuotaChange) -> Result<bool, Rejection> {
        change.check()?;
        let user = change.user();
        let before = self.stored(change.user());
        let after = match change {
            QuotaChange::Delete { .. } if before.is_empty() => {
                let message = match user {
                    Some(user) => format!("{NO_QUOTA} of {user}"),
                    None => NO_DEFAULT_QUOTA.into(),
                };
                return Err(Rejection::unknown(DetailedReason::UnknownQuota, message));
            }
            QuotaChange::Delete { .. } => ByteRates::default(),
            QuotaChange::Alter { write, read, .. } => ByteRates {
                write: write.applied_to(before.write),
                read: read.applied_to(before.read),
            },
        };
        match user {
            None => self.default = after,
            Some(user) if after.is_empty() => {
                self.by_name.remove(user);
            }
            Some(_) if before.is_empty() && self.by_name.len() >= QUOTAS_MAX => {
                let message = format!(
                    "at most {QUOTAS_MAX} users can have a quota: delete one first, or set the \
                     default"
                );
                return Err(Rejection::new(RejectionKind::NotNow, message));
            }
            Some(user) => {
                self.by_name.insert(user.into(), after);
            }
        }
        Ok(after != before)
    }

    /// Returns whether a sequence of valid changes could have produced these quotas.
    pub(super) fn are_valid(&self) -> bool {
        let is_possible = |(name, rates): (&String, &ByteRates)| {
            is_subject(name) && !rates.is_empty() && rates.are_positive()
        };
        self.default.are_positive()
            && self.by_name.len() <= QUOTAS_MAX
            && self.by_name.iter().all(is_possible)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::RateChange::{Keep, Remove, Set};
    use super::*;
    use crate::cluster::{
        Catalogue, CatalogueLogReplayer, CatalogueRecord, OnBehalf, RecordReplayOutcome,
    };
    use duramen_model::{Feature, Offset};

    fn alter(user: Option<&str>, write: RateChange, read: RateChange) -> QuotaChange {
        QuotaChange::Alter { user: user.map(Into::into), write, read }
    }

    #[test]
    fn each_rate_of_a_user_takes_precedence_over_the_default() {
        let mut quotas = UserQuotas::default();
        let rates =
            |quotas: &UserQuotas, user| [Flow::Write, Flow::Read].map(|it| quotas.rate(user, it));
        assert_eq!(quotas.apply(&alter(Some("ada"), Set(5), Keep)), Ok(true));
        assert_eq!(quotas.apply(&alter(Some("ada"), Set(5), Remove)), Ok(false));
        assert_eq!((rates(&quotas, "ada"), rates(&quotas, "bob")), ([Some(5), None], [None; 2]));
        quotas.apply(&alter(None, Set(1), Set(2))).unwrap();
        assert_eq!(rates(&quotas, "ada"), [Some(5), Some(2)]);
        assert_eq!(rates(&quotas, "bob"), [Some(1), Some(2)]);
        quotas.apply(&alter(Some("ada"), Keep, Set(7))).unwrap();
        assert_eq!(rates(&quotas, "ada"), [Some(5), Some(7)]);
        quotas.apply(&alter(Some("ada"), Remove, Remove)).unwrap();
        let delete = QuotaChange::Delete { user: None };
        assert_eq!((quotas.apply(&delete), quotas.is_empty()), (Ok(true), true));
        assert_eq!(quotas.apply(&delete).unwrap_err().kind, RejectionKind::NotFound);
    }

    #[test]
    fn wrong_names_a_rate_of_nothing_and_too_many_quotas_are_rejected() {
        let mut quotas = UserQuotas::default();
        for name in ["", "*", "role:a", "a\n"] {
            assert!(quotas.apply(&alter(Some(name), Set(1), Keep)).is_err(), "{name:?}");
        }
        assert!(quotas.apply(&alter(None, Set(1), Set(0))).is_err() && quotas.is_empty());
        for number in 0..QUOTAS_MAX {
            quotas.apply(&alter(Some(&number.to_string()), Set(1), Keep)).unwrap();
        }
        assert!(quotas.apply(&alter(Some("more"), Set(1), Keep)).is_err());
        assert_eq!(quotas.apply(&alter(Some("0"), Set(2), Keep)), Ok(true));
        assert!(quotas.are_valid());
    }

    pub fn snapshot(protocol: u32, facts: &Catalogue) -> bytes::Bytes {
        let catalogue = Catalogue { cluster_id: "c".into(), protocol, ..facts.clone() };
        CatalogueRecord::Snapshot { catalogue, at: Offset(5) }.encode()
    }

    pub fn stored(replay: &CatalogueLogReplayer) -> &Catalogue {
        replay.catalogue().unwrap()
    }

    pub fn replay(protocol: u32, facts: &Catalogue) -> CatalogueLogReplayer {
        let mut replay = CatalogueLogReplayer::from(Offset(5));
        replay.apply_record(Offset(5), &snapshot(protocol, facts)).unwrap();
        replay
    }

    #[test]
    fn quotas_need_the_protocol_and_the_permission_and_are_in_snapshots() {
        let rejection = |replay: &mut CatalogueLogReplayer, change, by| {
            let record = CatalogueRecord::Quota { change, by };
            match replay.apply_record(replay.next(), &record.encode()).unwrap() {
                RecordReplayOutcome::Applied(outcome) => outcome.err(),
                RecordReplayOutcome::Skipped => panic!("a change is applied or rejected"),
            }
        };
        let set = alter(Some("ada"), Set(5), Keep);
        let none = Catalogue::default();
        let early =
            rejection(&mut replay(Feature::Quotas.since() - 1, &none), set.clone(), None).unwrap();
        assert!(early.message.contains("finish-upgrade"), "{early}");
        let mut first = replay(Feature::Quotas.since(), &none);
        let eve = Some(OnBehalf { subject: Some("eve".into()), always: true });
        assert_eq!(rejection(&mut first, set.clone(), eve).unwrap().kind, RejectionKind::Denied);
        assert_eq!(rejection(&mut first, set, None), None);
        let second = replay(Feature::Quotas.since(), stored(&first));
        assert_eq!(stored(&second).quotas.rate("ada", Flow::Write), Some(5));
        // A snapshot without quotas must omit the `quotas` field, because older nodes cannot read it.
        let delete = QuotaChange::Delete { user: Some("ada".into()) };
        assert_eq!(rejection(&mut first, delete, None), None);
        let written = snapshot(Feature::Quotas.since(), stored(&first));
        assert!(!String::from_utf8_lossy(&written).contains("quotas"));
    }
}
