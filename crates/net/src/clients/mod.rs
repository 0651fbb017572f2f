//! The clients of a node and their recent traffic, for `duramen clients`, the metrics by user, and the alerts.
//!
//! A connection looks its client's meter up once, so a request takes no lock but that of its own client.

mod by_user;
mod identity;
mod meter;
#[cfg(test)]
mod tests;

pub use identity::{ClientIdentity, ClientLabels};
pub use meter::{TopicTraffic, Traffic};

use by_user::TrafficByUser;
use duramen_model::Clock;
use duramen_observe::metrics::Snapshot;
use meter::Meter;
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of clients that are told apart by their labels.
const CLIENTS_MAX: usize = 8192;
/// The number of further clients that are still told apart by user and address. The rest share one meter.
const UNLABELLED_CLIENTS_MAX: usize = 1024;
/// The name of the clients or users that are summed, because there are too many.
const OTHERS: &str = "(other)";
/// Rates cover between one and two periods, provided that the registry is read at least this often.
const PERIOD: Duration = Duration::from_secs(4);

/// A client's meter. The registry has one reference, and each of the client's connections another.
pub(crate) type SharedMeter = Arc<Mutex<Meter>>;

/// A client that is connected, or was active a moment ago.
#[derive(Debug, Clone, PartialEq)]
pub struct ClientReport {
    pub identity: ClientIdentity,
    pub connections: usize,
    pub rates: Traffic<f64>,
    pub topics: Vec<TopicTraffic>,
}

/// One kind of traffic: its rate for all clients together, and the client with the largest part.
#[derive(Debug, Clone, PartialEq)]
pub struct HeaviestClient {
    pub total: f64,
    pub identity: ClientIdentity,
    pub rate: f64,
}

#[derive(Debug)]
pub struct ClientRegistry {
    clock: Arc<dyn Clock>,
    state: Mutex<RegistryState>,
}

#[derive(Debug, Default)]
struct RegistryState {
    meters: BTreeMap<ClientIdentity, SharedMeter>,
    period_start: Duration,
    by_user: TrafficByUser,
}

impl ClientRegistry {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, state: Mutex::default() }
    }

    pub(crate) fn meter_of(&self, identity: &ClientIdentity) -> SharedMeter {
        let (mut state, now) = self.current();
        let has_room =
            |identity: &_, max| state.meters.len() < max || state.meters.contains_key(identity);
        let mut identity = identity.clone();
        if !has_room(&identity, CLIENTS_MAX) {
            identity = ClientIdentity { client_id: OTHERS.into(), software: "".into(), ..identity };
        }
        if !has_room(&identity, CLIENTS_MAX + UNLABELLED_CLIENTS_MAX) {
            identity.user = Some(OTHERS.into());
            identity.address = Ipv4Addr::UNSPECIFIED.into();
        }
        Arc::clone(state.meters.entry(identity).or_insert_with(|| Arc::new(Meter::new(now).into())))
    }

    pub fn list(&self) -> Vec<ClientReport> {
        let (state, now) = self.current();
        let reports = state.meters.iter().map(|(identity, shared)| {
            let meter = shared.lock();
            ClientReport {
                identity: identity.clone(),
                connections: connections(shared),
                rates: meter.rates(now),
                topics: meter.busiest_topics(now),
            }
        });
        reports.collect()
    }

    /// Returns the client with the highest rate of one kind, or `None` if there is no client.
    pub fn heaviest(&self, of: fn(Traffic<f64>) -> f64) -> Option<HeaviestClient> {
        let (state, now) = self.current();
        let mut total = 0.0;
        let rates =
            state.meters.iter().map(|(identity, meter)| (identity, of(meter.lock().rates(now))));
        let (identity, rate) =
            rates.inspect(|(_, rate)| total += rate).max_by(|a, b| a.1.total_cmp(&b.1))?;
        Some(HeaviestClient { total, identity: identity.clone(), rate })
    }

    pub(crate) fn collect_metrics(&self, snapshot: &mut Snapshot) {
        let (mut state, now) = self.current();
        let RegistryState { meters, by_user, .. } = &mut *state;
        for (identity, meter) in meters {
            by_user.add(identity.user.as_deref(), meter.lock().export(), now);
        }
        by_user.collect_metrics(snapshot);
    }

    /// Begins a new period if one is due, and then forgets the clients that are gone.
    fn current(&self) -> (MutexGuard<'_, RegistryState>, Duration) {
        let mut state = self.state.lock();
        let now = self.clock.monotonic();
        if now >= state.period_start + PERIOD {
            let RegistryState { meters, period_start, by_user } = &mut *state;
            *period_start = now;
            by_user.forget_idle(now);
            meters.retain(|identity, shared| {
                let is_connected = connections(shared) > 0;
                let mut meter = shared.lock();
                meter.begin_period(now);
                by_user.add(identity.user.as_deref(), meter.export(), now);
                is_connected || !meter.is_idle()
            });
        }
        (state, now)
    }
}

fn connections(meter: &SharedMeter) -> usize {
    Arc::strong_count(meter) - 1
}
