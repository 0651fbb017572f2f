//! Limits the number of threads that backups can leave blocked on a stalled disk.

use duramen_runtime::tree::task::blocking;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::error::Elapsed;
use tokio::time::timeout;

/// Runs one blocking disk call at a time. A timeout cannot cancel such a call, so without this limit, every backup
/// would take more threads from the blocking pool while the disk is stalled.
#[derive(Default)]
pub(super) struct DiskCallSlot(Arc<Mutex<()>>);

impl DiskCallSlot {
    /// Runs `call` on the blocking pool once the previous call has returned, and waits at most `wait_max` in total.
    /// After a timeout, `call` is discarded if it was still waiting for the previous call, and continues otherwise.
    pub async fn run<T: Send + 'static>(
        &self,
        wait_max: Duration,
        call: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Elapsed> {
        let running = async move {
            let guard = Arc::clone(&self.0).lock_owned().await;
            blocking(move || {
                let _guard = guard;
                call()
            })
            .await
        };
        timeout(wait_max, running).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    #[tokio::test]
    async fn no_call_starts_while_an_earlier_one_is_stalled() {
        let slot = DiskCallSlot::default();
        let (resume, stall) = mpsc::channel::<()>();
        assert!(slot.run(Duration::ZERO, move || stall.recv()).await.is_err());

        let (report_start, started) = mpsc::channel();
        assert!(slot.run(Duration::ZERO, move || report_start.send(())).await.is_err());
        assert_eq!(started.try_recv(), Err(mpsc::TryRecvError::Disconnected));

        resume.send(()).unwrap();
        assert_eq!(slot.run(Duration::from_secs(60), || 7).await, Ok(7));
    }
}
