//! Ties a connection to its client's meter, and to its quota of requests.

use super::{ClientQuotaEnforcer, ClientQuotaIdentity, QuotaLimitedClient, QuotaViolation};
use crate::authenticator::CallerAuthorizer;
use crate::clients::{ClientIdentity, ClientLabels, SharedMeter};
use crate::connections::ConnectionActivityTracker;
use duramen_metadata::cluster::Flow;
use duramen_observe::metrics::{Outcome, Protocol};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The client on one connection. It counts as connected until all clones are dropped.
#[derive(Debug, Clone)]
pub struct ClientAccount(Arc<Account>);

#[derive(Debug)]
struct Account {
    identity: ClientIdentity,
    /// The labels as the client sent them, up to their limits, to recognise its next request without decoding them.
    sent: [Box<[u8]>; 2],
    protocol: &'static Protocol,
    meter: SharedMeter,
    quotas: ClientQuotaEnforcer,
}

impl ClientQuotaEnforcer {
    /// Gives `auth` the account of its client, unless a node or this process makes the request.
    pub fn open_account(
        &self,
        auth: &mut CallerAuthorizer,
        connection: &ConnectionActivityTracker,
        labels: ClientLabels<'_>,
    ) {
        let Some((address, protocol)) = auth.direct_client() else { return };
        let user = &auth.caller().subject;
        let mut cached = connection.account();
        cached.take_if(|known| known.0.identity.user != *user || !known.has_labels(labels));
        let account = cached.get_or_insert_with(|| {
            let identity = ClientIdentity::new(user.clone(), address, protocol.name, labels);
            let meter = self.clients().meter_of(&identity);
            let sent = labels.within_limits().map(Box::from);
            ClientAccount(Arc::new(Account {
                identity,
                sent,
                protocol,
                meter,
                quotas: self.clone(),
            }))
        });
        auth.set_account(account.clone());
    }
}

impl ClientAccount {
    /// Returns whether a request with these labels belongs to this account.
    pub fn has_labels(&self, labels: ClientLabels<'_>) -> bool {
        self.0.sent.each_ref().map(|sent| &**sent) == labels.within_limits()
    }

    pub(super) fn client_id(&self) -> &Arc<str> {
        &self.0.identity.client_id
    }

    pub fn record_request(&self) {
        self.0.meter.lock().total.requests += 1;
    }

    pub fn record_outcome(&self, outcome: Outcome) {
        if !matches!(outcome, Outcome::Ok | Outcome::Cancelled) {
            self.0.meter.lock().total.errors += 1;
        }
    }

    pub fn record_written(&self, topic: &str, bytes: usize) {
        self.0.meter.lock().add_bytes(topic, bytes as u64, 0);
    }

    pub fn record_read(&self, topic: &str, bytes: usize) {
        self.0.meter.lock().add_bytes(topic, 0, bytes as u64);
    }

    pub(super) fn record_throttled(&self) {
        self.0.meter.lock().total.throttled += 1;
    }

    /// Charges a request to the client's quota of requests.
    ///
    /// # Errors
    /// Fails, and charges nothing, if the quota is used up.
    pub fn admit_request(&self) -> Result<(), QuotaViolation> {
        self.admit_request_within(Duration::ZERO).map(drop)
    }

    /// Like [`ClientAccount::admit_request`], but returns how long the request must wait, if that is at most `wait_max`.
    ///
    /// # Errors
    /// Fails, and charges nothing, if it would have to wait longer.
    pub fn admit_request_within(&self, wait_max: Duration) -> Result<Duration, QuotaViolation> {
        let Some(limited @ QuotaLimitedClient { rate: Some(rate), .. }) = &self.limits() else {
            return Ok(Duration::ZERO);
        };
        let quotas = &self.0.quotas;
        let now = quotas.0.clock.monotonic();
        let mut usage = quotas.0.usage.lock();
        let Some(over) = usage.check_rate(rate, 1, now).filter(|over| over.retry_after > wait_max)
        else {
            let over = usage.take_rate(rate, 1, now);
            drop(usage);
            return Ok(quotas.record_delay(limited, over, now));
        };
        drop(usage);
        quotas.record_rejection(limited, over, now);
        Err(over)
    }

    /// Charges a request to the client's quota of requests, and returns how long the caller must then delay the client.
    pub fn throttle_request(&self) -> Duration {
        let Some(limited @ QuotaLimitedClient { rate: Some(rate), .. }) = &self.limits() else {
            return Duration::ZERO;
        };
        let quotas = &self.0.quotas;
        let now = quotas.0.clock.monotonic();
        let over = quotas.0.usage.lock().take_rate(rate, 1, now);
        quotas.record_delay(limited, over, now)
    }

    fn limits(&self) -> Option<QuotaLimitedClient<'_>> {
        let Account { identity, protocol, quotas, .. } = &*self.0;
        if !quotas.0.is_on.load(Ordering::Acquire) {
            return None;
        }
        let client = ClientQuotaIdentity::of(identity.user.as_ref(), identity.address);
        let rate = client.rate(Some(&identity.client_id), &quotas.0.users.load(), Flow::Requests);
        Some(QuotaLimitedClient { client, account: Some(self), rate, protocol })
    }
}
