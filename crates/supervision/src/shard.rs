//! The threads that actors run on. Besides the control thread there are *shards*: event loops whose thread is abandoned
//! and replaced if it hangs.

use actix_rt::{Arbiter, ArbiterHandle};
use duramen_observe::hang::HangSignal;
use parking_lot::Mutex;
use std::cell::OnceCell;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

/// The thread that an actor runs on.
#[derive(Clone, Debug)]
pub enum ActorThread {
    /// The thread that runs the tree. There is no recovery from an actor that hangs on it.
    Control,
    /// A shard, whose thread is shared with other actors.
    Shard(Arc<Shard>),
}

thread_local! {
    static FENCE: OnceCell<Arc<AtomicBool>> = const { OnceCell::new() };
}

/// Returns whether the calling thread was abandoned because it hung. If such a thread resumes, its messages and replies
/// must not be delivered.
pub(super) fn thread_is_abandoned() -> bool {
    FENCE.with(|fence| fence.get().is_some_and(|fence| fence.load(Ordering::Acquire)))
}

/// An event loop on a thread that several actors share. The thread is replaced when it hangs.
///
/// A hung thread cannot be killed, only abandoned. It is never joined and receives no more messages. Calls to its
/// actors are rejected until they restart, and [`super::Fence`] keeps it from writing to the disk.
pub struct Shard {
    name: String,
    number: u32,
    current: Mutex<CurrentShardThread>,
    abandoned: AtomicU64,
    threads: Arc<ShardThreadTracker>,
}

struct CurrentShardThread {
    generation: u64,
    thread: Option<ArbiterThread>,
}

struct ArbiterThread {
    arbiter: Arbiter,
    fence: Arc<AtomicBool>,
    /// The number of times a supervised task was polled on this thread.
    polls: Arc<AtomicU64>,
    hang_signal: Arc<HangSignal>,
}

impl Drop for ArbiterThread {
    fn drop(&mut self) {
        self.hang_signal.mark_gone();
    }
}

impl Shard {
    /// Creates a shard whose thread starts on first use. The first 15 bytes of `name` become the thread's name.
    pub fn new(name: impl Into<String>) -> Arc<Self> {
        Self::numbered(name, 0)
    }

    /// Like [`Shard::new`], but with a number that identifies the shard in reports.
    pub fn numbered(name: impl Into<String>, number: u32) -> Arc<Self> {
        Arc::new(Self {
            name: name.into(),
            number,
            current: Mutex::new(CurrentShardThread { generation: 1, thread: None }),
            abandoned: AtomicU64::new(0),
            threads: Arc::default(),
        })
    }

    /// The shard's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn number(&self) -> u32 {
        self.number
    }

    /// Returns the generation and handle of the shard's thread. If the shard has no thread, blocks while one starts.
    ///
    /// # Panics
    /// Panics if the calling thread belongs to no actix system, or if a thread cannot be spawned.
    pub fn current(&self) -> (u64, ArbiterHandle) {
        let mut current = self.current.lock();
        if current.thread.as_ref().is_some_and(|thread| !thread.arbiter.alive()) {
            current.generation += 1;
            current.thread = None;
        }
        let generation = current.generation;
        let thread = current.thread.get_or_insert_with(|| {
            let thread = start(&self.name, Arc::clone(&self.threads));
            self.threads.register(&thread.fence);
            thread
        });
        (generation, thread.arbiter.handle())
    }

    /// Returns the handle and the signal of the shard's thread, without starting one.
    pub(super) fn running(&self) -> Option<(ArbiterHandle, Arc<HangSignal>)> {
        let current = self.current.lock();
        let thread = current.thread.as_ref()?;
        Some((thread.arbiter.handle(), Arc::clone(&thread.hang_signal)))
    }

    /// Returns the counter of task polls on the shard's thread, which shows the watchdog that the thread is not hung.
    pub(super) fn polls(&self) -> Arc<AtomicU64> {
        let current = self.current.lock();
        current.thread.as_ref().map(|thread| Arc::clone(&thread.polls)).unwrap_or_default()
    }

    /// Returns the OS id of the shard's newest thread, if it is known.
    pub(super) fn system_id(&self) -> Option<u32> {
        let id = self.threads.newest.load(Ordering::Relaxed);
        (id != 0).then_some(id)
    }

    /// Abandons the thread of the given generation, so that the next [`Shard::current`] starts a new one. Returns
    /// `false` if it was already abandoned.
    pub fn abandon(&self, generation: u64) -> bool {
        let mut current = self.current.lock();
        if current.generation != generation {
            return false;
        }
        current.generation += 1;
        if let Some(thread) = current.thread.take() {
            thread.fence.store(true, Ordering::Release);
            // If the thread ever resumes, its event loop exits. It is not joined.
            thread.arbiter.stop();
            self.abandoned.fetch_add(1, Ordering::Relaxed);
        }
        true
    }

    /// Returns a handle that counts the threads that are still running. It remains valid after the shard is dropped.
    pub fn threads(&self) -> ShardThreads {
        ShardThreads(vec![Arc::clone(&self.threads)])
    }

    /// Returns the number of threads abandoned so far.
    pub fn abandoned(&self) -> u64 {
        self.abandoned.load(Ordering::Relaxed)
    }

    /// Stops the thread at the next iteration of its event loop, which kills its actors.
    pub fn stop(&self) {
        let mut current = self.current.lock();
        if let Some(thread) = current.thread.take() {
            current.generation += 1;
            thread.arbiter.stop();
        }
    }
}

