//! Decides under which identity a client's use of a quota is counted.

use super::usage::AppliedRate;
use crate::sources::source;
use duramen_metadata::cluster::{ANONYMOUS_USER, Flow, Quotas};
use std::fmt;
use std::net::IpAddr;
use std::sync::{Arc, LazyLock};

static ANONYMOUS: LazyLock<Arc<str>> = LazyLock::new(|| ANONYMOUS_USER.into());

/// The identity under which a client's quota usage is counted.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ClientQuotaIdentity {
    /// An authenticated client, identified by its name.
    Subject(Arc<str>),
    /// An anonymous client, identified by its address. See [`ClientQuotaIdentity::at`].
    Address(IpAddr),
    /// The clients with one client id: those of one subject or address, or else all.
    ClientId(Arc<str>, Option<Box<Self>>),
}

impl ClientQuotaIdentity {
    /// Identifies an anonymous client by its IPv4 address or its IPv6 network.
    pub fn at(address: IpAddr) -> Self {
        Self::Address(source(address))
    }

    pub(crate) fn of(subject: Option<&Arc<str>>, address: IpAddr) -> Self {
        subject.cloned().map_or_else(|| Self::at(address), Self::Subject)
    }

    fn user(&self) -> Option<&Arc<str>> {
        match self {
            Self::Subject(name) => Some(name),
            Self::Address(_) => Some(&ANONYMOUS),
            Self::ClientId(_, of) => of.as_ref()?.user(),
        }
    }

    /// Returns the rate that applies to this subject or address when it uses `client_id`.
    pub(super) fn rate(
        &self,
        client_id: Option<&Arc<str>>,
        quotas: &Quotas,
        flow: Flow,
    ) -> Option<AppliedRate> {
        let (per_second, owner) = quotas.rate(self.user(), client_id, flow)?;
        let holder = match owner.client_id.and(client_id) {
            Some(id) => Self::ClientId(Arc::clone(id), owner.user.map(|_| Box::new(self.clone()))),
            None => self.clone(),
        };
        Some(AppliedRate { flow, per_second, holder })
    }

    /// Returns the rate that is counted under exactly this identity, if any.
    pub(super) fn own_rate(&self, quotas: &Quotas, flow: Flow) -> Option<u64> {
        let client_id = if let Self::ClientId(id, _) = self { Some(id) } else { None };
        let (per_second, owner) = quotas.rate(self.user(), client_id, flow)?;
        let is_own = owner.client_id.is_some() == client_id.is_some()
            && owner.user.is_some() == self.user().is_some();
        is_own.then_some(per_second)
    }

    /// Names the clients in a sentence.
    pub fn describe(&self) -> String {
        match self {
            Self::Subject(name) => format!("the user {name}"),
            Self::Address(address) => format!("the client at {address}"),
            Self::ClientId(id, None) => format!("the client id {id:?}"),
            Self::ClientId(id, Some(of)) => format!("the client id {id:?} of {}", of.describe()),
        }
    }
}

/// Formats the identity as a metric's label.
impl fmt::Display for ClientQuotaIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Subject(name) => name.fmt(f),
            Self::Address(address) => address.fmt(f),
            Self::ClientId(id, None) => write!(f, "/{id}"),
            Self::ClientId(id, Some(of)) => write!(f, "{of}/{id}"),
        }
    }
}
