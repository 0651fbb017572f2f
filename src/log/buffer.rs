//! A pool of reusable read buffers. Without it, a fast read would spend much of its time zeroing and freeing memory.
//!
//! Each thread keeps a few buffers of its own, so that nothing is shared or locked.

use bytes::Bytes;
use std::cell::RefCell;
use std::ops::{Deref, DerefMut, Range};

/// The maximum number of unused buffers that a thread keeps.
const POOLED_MAX: usize = 4;
/// The size of the largest buffer that is kept for reuse. It matches the default fetch size per partition of Kafka's
/// clients. A larger read allocates a new buffer.
const POOLED_BYTES_MAX: usize = 1 << 20;
/// A read reuses a buffer of up to twice its size, or one with up to this many bytes to spare.
const SPARE_BYTES: usize = 4 << 10;

thread_local! {
    static KEPT: RefCell<Vec<Vec<u8>>> = const { RefCell::new(Vec::new()) };
}

/// A read buffer from this thread's pool. It is not zeroed, so it holds data of earlier reads until it is filled.
#[derive(Debug)]
pub(super) struct PooledReadBuffer {
    memory: Vec<u8>,
    len: usize,
}

impl PooledReadBuffer {
    /// Returns a buffer of `len` bytes with arbitrary content.
    pub fn take(len: usize) -> Self {
        // A much larger buffer would make a response hold more memory than it is charged for.
        let sizes = len..=len + len.max(SPARE_BYTES);
        let kept = KEPT.with_borrow_mut(|kept| {
            let place = kept.iter().rposition(|memory| sizes.contains(&memory.len()))?;
            Some(kept.remove(place))
        });
        let memory = kept.unwrap_or_else(|| vec![0; len]);
        Self { memory, len }
    }

    /// Converts the range `part` of this buffer into `Bytes` without copying. The memory returns to the pool when the
    /// last clone is dropped.
    pub fn share(self, part: Range<usize>) -> Bytes {
        Bytes::from_owner(self).slice(part)
    }
}

impl Deref for PooledReadBuffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.memory[..self.len]
    }
}

impl DerefMut for PooledReadBuffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.memory[..self.len]
    }
}

impl AsRef<[u8]> for PooledReadBuffer {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl Drop for PooledReadBuffer {
    fn drop(&mut self) {
        let memory = std::mem::take(&mut self.memory);
        if memory.len() > POOLED_BYTES_MAX {
            return;
        }
        // `try_with` fails while the thread is exiting. The buffer is then freed.
        let _ = KEPT.try_with(|kept| {
            let mut kept = kept.borrow_mut();
            if kept.len() == POOLED_MAX {
                kept.remove(0);
            }
            kept.push(memory);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kept() -> Vec<usize> {
        KEPT.with_borrow(|kept| kept.iter().map(Vec::len).collect())
    }

    #[test]
    fn memory_comes_back_when_the_last_user_is_done_and_serves_again() {
        let mut buffer = PooledReadBuffer::take(1000);
        buffer.copy_from_slice(&[7; 1000]);
        let place = buffer.as_ptr();
        let shared = buffer.share(10..20);
        assert_eq!((&shared[..], kept()), (&[7; 10][..], vec![]));
        drop(shared);
        assert_eq!(kept(), [1000]);
        let again = PooledReadBuffer::take(600);
        assert_eq!((again.as_ptr(), again.len(), kept()), (place, 600, vec![]));
    }

    #[test]
    fn a_small_read_does_not_hold_a_large_buffer() {
        drop(PooledReadBuffer::take(POOLED_BYTES_MAX));
        assert_eq!(PooledReadBuffer::take(64 << 10).memory.len(), 64 << 10);
    }

    #[test]
    fn a_thread_keeps_few_buffers_and_no_large_one() {
        drop((0..20).map(|_| PooledReadBuffer::take(4096)).collect::<Vec<_>>());
        assert_eq!(kept(), [4096; POOLED_MAX]);
        drop(PooledReadBuffer::take(POOLED_BYTES_MAX + 1));
        assert!(kept().iter().all(|bytes| *bytes <= POOLED_BYTES_MAX), "{:?}", kept());
    }
}
