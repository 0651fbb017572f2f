//! The service directory, a replicated service that stores the addresses of user services. Start with `ServiceDirectoryState`. The
//! key of a record is `NAME IP:PORT`, and its value is the registration's expiry time (milliseconds since 1970, 8
//! bytes, big-endian).

use super::state_machine::{
    KeyValueUpdate, MonotonicAndWallTime, PendingRequestId, ServiceStateMachine,
    StateChangesAndResponses,
};
use bytes::Bytes;
use duramen_api::directory::{
    ADDRESSES_MAX, DirectoryResult, RegisteredServiceAddress, ServiceDirectoryError,
    ServiceDiscoveryRequest,
};
use duramen_model::Timestamp;
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// The interval at which the leader removes expired registrations.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);

/// The service addresses that are registered in the directory, as a map from `NAME IP:PORT` to the registration's
/// expiry time. Clones share the map.
#[derive(Debug, Clone, Default)]
pub struct ServiceRegistrationTable(Arc<RwLock<BTreeMap<String, Timestamp>>>);

impl ServiceRegistrationTable {
    /// Returns the unexpired addresses of a service.
    pub fn find(&self, service: &str, now: Timestamp) -> Vec<SocketAddr> {
        let first = format!("{service} ");
        let known = self.read();
        let of_service =
            known.range(first.clone()..).take_while(|(key, _)| key.starts_with(&first));
        let live = of_service.filter(|(_, until)| **until > now);
        live.filter_map(|(key, _)| key[first.len()..].parse().ok()).collect()
    }

    /// Returns the unexpired registrations of one service, or of all services.
    pub fn list(&self, service: Option<&str>, now: Timestamp) -> Vec<RegisteredServiceAddress> {
        let first = service.map(|service| format!("{service} ")).unwrap_or_default();
        let known = self.read();
        let wanted = known.range(first.clone()..).take_while(|(key, _)| key.starts_with(&first));
        let live = wanted.filter(|(_, until)| **until > now).filter_map(|(key, until)| {
            let (service, address) = key.split_once(' ')?;
            let left = Duration::from_millis(until.0.abs_diff(now.0));
            Some(RegisteredServiceAddress {
                service: service.into(),
                address: address.into(),
                left,
            })
        });
        live.collect()
    }

    fn read(&self) -> RwLockReadGuard<'_, BTreeMap<String, Timestamp>> {
        self.0.read()
    }

    fn write(&self) -> RwLockWriteGuard<'_, BTreeMap<String, Timestamp>> {
        self.0.write()
    }
}

#[derive(Debug)]
pub struct ServiceDirectoryState {
    known: ServiceRegistrationTable,
    expiry_checked_at: Duration,
}

impl ServiceDirectoryState {
    /// Creates the service and clears `known`, which is then rebuilt from the log.
    pub fn new(known: ServiceRegistrationTable) -> Self {
        known.write().clear();
        Self { known, expiry_checked_at: Duration::ZERO }
    }
}

fn value(until: Timestamp) -> Bytes {
    until.0.to_be_bytes().to_vec().into()
}

impl ServiceStateMachine for ServiceDirectoryState {
    type Request = ServiceDiscoveryRequest;
    type Response = DirectoryResult;
    type Key = Box<[u8]>;

    fn describe(request: &ServiceDiscoveryRequest) -> Option<(&'static str, &str)> {
        Some(match request {
            ServiceDiscoveryRequest::Register { service, .. } => ("Register", service),
            ServiceDiscoveryRequest::Deregister { service, .. } => ("Deregister", service),
            ServiceDiscoveryRequest::List { service } => {
                ("ListServices", service.as_deref().unwrap_or(""))
            }
        })
    }

    fn apply(&mut self, key: &[u8], value: Option<&[u8]>) {
        let key = String::from_utf8_lossy(key).into_owned();
        match value.and_then(|value| value.try_into().ok()) {
            Some(until) => self.known.write().insert(key, Timestamp(i64::from_be_bytes(until))),
            None => self.known.write().remove(&key),
        };
    }

    fn encoded(&self, key: &[u8], _: &Bytes) -> Option<Bytes> {
        self.known.read().get(&*String::from_utf8_lossy(key)).copied().map(value)
    }

    fn become_leader(&mut self, now: MonotonicAndWallTime) {
        self.expiry_checked_at = now.monotonic;
    }

