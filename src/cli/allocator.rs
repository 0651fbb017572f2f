//! Limits how much freed memory the C library's allocator retains.

pub use here::{give_back, keep_little};

#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod here {
    use duramen_ops::telemetry::process::resident_bytes;
    use std::convert::Infallible;
    use std::time::Duration;

    /// The total free memory that glibc may keep at the ends of its arenas. Under a bulk load, the batches in flight vary
    /// by tens of MiB. Returning that memory at once would make most of them cause page faults.
    const RETAINED_BYTES_MAX: libc::c_int = 32 << 20;
    /// Allocations of at least this size return to the system when they are freed, so that a burst of huge requests
    /// cannot fragment the heap. Typical batches and frames are smaller.
    const LARGE_ALLOCATION_BYTES: libc::c_int = 4 << 20;
    /// The rate of appends above which the node is about to reuse its free memory, so that trims should be rare.
    const BUSY_BYTES_PER_SECOND: f64 = (8 << 20) as f64;
    /// The number of CPUs per malloc arena. glibc's default of eight arenas per CPU wastes memory, because a thread
    /// cannot use what is free in another arena. This value gives one arena per shard thread by default, which is
    /// enough.
    const CPUS_PER_ARENA: usize = 2;
    /// The upper limit on the number of glibc malloc arenas, however many cores the machine has.
    const ARENAS_MAX: usize = 64;
    /// The interval between checks of the process's resident size.
    const CHECK_INTERVAL: Duration = Duration::from_millis(100);
    /// The number of bytes that `malloc_trim` must release to be worthwhile. If it releases fewer, the interval until
    /// the next attempt doubles.
    const RELEASED_BYTES_MIN: u64 = 1 << 20;
    /// The maximum interval between checks of the process's resident size.
    const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(3);
    /// The minimum growth of the resident size since startup that triggers `malloc_trim`. Under steady load the process
    /// grows less than this.
    const GROWN_BYTES_MIN: u64 = 8 << 20;

    /// Configures glibc to retain little freed memory. Must be called before a second thread is started.
    ///
    /// By default glibc raises its thresholds to the largest allocation that was freed, up to 32 MiB, and retains twice
    /// as much in each arena. One burst of large messages would then cost a node memory for as long as it runs. See
    /// `M_MMAP_THRESHOLD` in mallopt(3).
    pub fn keep_little() {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        let arenas = processors.div_ceil(CPUS_PER_ARENA).min(ARENAS_MAX) as libc::c_int;
        let retained = (RETAINED_BYTES_MAX / arenas).max(LARGE_ALLOCATION_BYTES);
        for (parameter, value) in [
            (libc::M_MMAP_THRESHOLD, LARGE_ALLOCATION_BYTES),
            (libc::M_TRIM_THRESHOLD, retained),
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

    /// Periodically calls `malloc_trim` to return free heap pages to the system, whenever the process has grown beyond
    /// its initial resident size. This future never completes.
    ///
    /// glibc itself releases memory only from the end of the heap, so each burst of small requests would leave the
    /// process a little larger. A trim takes about 0.1 ms, or a few milliseconds after a burst or with thousands of
    /// partitions. Trims become less frequent while they release little, or while the counter `appended_bytes` rises
    /// quickly.
    pub async fn give_back(appended_bytes: impl Fn() -> u64) -> Infallible {
        let Some(least) = resident_bytes() else { return std::future::pending().await };
        let mut interval = CHECK_INTERVAL;
        let mut last_appended = None;
        loop {
            tokio::time::sleep(interval).await;
            let before = resident_bytes().unwrap_or(0);
            if before <= least + GROWN_BYTES_MIN {
                interval = CHECK_INTERVAL;
                last_appended = None;
                continue;
            }
            // SAFETY: `malloc_trim` takes a number, and returns free pages under
            // the allocator's own lock; no memory that is in use is touched.
            #[allow(unsafe_code, reason = "see above; std has no equivalent")]
            unsafe {
                libc::malloc_trim(0);
            }
            let released_bytes = before.saturating_sub(resident_bytes().unwrap_or(before));
            let appended = appended_bytes();
            let new_bytes =
                last_appended.replace(appended).map_or(0, |last| appended.saturating_sub(last));
            interval = if new_bytes as f64 >= BUSY_BYTES_PER_SECOND * interval.as_secs_f64() {
                CHECK_INTERVAL_MAX
            } else if released_bytes < RELEASED_BYTES_MIN {
                (interval * 2).min(CHECK_INTERVAL_MAX)
            } else {
                CHECK_INTERVAL
            };
        }
    }
}

/// The fallback for other C libraries, which are not tuned.
#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
mod here {
    use std::convert::Infallible;

    /// Does nothing, because only glibc's allocator is tuned.
    pub fn keep_little() {}

    /// Waits for ever, because only glibc's heap is trimmed.
    pub async fn give_back(_: impl Fn() -> u64) -> Infallible {
        std::future::pending().await
    }
}
