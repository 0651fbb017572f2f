//! The form in which the controller's log stores quotas. Those that 0.5.0 has too keep the form that it reads.

use super::{QuotaChange, QuotaName, QuotaOwner, QuotaRates, Quotas, RateChange, RateChanges};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct StoredQuotas {
    default: QuotaRates,
    by_name: BTreeMap<String, QuotaRates>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    with_client_id: Vec<(QuotaOwner, QuotaRates)>,
}

impl From<Quotas> for StoredQuotas {
    fn from(quotas: Quotas) -> Self {
        let mut stored = Self::default();
        for (owner, rates) in quotas.0 {
            match owner.user_name() {
                _ if owner.client_id.is_some() => stored.with_client_id.push((owner, rates)),
                Some(name) => drop(stored.by_name.insert(name.into(), rates)),
                None => stored.default = rates,
            }
        }
        stored
    }
}

impl From<StoredQuotas> for Quotas {
    fn from(StoredQuotas { default, by_name, with_client_id }: StoredQuotas) -> Self {
        let default = (!default.is_empty()).then(|| (QuotaOwner::user(None), default));
        let named = by_name.iter().map(|(name, rates)| (QuotaOwner::user(Some(name)), *rates));
        Self(default.into_iter().chain(named).chain(with_client_id).collect())
    }
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) enum StoredChange {
    Alter { user: Option<String>, write: RateChange, read: RateChange },
    Delete { user: Option<String> },
    Change { owner: QuotaOwner, rates: Option<RateChanges> },
}

impl From<QuotaChange> for StoredChange {
    fn from(change: QuotaChange) -> Self {
        let user = change.owner.user.as_ref().and_then(QuotaName::name).map(String::from);
        match change.rates {
            _ if !change.is_of_user_bytes() => {
                Self::Change { owner: change.owner, rates: change.rates }
            }
            Some(RateChanges { write, read, .. }) => Self::Alter { user, write, read },
            None => Self::Delete { user },
        }
    }
}

impl From<StoredChange> for QuotaChange {
    fn from(stored: StoredChange) -> Self {
        let (user, rates) = match stored {
            StoredChange::Alter { user, write, read } => {
                (user, Some(RateChanges { write, read, requests: RateChange::Keep }))
            }
            StoredChange::Delete { user } => (user, None),
            StoredChange::Change { owner, rates } => return Self { owner, rates },
        };
        Self { owner: QuotaOwner::user(user.as_deref()), rates }
    }
}
