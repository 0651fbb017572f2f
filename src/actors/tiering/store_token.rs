//! Keeps a copy of a node's data directory from changing the object store, where the original still needs the objects.
//!
//! Each node renews a [`DirectoryToken`] in the store, at its start and at intervals.

use super::context::{REQUEST_TIMEOUT, TieringActorDeps, request};
use crate::task::blocking;
use duramen_log::disk::Disk;
use duramen_log::token_file::TokenFile;
use duramen_model::DirectoryToken;
use duramen_model::with_causes;
use slog::warn;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const NAME: &str = "store-token";
/// A copy that is younger than this may still have the newest token. If it renews it first, the original is locked out.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(5 * 60);

/// The token in this node's data directory.
#[derive(Debug)]
pub struct StoreTokenFile {
    file: TokenFile,
    /// The token once it is loaded, and the time of its last renewal. The lock keeps checks out of a renewal.
    state: tokio::sync::RwLock<Option<(DirectoryToken, Instant)>>,
}

impl StoreTokenFile {
    pub fn new(disk: Arc<dyn Disk>, data_dir: &std::path::Path) -> Self {
        Self { file: TokenFile { disk, path: data_dir.join(NAME) }, state: Default::default() }
    }
}

impl TieringActorDeps {
    /// Fails if another process has used the store as this node. Renews the token if that is due.
    pub(super) async fn check_token(&self, cluster: &str) -> Result<(), String> {
        let node = self.control.node().ok_or("this node is not a member yet")?;
        let key = format!("{cluster}/token-{}", node.0);
        let is_fresh = |(_, at): &(DirectoryToken, Instant)| at.elapsed() < RENEWAL_INTERVAL;
        let state = self.token.state.read().await;
        if let Some((own, _)) = state.filter(is_fresh) {
            return self.compare_token(&key, own).await;
        }
        drop(state);
        let mut state = self.token.state.write().await;
        if state.filter(is_fresh).is_some() {
            return Ok(());
        }
        let file = self.token.file.clone();
        let own = blocking(move || file.read()).await.map_err(|error| with_causes(&error))?;
        self.compare_token(&key, own).await?;
        let renewal = async {
            let (file, nonce) = (self.token.file.clone(), uuid::Uuid::new_v4().as_u64_pair().1);
            let next =
                blocking(move || file.renew(own, nonce)).await.map_err(|it| with_causes(&it))?;
            let bytes = serde_json::json!(next).to_string().into();
            request(REQUEST_TIMEOUT, Box::pin(self.store.put(&key, bytes))).await.map(|()| next)
        };
        // Uploads free a full disk, and a store may be readable only, so a failed renewal does not fail the check.
        match renewal.await {
            Ok(next) => *state = Some((next, Instant::now())),
            Err(error) => {
                slog::debug!(self.logger, "the store's token was not renewed"; "error" => error)
            }
        }
        Ok(())
    }

    async fn compare_token(&self, key: &str, own: DirectoryToken) -> Result<(), String> {
        let reading = async {
            match self.store.get(key).await {
                Err(error) if error.is_not_found() => Ok(None),
                read => read.map(|bytes| serde_json::from_slice(&bytes).ok()),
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
