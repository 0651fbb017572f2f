//! Quotas on the bytes and requests per second that clients may use at one node.

mod owner;
mod stored;
#[cfg(test)]
pub(super) mod tests;

pub use owner::{CLIENT_ID_BYTES_MAX, QuotaName, QuotaOwner};

use super::command::{Rejection, RejectionKind};
use crate::access::read_subject;
use duramen_model::released_texts::{NO_DEFAULT_QUOTA, NO_QUOTA};
use duramen_model::{DetailedReason, Feature};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// The maximum number of quotas, besides the default. All quotas must fit into one record of the controller's log.
pub const QUOTAS_MAX: usize = 10_000;
/// The maximum number of quotas with a client id, which can be much longer than a user's name.
const CLIENT_ID_QUOTAS_MAX: usize = 2_000;
/// The user name of unauthenticated clients, as in Kafka.
pub const ANONYMOUS_USER: &str = "ANONYMOUS";

/// What a rate limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flow {
    /// The bytes of records that a client writes.
    Write,
    /// The bytes of records that a client reads.
    Read,
    /// A client's requests of all kinds.
    Requests,
}

impl Flow {
    pub const ALL: [Self; 3] = [Self::Write, Self::Read, Self::Requests];
}

/// The rates of one quota, per second. Where a rate is `None`, the next quota in the order of precedence decides.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct QuotaRates {
    pub write: Option<u64>,
    pub read: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requests: Option<u64>,
}

impl QuotaRates {
    pub const fn of(self, flow: Flow) -> Option<u64> {
        match flow {
            Flow::Write => self.write,
            Flow::Read => self.read,
            Flow::Requests => self.requests,
        }
    }

    pub fn is_empty(self) -> bool {
        self == Self::default()
    }

    fn are_positive(self) -> bool {
        Flow::ALL.iter().all(|flow| self.of(*flow) != Some(0))
    }
}

/// The quotas of a cluster. Each has at least one rate.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(from = "stored::StoredQuotas", into = "stored::StoredQuotas")]
pub struct Quotas(BTreeMap<QuotaOwner, QuotaRates>);

/// A change to one rate of a quota.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum RateChange {
    #[default]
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

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RateChanges {
    pub write: RateChange,
    pub read: RateChange,
    pub requests: RateChange,
}

/// A change to one quota.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "stored::StoredChange", into = "stored::StoredChange")]
pub struct QuotaChange {
    pub owner: QuotaOwner,
    /// The rates to set and remove. `None` deletes the quota, which must exist.
    pub rates: Option<RateChanges>,
}

impl QuotaChange {
    fn new_rates(&self) -> impl Iterator<Item = u64> {
        let changes = self.rates.into_iter().flat_map(|it| [it.write, it.read, it.requests]);
        changes.filter_map(|change| change.applied_to(None))
    }

    /// Returns whether the change concerns only the byte rates of a user or of the default quota.
    fn is_of_user_bytes(&self) -> bool {
        self.owner.client_id.is_none()
            && self.owner.user.is_some()
            && self.rates.is_none_or(|rates| rates.requests == RateChange::Keep)
    }

    /// Returns what the change stores, and the feature that all nodes need in order to read it.
    pub(super) fn needs(&self) -> (&'static str, Feature) {
        if self.is_of_user_bytes() {
            ("quotas", Feature::Quotas)
        } else {
            ("quotas for client ids or requests", Feature::ClientQuotas)
        }
    }

    /// Runs the validations that do not depend on the current quotas.
    ///
    /// # Errors
    /// Returns a [`Rejection`] if a name is invalid or a rate is zero.
    pub fn check(&self) -> Result<(), Rejection> {
        if let Some(fault) = self.owner.fault() {
            return Err(Rejection::invalid(fault));
        }
        if self.new_rates().any(|rate| rate == 0) {
            return Err(Rejection::invalid("a rate must be at least 1 per second"));
        }
        Ok(())
    }

