//! Futexes, on which all locks, condition variables and channels wait.

use super::call::SyscallDeadline;
use super::threads::{self, ThreadId};
use super::{Kernel, error, with};
use std::sync::atomic::{AtomicU32, Ordering};

/// The threads that wait on a futex, each with the address of its futex word, oldest first.
#[derive(Default)]
pub(super) struct Futexes(Vec<(usize, ThreadId)>);

pub(super) fn wait(word: &AtomicU32, expected: u32, deadline: SyscallDeadline) -> i64 {
    if word.load(Ordering::SeqCst) != expected {
        return error(libc::EAGAIN);
    }
    let (waiter, until) = with(|kernel| {
        let waiter = (word.as_ptr().addr(), kernel.threads.running());
        kernel.futexes.0.push(waiter);
        (waiter, kernel.timeline.resolve(deadline))
    });
    let is_woken = threads::block(until);
    with(|kernel| kernel.futexes.0.retain(|other| *other != waiter));
    if is_woken { 0 } else { error(libc::ETIMEDOUT) }
}

impl Kernel {
    pub(super) fn wake_futex(&mut self, address: usize, count: u32) -> i64 {
        let mut woken = 0;
        while woken < count
            && let Some(at) = self.futexes.0.iter().position(|waiter| waiter.0 == address)
        {
            let (_, thread) = self.futexes.0.remove(at);
            woken += u32::from(self.wake(thread));
        }
        woken.into()
    }
}
