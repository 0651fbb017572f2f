//! Keeps a copy of a node's data directory from changing the object store, where the original still needs the objects.
//!
//! Each node keeps a *token* in its directory and in the store, and renews it at its start and at intervals. A process
//! whose token the store has outgrown runs on a copy.

use super::context::{REQUEST_TIMEOUT, TieringActorDeps, request};
use crate::actors::task::blocking;
use crate::log::disk::Disk;
use crate::log::stable;
use duramen_model::with_causes;
use slog::warn;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const NAME: &str = "store-token";
const MAGIC: [u8; 4] = *b"DTOK";
const VERSION: u32 = 1;
/// A copy that is younger than this may still have the newest token. If it renews it first, the original is locked out.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(5 * 60);

/// A count of renewals, and a random number that tells two copies with the same count apart.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Token {
    count: u64,
    nonce: u64,
}

impl Token {
    fn encode(self) -> String {
        format!("{} {}", self.count, self.nonce)
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (count, nonce) = std::str::from_utf8(bytes).ok()?.split_once(' ')?;
        Some(Self { count: count.parse().ok()?, nonce: nonce.parse().ok()? })
    }

    /// Returns whether another process has written `stored`. The store may lag, because the directory is written first.
    fn is_outgrown_by(self, stored: Self) -> bool {
        stored.count >= self.count && stored != self
    }
}

/// The token in this node's data directory.
#[derive(Debug)]
pub(crate) struct StoreTokenFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    /// The token once it is loaded, and the time of its last renewal. The lock keeps checks out of a renewal.
    state: tokio::sync::RwLock<Option<(Token, Instant)>>,
}

impl StoreTokenFile {
    pub fn new(disk: Arc<dyn Disk>, data_dir: &std::path::Path) -> Self {
        Self { disk, path: data_dir.join(NAME), state: Default::default() }
    }

    fn read(&self) -> Result<Token, String> {
        if !self.disk.exists(&self.path).map_err(|error| error.to_string())? {
            return Ok(Token::default());
        }
        let read = stable::read(&*self.disk, &self.path, MAGIC, VERSION);
        let (_, bytes) = read.map_err(|error| with_causes(&error))?;
        Token::decode(&bytes).ok_or_else(|| format!("{} is damaged", self.path.display()))
    }
}

impl TieringActorDeps {
    /// Fails if another process has used the store as this node. Renews the token if that is due.
    pub(super) async fn check_token(&self, cluster: &str) -> Result<(), String> {
        let node = self.control.node().ok_or("this node is not a member yet")?;
        let key = format!("{cluster}/token-{}", node.0);
        let is_fresh = |(_, at): &(Token, Instant)| at.elapsed() < RENEWAL_INTERVAL;
        let state = self.token.state.read().await;
        if let Some((own, _)) = state.filter(is_fresh) {
            return self.compare_token(&key, own).await;
        }
        drop(state);
        let mut state = self.token.state.write().await;
        if state.filter(is_fresh).is_some() {
            return Ok(());
        }
        let file = Arc::clone(&self.token);
        let own = blocking(move || file.read()).await?;
        self.compare_token(&key, own).await?;
        let next = Token { count: own.count + 1, nonce: uuid::Uuid::new_v4().as_u64_pair().1 };
        let file = Arc::clone(&self.token);
        let save = move || {
            stable::write(&*file.disk, &file.path, MAGIC, VERSION, next.encode().as_bytes())
        };
        // Uploads free a full disk, and a store may be readable only, so a failed renewal does not fail the check.
        let renewed = match blocking(save).await {
            Ok(()) => {
                request(REQUEST_TIMEOUT, Box::pin(self.store.put(&key, next.encode().into()))).await
            }
            Err(error) => Err(with_causes(&error)),
        };
        match renewed {
            Ok(()) => *state = Some((next, Instant::now())),
            Err(error) => {
                slog::debug!(self.logger, "the store's token was not renewed"; "error" => error)
            }
        }
        Ok(())
    }

    async fn compare_token(&self, key: &str, own: Token) -> Result<(), String> {
        let reading = async {
            match self.store.get(key).await {
                Err(error) if error.is_not_found() => Ok(None),
                read => read.map(|bytes| Token::decode(&bytes)),
            }
        };
        if request(REQUEST_TIMEOUT, Box::pin(reading))
            .await?
            .is_some_and(|it| own.is_outgrown_by(it))
        {
            return Err(format!(
                "a newer copy of this node's data directory has used the store, so this one leaves it \
                 alone: give a copy its own objects with `duramen recover`; only if no other copy will \
                 run again, delete {}",
                self.store.name(key)
            ));
        }
        Ok(())
    }

    /// Renews the token while the cluster has tiered topics, even if none of them is due for an upload.
    pub(super) async fn keep_token_fresh(&self, cluster: &str) {
        loop {
            sleep(RENEWAL_INTERVAL).await;
            if self.control.catalogue().topics.values().any(|topic| topic.settings.is_tiered())
                && let Err(error) = self.check_store(cluster).await
            {
                warn!(self.logger, "the object store cannot be used"; "error" => error);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_token_from_another_process_locks_a_node_out() {
        let own = Token { count: 5, nonce: 1 };
        let outgrows = |count, nonce| own.is_outgrown_by(Token { count, nonce });
        assert_eq!(
            [outgrows(4, 9), outgrows(5, 1), outgrows(5, 2), outgrows(6, 1)],
            [false, false, true, true]
        );
        assert_eq!(Token::decode(own.encode().as_bytes()), Some(own));
    }
}
