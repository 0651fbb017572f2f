//! Generates load through real gRPC clients, and notes the outcome of each record in a ledger. A test can then check
//! that acknowledged records are in the log exactly once and in their producer's order, and that definitely rejected
//! records are absent.

mod clients;
mod ledger;

pub use ledger::{Ledger, Violation};

use super::wait::until_or;
use clients::LoadGeneratorSharedState;
use duramen_model::FIRST_TOPIC;
use std::fmt;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, RwLock};
use std::thread::JoinHandle;
use std::time::Duration;

/// The load to put on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LoadPlan {
    /// The number of producers. Each has its own connection and one outstanding request.
    pub producers: usize,
    /// The number of consumers. Each has its own connection, and reads every record appended since the load began.
    pub consumers: usize,
    /// The number of records per request.
    pub records: u32,
    /// The size of a record's value in bytes. A value is longer if that is needed to hold the record's unique id.
    pub value_bytes: usize,
}

impl Default for LoadPlan {
    fn default() -> Self {
        Self { producers: 64, consumers: 8, records: 1, value_bytes: 100 }
    }
}

/// The nodes and the topic to which the load generator sends its requests.
#[derive(Debug, Clone)]
pub(super) struct LoadGeneratorTarget {
    /// The addresses of the currently running nodes. After an error, a client moves on to another one.
    pub addresses: Arc<RwLock<Vec<String>>>,
    /// The topic to produce to and consume from. Only its partition 0 is used.
    pub topic: String,
}

impl LoadGeneratorTarget {
    /// Creates a target for the topic `log` on the node at `addr`.
    pub fn at(addr: SocketAddr) -> Self {
        let addresses = Arc::new(RwLock::new(vec![addr.to_string()]));
        Self { addresses, topic: FIRST_TOPIC.into() }
    }
}

/// A running load generator, which continues until `finish` is called.
pub struct Load {
    shared: Arc<LoadGeneratorSharedState>,
    thread: Option<JoinHandle<Ledger>>,
    timeout: Duration,
}

impl Load {
    pub(super) fn start(target: LoadGeneratorTarget, plan: LoadPlan, timeout: Duration) -> Self {
        let shared = Arc::new(LoadGeneratorSharedState::new(target, plan));
        let mine = Arc::clone(&shared);
        let body = move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .expect("a test process can have a runtime");
            runtime.block_on(clients::run(mine, timeout))
        };
        let thread = std::thread::Builder::new()
            .name("test-load".into())
            .spawn(body)
            .expect("a test process can have a thread");
        Self { shared, thread: Some(thread), timeout }
    }

    /// Returns the number of records that have been acknowledged so far.
    pub fn acknowledged(&self) -> u64 {
        self.shared.acknowledged.load(Ordering::Acquire)
    }

    /// Returns the total number of records that the consumers have read so far.
    pub fn consumed(&self) -> u64 {
        self.shared.consumed.load(Ordering::Acquire)
    }

    /// Returns the number of errors that the producers and consumers have encountered so far.
    pub fn errors(&self) -> u64 {
        self.shared.errors.load(Ordering::Acquire)
    }

    /// Blocks until the number of acknowledged records has grown by `more`.
    ///
    /// # Panics
    /// Panics on timeout.
    pub fn await_acknowledged(&self, more: u64) {
        let goal = self.acknowledged() + more;
        let reached = || (self.acknowledged() >= goal).then_some(());
        until_or(self.timeout, reached, || {
            format!(
                "{goal} records acknowledged, there are {}; errors: {:?}",
                self.acknowledged(),
                self.shared.errors_by_kind()
            )
        });
    }

    /// Stops the load and returns its ledger. Blocks until the producers have their last responses, the consumers have
    /// reached the log end, and the whole log has been read back. At least one node must still be serving requests.
    ///
    /// # Panics
    /// Panics if the log cannot be read to its end in time.
    pub fn finish(mut self) -> Ledger {
        self.shared.stop.store(true, Ordering::Release);
        let thread = self.thread.take().expect("finished once");
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        // Signal the clients to stop, but do not wait for them, because the test has failed or needs no ledger.
        self.shared.stop.store(true, Ordering::Release);
        self.shared.is_abandoned.store(self.thread.is_some(), Ordering::Release);
    }
}

impl fmt::Debug for Load {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Load({} acknowledged, {} errors)", self.acknowledged(), self.errors())
    }
}
