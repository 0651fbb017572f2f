//! Decides which open file to close, with the second-chance algorithm. Using an open file takes no lock.

use super::DescriptorCheck;
use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

/// The number of files that a queue may keep open even if the process is short of descriptors.
const FILES_MIN: usize = 4;

/// Holds a file while it is open. A reader keeps its own reference, so closing never interrupts a read.
#[derive(Debug)]
pub(crate) struct FileSlot<T> {
    file: ArcSwapOption<T>,
    was_used: AtomicBool,
}

impl<T> FileSlot<T> {
    pub fn new(file: Option<T>) -> Arc<Self> {
        let file = ArcSwapOption::new(file.map(Arc::new));
        Arc::new(Self { file, was_used: AtomicBool::new(false) })
    }

    /// Returns the file if it is open.
    pub fn get(&self) -> Option<Arc<T>> {
        // Storing only on a change keeps the cache line shared between readers.
        if !self.was_used.load(Ordering::Relaxed) {
            self.was_used.store(true, Ordering::Relaxed);
        }
        self.peek()
    }

    /// Like [`FileSlot::get`], but does not count as a use of the file.
    pub fn peek(&self) -> Option<Arc<T>> {
        self.file.load_full()
    }
}

/// A [`FileSlot`] for any type of file.
trait Evictable: Send + Sync {
    /// Returns whether the file was used since the last call.
    fn take_use(&self) -> bool;
    fn close(&self);
}

impl<T: Send + Sync> Evictable for FileSlot<T> {
    fn take_use(&self) -> bool {
        self.was_used.swap(false, Ordering::Relaxed)
    }

    fn close(&self) {
        self.file.store(None);
    }
}

/// A bounded set of open files. It does not own them, so dropping a slot closes its file at once.
pub(crate) struct OpenFileQueue {
    files_max: usize,
    may_grow: DescriptorCheck,
    /// The next candidate for closing is at the front.
    slots: Mutex<VecDeque<Weak<dyn Evictable>>>,
}

impl OpenFileQueue {
    pub(super) fn new(files_max: usize, may_grow: DescriptorCheck) -> Self {
        Self { files_max, may_grow, slots: Mutex::default() }
    }

    /// Puts a file that has just been opened into `slot`, and returns it. Blocks if it closes another file.
    pub fn fill<T: Send + Sync + 'static>(&self, slot: &Arc<FileSlot<T>>, file: T) -> Arc<T> {
        let file = Arc::new(file);
        // If another reader has filled the slot meanwhile, that reader also queues it.
        if slot.file.swap(Some(Arc::clone(&file))).is_none() {
            self.push(slot);
        }
        file
    }

    /// Adds a slot whose file is open. Blocks if it closes another file.
    pub fn push<T: Send + Sync + 'static>(&self, slot: &Arc<FileSlot<T>>) {
        let slot: Weak<FileSlot<T>> = Arc::downgrade(slot);
        let mut slots = self.slots.lock();
        let unused = self.make_room(&mut slots);
        slots.push_back(slot);
        drop(slots);
        if let Some(unused) = unused {
            unused.close();
        }
    }

    /// Removes and returns the slot to close, unless there is room for another file.
    fn make_room(&self, slots: &mut VecDeque<Weak<dyn Evictable>>) -> Option<Arc<dyn Evictable>> {
        let mut chances = slots.len();
        while !self.has_room(slots.len()) {
            let Some(slot) = slots.pop_front()?.upgrade() else { continue };
            if chances == 0 || !slot.take_use() {
                return Some(slot);
            }
            chances -= 1;
            slots.push_back(Arc::downgrade(&slot));
        }
        None
    }

    fn has_room(&self, files: usize) -> bool {
        files < self.files_max && (files < FILES_MIN || (self.may_grow)())
    }
}

impl fmt::Debug for OpenFileQueue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OpenFileQueue").field("files_max", &self.files_max).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open_files(queue: &OpenFileQueue, count: usize) -> Vec<Arc<FileSlot<()>>> {
        let slots: Vec<_> = (0..count).map(|_| FileSlot::new(Some(()))).collect();
        for slot in &slots {
            queue.push(slot);
        }
        slots
    }

    fn count_open(slots: &[Arc<FileSlot<()>>]) -> usize {
        slots.iter().filter(|slot| slot.get().is_some()).count()
    }

    #[test]
    fn a_file_in_use_outlasts_newer_files() {
        let queue = OpenFileQueue::new(3, Arc::new(|| true));
        let mut slots = open_files(&queue, 1);
        for _ in 0..10 {
            assert!(slots[0].get().is_some());
            slots.extend(open_files(&queue, 1));
        }
        assert_eq!(count_open(&slots), 3);
    }

    #[test]
    fn descriptors_that_connections_have_taken_over_are_not_used_again() {
        let has_descriptors = Arc::new(AtomicBool::new(true));
        let shared = Arc::clone(&has_descriptors);
        let queue = OpenFileQueue::new(10, Arc::new(move || shared.load(Ordering::Relaxed)));
        assert_eq!(count_open(&open_files(&queue, 20)), 10);
        has_descriptors.store(false, Ordering::Relaxed);
        assert_eq!(count_open(&open_files(&queue, 20)), FILES_MIN);
    }
}
