//! Prevents threads that are left over from before an actor's restart from writing to the disk.
//!
//! A hung thread cannot be killed, and may resume its work at any time. Every call that modifies the disk is therefore
//! made while holding a [`FencedDiskWriteGuard`], and a restarted writer first [advances](Fence::advance) the fence.
//! From then on, older generations are rejected permanently, and the new generation gets its token only after all older
//! guards have been released.

use parking_lot::{Condvar, Mutex};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Allows only the newest generation of a partition's writer to modify the disk. It is kept across restarts.
#[derive(Debug, Default)]
pub struct Fence {
    state: Mutex<GenerationFenceState>,
    released: Condvar,
}

#[derive(Debug, Default)]
struct GenerationFenceState {
    /// The newest generation that has advanced the fence. Older generations are rejected.
    current: u64,
    /// The generation that holds the outstanding guards. Two generations never hold guards at the same time.
    holder: u64,
    /// The number of outstanding guards.
    held: usize,
}

/// The reason that a writer is not allowed to write.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FenceError {
    /// The writer belongs to an earlier generation and must stop permanently.
    #[error("generation {generation} is fenced off by generation {current}; it must not write")]
    Fenced {
        /// The writer's generation.
        generation: u64,
        /// The newest generation.
        current: u64,
    },
    /// An earlier generation is inside a disk call and has not returned in time.
    #[error(
        "generation {holder} is still inside a disk call after {waited:?}; generation \
         {generation} cannot write before it returns"
    )]
    Busy {
        /// The writer's generation.
        generation: u64,
        /// The earlier generation that is still inside a disk call.
        holder: u64,
        /// The time for which the writer waited for the earlier generation's disk call to return.
        waited: Duration,
    },
}

impl Fence {
    /// Creates a fence that no generation has advanced yet.
    pub fn new() -> Arc<Self> {
        Arc::new(Self::default())
    }

    /// Rejects all earlier generations from now on, and blocks the calling thread for at most `wait` until none of them
    /// is inside a disk call.
    ///
    /// # Errors
    /// Returns [`FenceError::Fenced`] if this or a newer generation has already advanced the fence. Returns
    /// [`FenceError::Busy`] if the wait times out. In that case older generations stay rejected, and a later generation
    /// may retry.
    #[allow(clippy::disallowed_methods, reason = "a condition variable waits in real time")]
    pub fn advance(
        self: &Arc<Self>,
        generation: u64,
        wait: Duration,
    ) -> Result<FenceToken, FenceError> {
        let mut state = self.state.lock();
        if generation <= state.current {
            return Err(FenceError::Fenced { generation, current: state.current });
        }
        state.current = generation;
        let deadline = Instant::now() + wait;
        while state.held > 0 {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(FenceError::Busy { generation, holder: state.holder, waited: wait });
            }
            self.released.wait_for(&mut state, left);
        }
        if state.current != generation {
            return Err(FenceError::Fenced { generation, current: state.current });
        }
        Ok(FenceToken { fence: Arc::clone(self), generation })
    }

    /// Acquires a guard for one call that modifies the disk. Prefer [`FenceToken::enter`] if you have a token.
    ///
    /// # Errors
    /// Returns [`FenceError::Fenced`] unless this generation was the last to advance the fence, and
    /// [`FenceError::Busy`] while an earlier generation holds a guard.
    pub fn enter(&self, generation: u64) -> Result<FencedDiskWriteGuard<'_>, FenceError> {
        let mut state = self.state.lock();
        if generation != state.current {
            return Err(FenceError::Fenced { generation, current: state.current });
        }
        if state.held > 0 && state.holder != generation {
            let holder = state.holder;
            let waited = Duration::ZERO;
            return Err(FenceError::Busy { generation, holder, waited });
        }
        state.holder = generation;
        state.held += 1;
        Ok(FencedDiskWriteGuard { fence: self })
    }
}

/// Proves that a generation has advanced the fence. The writer uses it to acquire a guard for each disk write.
#[derive(Debug, Clone)]
pub struct FenceToken {
    fence: Arc<Fence>,
    generation: u64,
}

impl FenceToken {
    /// Returns the generation that this token was issued to.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Acquires a guard for one call that modifies the disk.
    ///
    /// # Errors
    /// See [`Fence::enter`].
    pub fn enter(&self) -> Result<FencedDiskWriteGuard<'_>, FenceError> {
        self.fence.enter(self.generation)
    }
}

