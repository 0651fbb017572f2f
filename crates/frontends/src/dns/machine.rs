//! Finds the addresses of host names as other programs on this machine do: in `/etc/hosts`, and by the servers of
//! `/etc/resolv.conf`. Only names that an operator has given are looked up, never those that a client chooses.

use super::members::TTL;
use crate::cache::Cache;
use hickory_proto::rr::Name;
use std::convert::Infallible;
use std::net::{IpAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot};

/// Memory for addresses (unit: bytes).
const CACHE_BYTES_MAX: u64 = 1 << 20;
/// Lookups at a time. Each blocks a thread, for many seconds if the machine's servers do not answer.
const LOOKUPS_MAX: usize = 16;
/// How long a query waits for a lookup. Clients ask again after five seconds.
const WAIT_MAX: Duration = Duration::from_millis(1500);

#[derive(Debug)]
pub struct MachineResolver {
    cache: Cache<Result<Vec<IpAddr>, String>>,
    lookups: Arc<Semaphore>,
}

impl Default for MachineResolver {
    fn default() -> Self {
        let cache = Cache::new(CACHE_BYTES_MAX, Duration::from_secs(TTL.into()), |_| 1024);
        Self { cache, lookups: Arc::new(Semaphore::new(LOOKUPS_MAX)) }
    }
}

impl MachineResolver {
    /// The addresses of a host, or why there are none. Both are kept for a few seconds.
    pub async fn addresses(&self, name: &Name) -> Result<Vec<IpAddr>, String> {
        // With a final dot, a name is found neither in `/etc/hosts` nor in the machine's search domains.
        let host = name.to_ascii().trim_end_matches('.').to_ascii_lowercase();
        let late = || Err(format!("no answer within {WAIT_MAX:?}"));
        let fetch = async {
            let found = tokio::time::timeout(WAIT_MAX, self.look_up(host.clone())).await;
            Ok::<_, Infallible>(Some(found.unwrap_or_else(|_| late())))
        };
        self.cache.get_or_fetch(&host, fetch).await.ok().flatten().unwrap_or_else(late)
    }

    /// Not in the runtime's pool of threads, for which a stopping node would wait.
    async fn look_up(&self, host: String) -> Result<Vec<IpAddr>, String> {
        let permit = Arc::clone(&self.lookups).acquire_owned().await.map_err(|e| e.to_string())?;
        let (answer, answered) = oneshot::channel();
        let lookup = move || {
            // The query may have stopped waiting.
            let _ = answer.send((host.as_str(), 0).to_socket_addrs());
            drop(permit);
        };
        let thread = std::thread::Builder::new().name("dns-lookup".into());
        thread.spawn(lookup).map_err(|error| error.to_string())?;
        let found = answered.await.map_err(|e| e.to_string())?.map_err(|e| e.to_string())?;
        let mut addresses: Vec<_> = found.map(|address| address.ip()).collect();
        addresses.sort_unstable();
        addresses.dedup();
        Ok(addresses)
    }
}
