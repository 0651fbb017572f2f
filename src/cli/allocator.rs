//! Limits how much freed memory the C library's allocator retains.

pub use here::{give_back, keep_little};

#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod here {
    use duramen_ops::telemetry::process::resident_bytes;
    use std::convert::Infallible;
    use std::time::Duration;

    /// The size from which an allocation gets its own pages, which return to the system when it is freed. This is also
    /// the maximum free memory kept at the end of the heap. Batches of common sizes are smaller.
    const KEPT_BYTES_MAX: libc::c_int = 4 << 20;
    /// The number of CPUs per malloc arena. By default glibc creates up to eight arenas for each CPU, and threads
    /// cannot use the free memory of another arena. This value is enough for a node's allocations, and gives as many
    /// arenas as a node has shard threads by default.
    const PROCESSORS_PER_ARENA: usize = 2;
    /// The maximum number of arenas on any machine.
    const ARENAS_MAX: usize = 64;
    /// The interval between checks of the process's resident size.
    const LOOK_INTERVAL: Duration = Duration::from_millis(100);
    /// If `malloc_trim` releases fewer bytes than this, the remaining memory counts as in use, and the check interval
    /// doubles.
    const GIVEN_BYTES_MIN: u64 = 1 << 20;
    /// The maximum interval between checks of the process's resident size.
    const LOOK_INTERVAL_MAX: Duration = Duration::from_secs(3);
    /// The minimum growth of the resident size since startup that triggers `malloc_trim`. Under steady load the process
    /// grows less than this.
    const GROWN_BYTES_MIN: u64 = 8 << 20;

    /// Configures glibc to retain little freed memory. Must be called before a second thread is started.
    ///
    /// By default glibc raises its thresholds to the largest allocation that was freed, up to 32 MiB, and retains twice
    /// as much. One burst of large messages would then cost a node memory for as long as it runs. See
    /// `M_MMAP_THRESHOLD` in mallopt(3).
    pub fn keep_little() {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        let arenas = processors.div_ceil(PROCESSORS_PER_ARENA).min(ARENAS_MAX) as libc::c_int;
        for (parameter, value) in [
            (libc::M_MMAP_THRESHOLD, KEPT_BYTES_MAX),
            (libc::M_TRIM_THRESHOLD, KEPT_BYTES_MAX),
            (libc::M_ARENA_MAX, arenas),
        ] {
            // SAFETY: `mallopt` takes two numbers and sets a parameter of the allocator, under the allocator's
            // own lock; no memory that is in use is touched. A value that is refused changes nothing.
            #[allow(unsafe_code, reason = "see above; std has no equivalent")]
            unsafe {
                libc::mallopt(parameter, value);
            }
        }
    }

    /// Periodically returns free memory between allocations to the system, while the process is larger than it was at
    /// this call. This future never completes.
    ///
    /// glibc itself releases memory only from the end of the heap, so each burst of small requests would leave the
    /// process a little larger. A trim takes about 0.1 ms, or a few milliseconds after a burst or with thousands of
    /// partitions. Trims become less frequent while they release little.
    pub async fn give_back() -> Infallible {
        let Some(least) = resident_bytes() else { return std::future::pending().await };
        let mut interval = LOOK_INTERVAL;
        loop {
            tokio::time::sleep(interval).await;
            let before = resident_bytes().unwrap_or(0);
            if before <= least + GROWN_BYTES_MIN {
                interval = LOOK_INTERVAL;
                continue;
            }
            // SAFETY: `malloc_trim` takes a number, and returns free pages under
            // the allocator's own lock; no memory that is in use is touched.
            #[allow(unsafe_code, reason = "see above; std has no equivalent")]
            unsafe {
                libc::malloc_trim(0);
            }
            let given = before.saturating_sub(resident_bytes().unwrap_or(before));
            interval = if given < GIVEN_BYTES_MIN {
                (interval * 2).min(LOOK_INTERVAL_MAX)
            } else {
                LOOK_INTERVAL
            };
        }
    }
}

/// The fallback for other C libraries, which are not tuned.
#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
mod here {
    use std::convert::Infallible;

    /// Does nothing.
    pub fn keep_little() {}

    /// Never completes.
    pub async fn give_back() -> Infallible {
        std::future::pending().await
    }
}
