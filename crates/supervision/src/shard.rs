//! Where actors run: on the control thread, or on a shard, whose thread can be abandoned and replaced.

use actix_rt::{Arbiter, ArbiterHandle};
use parking_lot::Mutex;
use std::cell::OnceCell;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

/// Where an actor runs.
#[derive(Clone, Debug)]
pub enum ActorThread {
    /// On the thread that runs the tree. Nothing can be done about an actor that hangs there.
    Control,
    /// On a shard, with other actors.
    Shard(Arc<Shard>),
}

thread_local! {
    static FENCE: OnceCell<Arc<AtomicBool>> = const { OnceCell::new() };
}

/// Whether the shard has abandoned the calling thread: nothing that it still does may reach anybody.
pub(super) fn thread_is_abandoned() -> bool {
    FENCE.with(|fence| fence.get().is_some_and(|fence| fence.load(Ordering::Acquire)))
}

/// An event loop on a thread that several actors share. The thread is replaced when it hangs.
///
/// A hung thread cannot be ended, only abandoned. It is never joined and gets no more messages.
/// References to its actors reject calls, and its writers are fenced off ([`super::Fence`]).
pub struct Shard {
    name: String,
    number: u32,
    current: Mutex<Current>,
    abandoned: AtomicU64,
    threads: Arc<Threads>,
}

struct Current {
    generation: u64,
    thread: Option<Thread>,
}

struct Thread {
    arbiter: Arbiter,
    fence: Arc<AtomicBool>,
    /// How often a supervised task was run on it.
    polls: Arc<AtomicU64>,
}

impl Shard {
    /// A shard whose thread starts when it is first needed. The
    /// first 15 bytes of the name become the thread's name.
    pub fn new(name: impl Into<String>) -> Arc<Self> {
        Self::numbered(name, 0)
    }

    /// As [`Shard::new`], for one of several. Reports name it by this number.
    pub fn numbered(name: impl Into<String>, number: u32) -> Arc<Self> {
        Arc::new(Self {
            name: name.into(),
            number,
            current: Mutex::new(Current { generation: 1, thread: None }),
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

    /// The present thread and its generation. Starts a thread if there is none, and blocks meanwhile.
    ///
    /// # Panics
    /// When the calling thread belongs to no actix system, or a thread cannot be started.
    pub fn current(&self) -> (u64, ArbiterHandle) {
        let mut current = self.current.lock();
        if current.thread.as_ref().is_some_and(|thread| !thread.arbiter.alive()) {
            current.generation += 1;
            current.thread = None;
        }
        let generation = current.generation;
        let thread = current.thread.get_or_insert_with(|| {
            let thread = start(&self.name, Arc::clone(&self.threads));
            self.threads.note(&thread.fence);
            thread
        });
        (generation, thread.arbiter.handle())
    }

    /// The count of supervised calls on the present thread.
    pub(super) fn polls(&self) -> Arc<AtomicU64> {
        let current = self.current.lock();
        current.thread.as_ref().map(|thread| Arc::clone(&thread.polls)).unwrap_or_default()
    }

    /// Abandons the thread of this generation; the next [`Shard::current`]
    /// starts another. Returns false if it was abandoned before.
    pub fn abandon(&self, generation: u64) -> bool {
        let mut current = self.current.lock();
        if current.generation != generation {
            return false;
        }
        current.generation += 1;
        if let Some(thread) = current.thread.take() {
            thread.fence.store(true, Ordering::Release);
            // If the thread ever wakes, its event loop ends. It is not joined.
            thread.arbiter.stop();
            self.abandoned.fetch_add(1, Ordering::Relaxed);
        }
        true
    }

    /// Counts the threads that still run; outlives the shard.
    pub fn threads(&self) -> ShardThreads {
        ShardThreads(vec![Arc::clone(&self.threads)])
    }

    /// How many threads were abandoned so far.
    pub fn abandoned(&self) -> u64 {
        self.abandoned.load(Ordering::Relaxed)
    }

    /// Ends the thread at the next turn of its event loop; its actors are killed.
    pub fn stop(&self) {
        let mut current = self.current.lock();
        if let Some(thread) = current.thread.take() {
            current.generation += 1;
            thread.arbiter.stop();
        }
    }
}

/// Knows which threads of one or more shards still run: the present ones, and abandoned ones.
#[derive(Clone, Debug, Default)]
pub struct ShardThreads(Vec<Arc<Threads>>);

/// The threads of one shard.
#[derive(Debug, Default)]
struct Threads {
    fences: Mutex<Vec<Weak<AtomicBool>>>,
    /// The system's id of the newest; 0 if it is not known.
    newest: AtomicU32,
}

impl Threads {
    fn note(&self, fence: &Arc<AtomicBool>) {
        let mut fences = self.fences.lock();
        fences.retain(|fence| fence.strong_count() > 0);
        fences.push(Arc::downgrade(fence));
    }

    fn alive(&self) -> usize {
        self.fences.lock().iter().filter(|fence| fence.strong_count() > 0).count()
    }
}

impl ShardThreads {
    /// How many still run. A thread holds its fence until its very end.
    pub fn alive(&self) -> usize {
        self.0.iter().map(|threads| threads.alive()).sum()
    }

    /// The system's id of each shard's newest thread; `None` if it never had one, or without procfs.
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

fn start(name: &str, threads: Arc<Threads>) -> Thread {
    let arbiter = Arbiter::new();
    let fence = Arc::new(AtomicBool::new(false));
    let (mine, name) = (Arc::clone(&fence), name.to_owned());
    arbiter.spawn_fn(move || {
        name_thread(&name);
        threads.newest.store(system_id().unwrap_or(0), Ordering::Relaxed);
        FENCE.with(|fence| fence.set(mine)).expect("a new thread has no fence yet");
    });
    Thread { arbiter, fence, polls: Arc::default() }
}

/// The system's id of the calling thread.
fn system_id() -> Option<u32> {
    std::fs::read_link("/proc/thread-self").ok()?.file_name()?.to_str()?.parse().ok()
}

/// Names the calling thread, as `top -H` shows it. actix chooses the names of its threads itself.
#[allow(clippy::disallowed_methods, reason = "procfs, not a file of the log")]
fn name_thread(name: &str) {
    let short: String = name.chars().filter(char::is_ascii).take(15).collect();
    // Without procfs the threads keep actix's names; nothing depends on this.
    drop(std::fs::write("/proc/thread-self/comm", short));
}
