//! A second address for a node whose host name is outdated. After a node has moved, as a restarted Kubernetes pod
//! does, DNS caches keep returning its old address for a while.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};
use tokio::time::{sleep, timeout};

/// The time for which only the host name is tried. The name is preferred because it may select a dedicated network.
const HEAD_START: Duration = Duration::from_millis(100);

/// The addresses at which a node and its peers were last seen.
#[derive(Debug)]
pub struct FallbackRoute {
    /// The node's own address.
    pub address: SocketAddr,
    /// The addresses of all known nodes.
    pub known_nodes: Vec<SocketAddr>,
}

impl FallbackRoute {
    /// Lets the fallback go first if the host name leads to another node, which has inherited the old address.
    pub(super) async fn delay_if_reassigned(&self, resolved: SocketAddr) {
        if resolved != self.address && self.known_nodes.contains(&resolved) {
            sleep(2 * HEAD_START).await;
        }
    }
}

type AddressLookup = dyn Fn(&str) -> Option<FallbackRoute> + Send + Sync;

/// Maps a node's advertised address to one that needs no DNS. The node's certificate must still match its host name.
#[derive(Clone, Default)]
pub struct FallbackAddresses(Option<Arc<AddressLookup>>);

impl FallbackAddresses {
    /// Uses `lookup` to find the route for an advertised address.
    pub fn new(lookup: impl Fn(&str) -> Option<FallbackRoute> + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(lookup)))
    }

    pub(super) fn of(&self, address: &str) -> Option<FallbackRoute> {
        self.0.as_ref().and_then(|lookup| lookup(address))
    }
}

impl fmt::Debug for FallbackAddresses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FallbackAddresses")
    }
}

/// Returns the first success, or else the error of `preferred`. As in RFC 8305, `fallback` starts once `preferred` has
/// failed or has used up its head start.
pub(super) async fn first_success<T>(
    preferred: impl Future<Output = io::Result<T>>,
    fallback: impl Future<Output = Option<T>>,
) -> io::Result<T> {
    let mut preferred = pin!(preferred);
    let mut fallback = pin!(fallback);
    let outcome = match timeout(HEAD_START, &mut preferred).await {
        Ok(outcome) => outcome,
        Err(_) => tokio::select! {
            biased;
            outcome = &mut preferred => outcome,
            outcome = &mut fallback => return match outcome {
                Some(success) => Ok(success),
                None => preferred.await,
            },
        },
    };
    match outcome {
        Ok(success) => Ok(success),
        Err(error) => fallback.await.ok_or(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::Instant;

    #[tokio::test(start_paused = true)]
    async fn a_name_that_leads_to_another_node_loses_to_the_fallback() {
        let [own, other, unknown] =
            [1, 2, 3].map(|host| SocketAddr::from(([10, 0, 0, host], 8400)));
        let route = FallbackRoute { address: own, known_nodes: vec![own, other] };
        for (resolved, expected) in [(other, own), (unknown, unknown)] {
            let by_name = async {
                route.delay_if_reassigned(resolved).await;
                Ok(resolved)
            };
            assert_eq!(first_success(by_name, async { Some(own) }).await.unwrap(), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_fallback_is_used_only_if_the_name_fails_or_is_slow() {
        for (name_ms, name_works, fallback, expected, expected_ms) in [
            (50, true, Some("fallback"), Some("name"), 50),
            (10, false, Some("fallback"), Some("fallback"), 10),
            (900, false, Some("fallback"), Some("fallback"), 100),
            (900, true, None, Some("name"), 900),
            (900, false, None, None, 900),
        ] {
            let started_at = Instant::now();
            let by_name = async {
                sleep(Duration::from_millis(name_ms)).await;
                if name_works { Ok("name") } else { Err(io::Error::other("refused")) }
            };
            assert_eq!(first_success(by_name, async { fallback }).await.ok(), expected);
            assert_eq!(started_at.elapsed().as_millis(), expected_ms);
        }
    }
}