    /// Refuses to set a rate for a name that no client can have. Earlier releases stored such quotas, so
    /// [`Quotas::apply`] still accepts them.
    ///
    /// # Errors
    /// Returns a [`Rejection`] that says how to write the name.
    pub fn check_new_user(&self) -> Result<(), Rejection> {
        let (Some(user), Some(_)) = (self.owner.user_name(), self.new_rates().next()) else {
            return Ok(());
        };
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
        write!(f, "{}: ", self.owner)?;
        let Some(RateChanges { write, read, requests }) = self.rates else {
            return f.write_str("delete");
        };
        let describe = |flow, change, unit| match change {
            RateChange::Keep => format!("{flow} as before"),
            RateChange::Set(rate) => format!("{flow} {rate} {unit}"),
            RateChange::Remove => format!("{flow} without a rate"),
        };
        let bytes = "bytes per second";
        write!(f, "{}, {}", describe("write", write, bytes), describe("read", read, bytes))?;
        if requests != RateChange::Keep {
            write!(f, ", {}", describe("requests", requests, "per second"))?;
        }
        Ok(())
    }
}

impl Quotas {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Iterates over the default quota, those of users, and then those with a client id.
    pub fn iter(&self) -> impl Iterator<Item = (&QuotaOwner, QuotaRates)> {
        self.0.iter().map(|(owner, rates)| (owner, *rates))
    }

    /// Returns the rates that are stored for exactly this owner.
    pub fn stored(&self, owner: &QuotaOwner) -> QuotaRates {
        self.0.get(owner).copied().unwrap_or_default()
    }

    /// Returns the rate that applies to a client, and the owner of the quota that it comes from.
    pub fn rate(
        &self,
        user: Option<&Arc<str>>,
        client_id: Option<&Arc<str>>,
        flow: Flow,
    ) -> Option<(u64, QuotaOwner)> {
        let has_client_ids = self.0.keys().next_back()?.client_id.is_some();
        QuotaOwner::candidates(user, client_id.filter(|_| has_client_ids))
            .find_map(|owner| Some((self.0.get(&owner)?.of(flow)?, owner)))
    }

    /// Applies a change, and returns whether the quotas changed.
    ///
    /// # Errors
    /// Returns a [`Rejection`] if the change cannot be applied. The quotas are then unchanged.
    pub fn apply(&mut self, change: &QuotaChange) -> Result<bool, Rejection> {
        change.check()?;
        let owner = &change.owner;
        let before = self.stored(owner);
        let after = match change.rates {
            None if before.is_empty() => {
                let message = match owner.user_name() {
                    _ if owner.client_id.is_some() => format!("there is no {owner}"),
                    Some(user) => format!("{NO_QUOTA} of {user}"),
                    None => NO_DEFAULT_QUOTA.into(),
                };
                return Err(Rejection::unknown(DetailedReason::UnknownQuota, message));
            }
            None => QuotaRates::default(),
            Some(RateChanges { write, read, requests }) => QuotaRates {
                write: write.applied_to(before.write),
                read: read.applied_to(before.read),
                requests: requests.applied_to(before.requests),
            },
        };
        if after.is_empty() {
            self.0.remove(owner);
        } else if self.0.insert(owner.clone(), after).is_none() && self.are_too_many() {
            self.0.remove(owner);
            let message = format!(
                "a cluster has at most {QUOTAS_MAX} quotas, {CLIENT_ID_QUOTAS_MAX} of them with a \
                 client id: delete one first, or set the default"
            );
            return Err(Rejection::new(RejectionKind::NotNow, message));
        }
        Ok(after != before)
    }

    fn are_too_many(&self) -> bool {
        let default = usize::from(self.0.contains_key(&QuotaOwner::user(None)));
        let with_client_id = self.0.keys().rev().take_while(|owner| owner.client_id.is_some());
        self.0.len() - default > QUOTAS_MAX || with_client_id.count() > CLIENT_ID_QUOTAS_MAX
    }

    /// Returns whether a sequence of valid changes could have produced these quotas.
    pub(super) fn are_valid(&self) -> bool {
        let is_possible = |(owner, rates): (&QuotaOwner, QuotaRates)| {
            owner.fault().is_none() && !rates.is_empty() && rates.are_positive()
        };
        !self.are_too_many() && self.iter().all(is_possible)
    }
}