/// A guard that must be held while a call modifies the disk.
#[must_use = "the call must happen while the guard is held"]
#[derive(Debug)]
pub struct FencedDiskWriteGuard<'a> {
    fence: &'a Fence,
}

impl Drop for FencedDiskWriteGuard<'_> {
    fn drop(&mut self) {
        let mut state = self.fence.state.lock();
        state.held -= 1;
        // Notify only if a newer generation has advanced the fence, because no other can be waiting for the guards. A
        // notification may cost a system call even if there are no waiters.
        if state.held == 0 && state.current != state.holder {
            self.fence.released.notify_all();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::sync::mpsc;

    const LONG: Duration = Duration::from_secs(30);

    #[test]
    fn only_the_last_generation_to_advance_may_enter() {
        let fence = Fence::new();
        assert!(matches!(fence.enter(1), Err(FenceError::Fenced { current: 0, .. })));
        let old = fence.advance(1, LONG).unwrap();
        drop((old.enter().unwrap(), old.enter().unwrap()));
        let new = fence.advance(5, LONG).unwrap();
        assert_eq!(old.enter().unwrap_err(), FenceError::Fenced { generation: 1, current: 5 });
        assert!(fence.enter(6).is_err(), "it has not advanced");
        assert!(fence.advance(5, LONG).is_err() && fence.advance(2, LONG).is_err());
        assert_eq!((new.enter().is_ok(), new.generation()), (true, 5));
    }

    #[test]
    fn a_new_generation_waits_until_the_old_one_is_out_of_its_disk_call() {
        let fence = Fence::new();
        let old = fence.advance(1, LONG).unwrap();
        let (entered, has_entered) = mpsc::channel();
        let (leave, may_leave) = mpsc::channel::<()>();
        let writer = std::thread::spawn(move || {
            let guard = old.enter().unwrap();
            entered.send(()).unwrap();
            may_leave.recv().unwrap();
            drop(guard);
            old.enter().map(drop)
        });
        has_entered.recv().unwrap();
        let busy = fence.advance(2, Duration::from_millis(5)).unwrap_err();
        assert!(matches!(busy, FenceError::Busy { generation: 2, holder: 1, .. }), "{busy}");
        assert!(matches!(fence.enter(2), Err(FenceError::Busy { .. })), "one writer at a time");
        leave.send(()).unwrap();
        let new = fence.advance(3, LONG).unwrap();
        assert!(matches!(writer.join().unwrap(), Err(FenceError::Fenced { .. })));
        assert!(new.enter().is_ok());
    }

    /// With real threads, no write of an older generation follows a write of a newer one. Each thread is a generation
    /// that advances the fence and writes its number until it is rejected.
    #[test]
    fn writes_of_many_threads_never_go_back_in_generation() {
        let fence = Fence::new();
        let disk = AtomicU64::new(0);
        std::thread::scope(|scope| {
            for generation in 1..=8 {
                let fence = &fence;
                let disk = &disk;
                scope.spawn(move || {
                    let Ok(pass) = fence.advance(generation, LONG) else { return };
                    for _ in 0..2_000 {
                        let Ok(guard) = pass.enter() else { return };
                        let before = disk.swap(generation, Ordering::SeqCst);
                        assert!(before <= generation, "{before} wrote before {generation}");
                        drop(guard);
                    }
                });
            }
        });
        assert!(disk.load(Ordering::SeqCst) > 0);
    }

    proptest! {
        /// In any interleaving, only one generation holds guards, and a generation that has been replaced cannot enter.
        /// Compares random non-blocking calls with a model.
        #[test]
        fn no_interleaving_lets_an_old_generation_in(
            calls in prop::collection::vec((0..3u8, 1..6u64), 0..60),
        ) {
            let fence = Fence::new();
            let mut current = 0;
            let mut inside = Vec::<(u64, FencedDiskWriteGuard<'_>)>::new();
            for (call, generation) in calls {
                match call {
                    0 => {
                        let passed = fence.advance(generation, Duration::ZERO).is_ok();
                        prop_assert_eq!(passed, generation > current && inside.is_empty());
                        current = current.max(generation);
                    }
                    1 => {
                        let alone = inside.iter().all(|(holder, _)| *holder == generation);
                        let entered = fence.enter(generation);
                        prop_assert_eq!(entered.is_ok(), generation == current && alone);
                        inside.extend(entered.ok().map(|guard| (generation, guard)));
                    }
                    _ => drop(inside.pop()),
                }
            }
        }
    }
}
