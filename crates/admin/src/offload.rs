//! Moves long computations off a connection's thread, which also runs partitions and their heartbeats.

/// Runs `work` on a blocking thread.
pub(crate) async fn offload<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
}
