//! Leases protect a running backup from concurrent deletions. A lease is an object that names the running backup and
//! the earlier backups whose files it reuses. The files of all these backups are not deleted until the lease expires.
//! This scheme needs neither locks nor conditional writes from the object store.

use super::BackupError;
use super::error::failed;
use super::layout::LEASES;
use bytes::Bytes;
use duramen_model::{Clock, SystemClock};
use duramen_store::Store;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::timeout;

/// The time after which a lease expires unless it is renewed. The backup process is then presumed dead.
pub const LEASE: Duration = Duration::from_secs(15 * 60);
/// The interval between renewals of a lease.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(60);
/// The time without a successful lease renewal after which a backup aborts. It is well below `LEASE`, so the backup
/// stops before another process may delete its files.
const RENEWAL_GAP_MAX_MS: i64 = 10 * 60 * 1_000;
/// The timeout for cleanup requests to the store, which do not affect the outcome of a backup.
pub(super) const CLEANUP_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct BackupLease<'s> {
    store: &'s Store,
    key: String,
    content: Bytes,
    /// The time of the last renewal. This uses the wall clock, which keeps running while the machine is suspended.
    renewed_at_ms: Cell<i64>,
}

pub(super) fn now_ms() -> i64 {
    SystemClock::new().wall().0
}

impl<'s> BackupLease<'s> {
    pub async fn acquire(
        store: &'s Store,
        name: &str,
        mut needed: BTreeSet<&str>,
    ) -> Result<Self, BackupError> {
        needed.retain(|other| *other != name);
        let lines = std::iter::once(name).chain(needed).flat_map(|name| [name, "\n"]);
        let key = format!("{LEASES}/{name}");
        let content = lines.collect::<String>().into();
        let lease = Self { store, key, content, renewed_at_ms: Cell::new(now_ms()) };
        lease.renew().await?;
        Ok(lease)
    }

    async fn renew(&self) -> Result<(), BackupError> {
        let begun = now_ms();
        self.store.put(&self.key, self.content.clone()).await?;
        self.check()?;
        self.renewed_at_ms.set(begun);
        Ok(())
    }

    /// Fails if the lease has gone unrenewed for so long that it may have expired.
    fn check(&self) -> Result<(), BackupError> {
        if now_ms().saturating_sub(self.renewed_at_ms.get()) <= RENEWAL_GAP_MAX_MS {
            return Ok(());
        }
        Err(failed("the backup was stalled for ten minutes, so its files may have been deleted"))
    }

    /// Fails if a deletion has removed the lease, and thus possibly the backup's files. This machine's clock cannot rule
    /// that out, because either it or the store's clock may have jumped.
    pub async fn confirm(&self) -> Result<(), BackupError> {
        if self.store.has(&self.key).await? {
            return Ok(());
        }
        Err(failed(
            "a deletion found the backup's lease expired, so its files may be gone: check the \
             clocks of this machine and the store, and run the backup again",
        ))
    }

    /// Runs `work` while renewing the lease, and cancels it if the lease is lost.
    pub async fn renew_during<T>(
        &self,
        work: impl Future<Output = Result<T, BackupError>>,
    ) -> Result<T, BackupError> {
        self.check()?;
        tokio::select! {
            done = work => done,
            lost = self.renew_until_lost() => Err(lost),
        }
    }

    /// Renews the lease until it is lost.
    async fn renew_until_lost(&self) -> BackupError {
        loop {
            tokio::time::sleep(RENEWAL_INTERVAL).await;
            let renewal = async {
                self.confirm().await?;
                self.renew().await
            };
            // Ignore a failure of the store, because a later renewal may still be in time.
            if let Ok(Err(lost @ BackupError::Failed { .. })) =
                timeout(2 * RENEWAL_INTERVAL, renewal).await
            {
                return lost;
            }
            if let Err(lost) = self.check() {
                return lost;
            }
        }
    }

    pub async fn release(self) {
        // If the deletion fails, the lease expires, and a later garbage collection removes it.
        let _ = timeout(CLEANUP_TIMEOUT, self.store.delete(&self.key)).await;
    }
}
