//! Resolves host names with a timeout, which the system resolver's API does not offer.

use parking_lot::{Condvar, Mutex};
use std::collections::BTreeMap;
use std::net::{IpAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

/// The total time that one call of `resolve` waits for its host name lookups.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// The resolved addresses of each host name. A name that could not be resolved has an empty list, or no entry.
pub type HostAddresses = BTreeMap<String, Vec<IpAddr>>;

/// Resolves these names concurrently. Blocks for at most two seconds.
pub fn resolve<'a>(names: impl IntoIterator<Item = &'a str>) -> HostAddresses {
    let shared = Arc::new((Mutex::new(HostAddresses::new()), Condvar::new()));
    let mut names: Vec<String> = names.into_iter().map(str::to_owned).collect();
    names.sort_unstable();
    names.dedup();
    let mut started = 0;
    for name in names {
        let shared = Arc::clone(&shared);
        let thread = std::thread::Builder::new().name("duramen-lookup".into()).spawn(move || {
            let found = (name.as_str(), 0).to_socket_addrs();
            let addresses = found.into_iter().flatten().map(|addr| addr.ip()).collect();
            let (results, changed) = &*shared;
            results.lock().insert(name, addresses);
            changed.notify_one();
        });
        started += usize::from(thread.is_ok());
    }
    let (results, changed) = &*shared;
    let mut results = results.lock();
    changed.wait_while_for(&mut results, |results| results.len() < started, LOOKUP_TIMEOUT);
    results.clone()
}
