//! Collects the files in which readers have found damage. An error is only a hint, because a read that races with a
//! truncation fails too.

use super::damage_in;
use crate::LogError;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::task::{Poll, Waker};

/// The maximum number of files that wait for a check. If a report is dropped, the reader reports the file again when it
/// retries.
const SUSPECTS_MAX: usize = 256;

/// The files that are suspected to be damaged. Each node has one such set.
#[derive(Debug, Default)]
pub struct SuspectFiles(Mutex<SuspectFileQueue>);

#[derive(Debug, Default)]
struct SuspectFileQueue {
    files: BTreeSet<PathBuf>,
    waker: Option<Waker>,
}

/// The handle through which one replica's readers report damaged files. Reports are dropped until `connect` is called.
#[derive(Debug, Default)]
pub struct DamagedFileReporter(OnceLock<Arc<SuspectFiles>>);

impl SuspectFiles {
    /// Waits until there are suspect files, and takes them all. Only one caller may wait at a time.
    pub async fn take(&self) -> BTreeSet<PathBuf> {
        std::future::poll_fn(|context| {
            let mut waiting = self.0.lock();
            if waiting.files.is_empty() {
                waiting.waker = Some(context.waker().clone());
                return Poll::Pending;
            }
            Poll::Ready(std::mem::take(&mut waiting.files))
        })
        .await
    }
}

impl DamagedFileReporter {
    /// Sends all further reports to `suspects`.
    pub fn connect(&self, suspects: &Arc<SuspectFiles>) {
        self.0.get_or_init(|| Arc::clone(suspects));
    }

    /// Makes `other` report damaged files to the same `SuspectFiles` as `self`.
    pub fn share(&self, other: &Self) {
        if let Some(suspects) = self.0.get() {
            other.connect(suspects);
        }
    }

    /// Requests a check of the file that the error names, if the error indicates damage.
    pub fn note(&self, error: &LogError) {
        if let Some((file, _)) = damage_in(error) {
            self.suspect(file.into());
        }
    }

    /// Queues a possibly damaged file for an integrity check.
    pub fn suspect(&self, file: PathBuf) {
        let Some(suspects) = self.0.get() else { return };
        let mut waiting = suspects.0.lock();
        if waiting.files.len() < SUSPECTS_MAX {
            waiting.files.insert(file);
        }
        let waker = waiting.waker.take();
        drop(waiting);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}