/// Tracks which threads of one or more shards are still running, including abandoned threads.
#[derive(Clone, Debug, Default)]
pub struct ShardThreads(Vec<Arc<ShardThreadTracker>>);

/// Tracks the threads that one shard has started, including those that it abandoned because they hung.
#[derive(Debug, Default)]
struct ShardThreadTracker {
    fences: Mutex<Vec<Weak<AtomicBool>>>,
    /// The OS id of the newest thread, or 0 if unknown.
    newest: AtomicU32,
}

impl ShardThreadTracker {
    fn register(&self, fence: &Arc<AtomicBool>) {
        let mut fences = self.fences.lock();
        fences.retain(|fence| fence.strong_count() > 0);
        fences.push(Arc::downgrade(fence));
    }

    fn alive(&self) -> usize {
        self.fences.lock().iter().filter(|fence| fence.strong_count() > 0).count()
    }
}

impl ShardThreads {
    /// Returns the number of threads that are still running. Each thread holds an `Arc` until it exits, so this counts
    /// the weak references that are still alive.
    pub fn alive(&self) -> usize {
        self.0.iter().map(|threads| threads.alive()).sum()
    }

    /// Returns the OS id of each shard's newest thread, or `None` if the shard never had a thread or procfs is
    /// unavailable.
    pub fn system_ids(&self) -> Vec<Option<u32>> {
        let ids = self.0.iter().map(|threads| threads.newest.load(Ordering::Relaxed));
        ids.map(|id| (id != 0).then_some(id)).collect()
    }
}

impl FromIterator<Self> for ShardThreads {
    fn from_iter<I: IntoIterator<Item = Self>>(all: I) -> Self {
        Self(all.into_iter().flat_map(|threads| threads.0).collect())
    }
}

impl Drop for Shard {
    fn drop(&mut self) {
        self.stop();
    }
}

impl fmt::Debug for Shard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Shard({})", self.name)
    }
}

fn start(name: &str, threads: Arc<ShardThreadTracker>) -> ArbiterThread {
    let arbiter = Arbiter::new();
    let fence = Arc::new(AtomicBool::new(false));
    let mine = Arc::clone(&fence);
    let name = name.to_owned();
    let hang_signal = Arc::new(HangSignal::default());
    let own_signal = Arc::clone(&hang_signal);
    arbiter.spawn_fn(move || {
        name_thread(&name);
        threads.newest.store(system_id().unwrap_or(0), Ordering::Relaxed);
        FENCE.with(|fence| fence.set(mine)).expect("a new thread has no fence yet");
        own_signal.attach();
    });
    ArbiterThread { arbiter, fence, polls: Arc::default(), hang_signal }
}

/// Returns the OS id of the calling thread.
fn system_id() -> Option<u32> {
    std::fs::read_link("/proc/thread-self").ok()?.file_name()?.to_str()?.parse().ok()
}

/// Sets the calling thread's name as shown by `top -H`, because actix does not let us name its threads.
#[allow(clippy::disallowed_methods, reason = "procfs, not a file of the log")]
fn name_thread(name: &str) {
    let short: String = name.chars().filter(char::is_ascii).take(15).collect();
    // Ignore a failure, such as a missing procfs. The thread then keeps the name that actix gave it, which is harmless.
    drop(std::fs::write("/proc/thread-self/comm", short));
}
