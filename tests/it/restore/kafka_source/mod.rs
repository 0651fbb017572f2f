//! Copies of a Kafka that hides topics, throttles, loses records or has old certificates.

mod absence;
mod broker;
mod certificates;
mod changes;
mod notes;

use super::{ends, typed};
use broker::Broker;
use duramen::testing::block_on;
use duramen_backup::{self as backup, Manifest};
use duramen_store::{Location, Store, StoreOptions};
use std::path::PathBuf;
use tempfile::TempDir;

/// A broker, and a directory for its copies.
struct Migration {
    broker: Broker,
    directory: TempDir,
}

impl Migration {
    fn new() -> Self {
        Self { broker: Broker::start(None), directory: tempfile::tempdir().unwrap() }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// The command line of a copy.
    fn copy(&self, flags: &str) -> String {
        let url = self.path("copies");
        format!("backup create {} --from-kafka {} {flags}", url.display(), self.broker.address)
    }

    /// The command line of a restore.
    fn restore(&self, flags: &str) -> String {
        format!("restore {} {flags}", self.path("copies").display())
    }

    /// The command line of a restore into a new directory of this name.
    fn restore_to(&self, name: &str) -> String {
        self.restore(&format!("--data-dir {}", self.path(name).display()))
    }

    fn store(&self) -> Store {
        let location = Location::parse(self.path("copies").to_str().unwrap()).unwrap();
        Store::open(&location, &StoreOptions::default()).unwrap()
    }

    /// The names of the copies, all of which must be whole.
    fn copies(&self) -> Vec<String> {
        crate::backup::all_whole(&self.store())
    }

    fn newest(&self) -> Manifest {
        block_on(backup::open(&self.store(), None)).unwrap()
    }

    /// The values of a topic in the newest copy.
    fn values(&self, topic: &str) -> Vec<String> {
        crate::backup::values(&self.store(), &self.newest(), topic)
    }
}

/// Runs a command that must succeed, and returns all that it printed.
#[track_caller]
fn succeeds(line: &str) -> String {
    let (code, output) = typed(line);
    assert_eq!(code, 0, "{line}: {output}");
    output
}
