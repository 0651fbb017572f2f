//! Resolves host names with the system resolver, which uses `/etc/hosts` and the servers in `/etc/resolv.conf`. Only
//! names configured by an operator are looked up, never names chosen by a client.

use super::members::TTL;
use crate::cache::Cache;
use hickory_proto::rr::Name;
use std::convert::Infallible;
use std::net::{IpAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot};

/// The capacity of the address cache, in bytes.
const CACHE_BYTES_MAX: u64 = 1 << 20;
/// The maximum number of concurrent lookups. Each blocks a thread, for many seconds if the system's name servers do not
/// respond.
const LOOKUPS_MAX: usize = 16;
/// How long a query waits for a lookup. It is well below the five seconds after which DNS clients retry.
const WAIT_MAX: Duration = Duration::from_millis(1500);

#[derive(Debug)]
pub struct SystemResolver {
    cache: Cache<Result<Vec<IpAddr>, String>>,
    lookups: Arc<Semaphore>,
}

impl Default for SystemResolver {
    fn default() -> Self {
        let cache = Cache::new(CACHE_BYTES_MAX, Duration::from_secs(TTL.into()), |_| 1024);
        Self { cache, lookups: Arc::new(Semaphore::new(LOOKUPS_MAX)) }
    }
}

impl SystemResolver {
    /// Returns a host's addresses, or the reason why the lookup failed. Both results are cached for a few seconds.
    pub async fn addresses(&self, name: &Name) -> Result<Vec<IpAddr>, String> {
        // Strip the trailing dot. With it, the system resolver would neither match `/etc/hosts` nor try search domains.
        let host = name.to_ascii().trim_end_matches('.').to_ascii_lowercase();
        let late = || Err(format!("no response within {WAIT_MAX:?}"));
        let fetch = async {
            let found = tokio::time::timeout(WAIT_MAX, self.look_up(host.clone())).await;
            Ok::<_, Infallible>(Some(found.unwrap_or_else(|_| late())))
        };
        self.cache.get_or_fetch(&host, fetch).await.ok().flatten().unwrap_or_else(late)
    }

    /// Resolves `host` on a dedicated thread. The runtime's blocking pool is not used, because a hanging lookup there
    /// would delay shutdown.
    async fn look_up(&self, host: String) -> Result<Vec<IpAddr>, String> {
        let permit = Arc::clone(&self.lookups).acquire_owned().await.map_err(|e| e.to_string())?;
        let (sender, receiver) = oneshot::channel();
        let lookup = move || {
            // Sending fails if the DNS query has already timed out, which is harmless.
            let _ = sender.send((host.as_str(), 0).to_socket_addrs());
            drop(permit);
        };
        let thread = std::thread::Builder::new().name("dns-lookup".into());
        thread.spawn(lookup).map_err(|error| error.to_string())?;
        let found = receiver.await.map_err(|e| e.to_string())?.map_err(|e| e.to_string())?;
        let mut addresses: Vec<_> = found.map(|address| address.ip()).collect();
        addresses.sort_unstable();
        addresses.dedup();
        Ok(addresses)
    }
}