    fn handle(
        &mut self,
        ticket: PendingRequestId,
        request: ServiceDiscoveryRequest,
        now: MonotonicAndWallTime,
    ) -> StateChangesAndResponses<DirectoryResult> {
        let mut changes = Vec::new();
        let response = match request {
            ServiceDiscoveryRequest::Register { service, address, ttl } => {
                let key = format!("{service} {address}");
                let mut known = self.known.write();
                if known.len() >= ADDRESSES_MAX && !known.contains_key(&key) {
                    Err(ServiceDirectoryError::Full)
                } else {
                    let until = Timestamp(now.wall.0.saturating_add(ttl.as_millis() as i64));
                    known.insert(key.clone(), until);
                    changes.push(KeyValueUpdate { key: key.into(), value: Some(value(until)) });
                    Ok(Vec::new())
                }
            }
            ServiceDiscoveryRequest::Deregister { service, address } => {
                let mut ended = self.known.list(Some(&service), now.wall);
                if let Some(address) = address.map(|address| address.to_string()) {
                    ended.retain(|one| one.address == address);
                }
                let mut known = self.known.write();
                for key in ended.iter().map(|one| format!("{service} {}", one.address)) {
                    known.remove(&key);
                    changes.push(KeyValueUpdate { key: key.into(), value: None });
                }
                Ok(ended)
            }
            ServiceDiscoveryRequest::List { service } => {
                Ok(self.known.list(service.as_deref(), now.wall))
            }
        };
        StateChangesAndResponses { changes, responses: vec![(ticket, response)] }
    }

    fn next_tick(&self) -> Option<Duration> {
        (!self.known.read().is_empty()).then(|| self.expiry_checked_at + EXPIRY_INTERVAL)
    }

    fn tick(&mut self, now: MonotonicAndWallTime) -> StateChangesAndResponses<DirectoryResult> {
        self.expiry_checked_at = now.monotonic;
        let ended =
            self.known.write().extract_if(.., |_, until| *until <= now.wall).collect::<Vec<_>>();
        let changes =
            ended.into_iter().map(|(key, _)| KeyValueUpdate { key: key.into(), value: None });
        StateChangesAndResponses {
            changes: changes.collect(),
            ..StateChangesAndResponses::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> MonotonicAndWallTime {
        let monotonic = Duration::from_secs(seconds);
        MonotonicAndWallTime { monotonic, wall: Timestamp(1_000_000 + seconds as i64 * 1000) }
    }

    fn register(service: &str, address: &str, seconds: u64) -> ServiceDiscoveryRequest {
        let ttl = Duration::from_secs(seconds);
        ServiceDiscoveryRequest::Register {
            service: service.into(),
            address: address.parse().unwrap(),
            ttl,
        }
    }

    #[test]
    fn an_address_is_found_until_its_time_ends_and_every_replica_knows_the_same() {
        let known = ServiceRegistrationTable::default();
        let copied = ServiceRegistrationTable::default();
        let mut leader = ServiceDirectoryState::new(known.clone());
        let mut follower = ServiceDirectoryState::new(copied.clone());
        let mut follow = |step: StateChangesAndResponses<DirectoryResult>| {
            for KeyValueUpdate { key, value } in step.changes {
                follower.apply(&key, value.as_deref());
            }
        };
        leader.become_leader(at(0));
        assert_eq!(leader.next_tick(), None);
        follow(leader.handle(PendingRequestId(1), register("web", "10.0.0.1:80", 30), at(0)));
        follow(leader.handle(PendingRequestId(2), register("web", "10.0.0.2:80", 10), at(0)));
        follow(leader.handle(PendingRequestId(3), register("web2", "10.0.0.3:80", 30), at(0)));
        follow(leader.handle(PendingRequestId(4), register("web", "10.0.0.1:80", 30), at(5)));
        let shown = |known: &ServiceRegistrationTable, now: MonotonicAndWallTime| {
            known.find("web", now.wall).iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        assert_eq!(shown(&known, at(9)), ["10.0.0.1:80", "10.0.0.2:80"]);
        assert_eq!(shown(&copied, at(10)), ["10.0.0.1:80"], "also before the leader removes it");
        assert_eq!(leader.next_tick(), Some(Duration::from_secs(1)));
        follow(leader.tick(at(34)));
        for registrations in [&known, &copied] {
            assert_eq!(registrations.read().len(), 1, "the one that was extended");
            assert_eq!(shown(registrations, at(34)), ["10.0.0.1:80"]);
        }
        assert!(ServiceDirectoryState::new(known).known.find("web", at(0).wall).is_empty());
    }

    #[test]
    fn there_is_room_for_a_limited_number_of_addresses_and_each_can_be_extended() {
        let mut leader = ServiceDirectoryState::new(ServiceRegistrationTable::default());
        let mut add = |host| {
            let request = register("web", &format!("10.0.{}.{}:80", host / 256, host % 256), 30);
            leader.handle(PendingRequestId(1), request, at(0)).responses[0].1.is_ok()
        };
        assert!((0..ADDRESSES_MAX).all(&mut add));
        assert!(!add(ADDRESSES_MAX) && add(0));
    }
}
