//! How much freed memory the C library keeps for itself.

pub use here::{give_back, keep_little};

#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod here {
    use duramen_ops::telemetry::process::resident_bytes;
    use std::convert::Infallible;
    use std::time::Duration;

    /// An allocation of this size or more gets pages of its own, which return to the system when it is freed.
    /// At the heap's end no more than this is kept free (unit: bytes). Batches of common sizes are smaller.
    const KEPT_BYTES_MAX: libc::c_int = 4 << 20;
    /// glibc creates up to eight heaps (arenas) for each processor, and threads cannot use free memory
    /// of another heap. One arena for this many processors is enough for what is allocated here.
    /// That makes as many arenas as a node has shards by default.
    const PROCESSORS_PER_ARENA: usize = 2;
    /// The most arenas on any machine.
    const ARENAS_MAX: usize = 64;
    /// How often the size of the process is checked.
    const LOOK_INTERVAL: Duration = Duration::from_millis(100);
    /// If a trim returns less than this (unit: bytes), the rest is in use, and the interval doubles …
    const GIVEN_BYTES_MIN: u64 = 1 << 20;
    /// … up to this.
    const LOOK_INTERVAL_MAX: Duration = Duration::from_secs(3);
    /// No trim while the process has grown by less than this since the start (unit: bytes), as under steady load.
    const GROWN_BYTES_MIN: u64 = 8 << 20;

    /// Makes glibc keep little freed memory. Must be called before there is a second thread. By default glibc raises
    /// its thresholds to the largest allocation that was freed, up to 32 MiB, and keeps twice as much. One flood of
    /// large messages would then cost a node memory for as long as it runs (mallopt(3), `M_MMAP_THRESHOLD`).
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
            #[allow(unsafe_code, reason = "see above; std has no word for it")]
            unsafe {
                libc::mallopt(parameter, value);
            }
        }
    }

    /// Returns free memory between allocations to the system, again and again while the process is larger than
    /// when this was called. glibc itself returns memory only from the heap's end, so each flood of small requests
    /// would leave the process a little larger. A trim takes a tenth of a millisecond, or some milliseconds after
    /// a flood or with thousands of partitions. It runs less often while it frees little. Does not resolve.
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
            #[allow(unsafe_code, reason = "see above; std has no word for it")]
            unsafe {
                libc::malloc_trim(0);
            }
            let given = before.saturating_sub(resident_bytes().unwrap_or(before));
            interval = match given < GIVEN_BYTES_MIN {
                true => (interval * 2).min(LOOK_INTERVAL_MAX),
                false => LOOK_INTERVAL,
            };
        }
    }
}

/// Other C libraries are left as they are.
#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
mod here {
    use std::convert::Infallible;

    /// Does nothing.
    pub fn keep_little() {}

    /// Does not resolve.
    pub async fn give_back() -> Infallible {
        std::future::pending().await
    }
}
