//! The files in which readers have met damage. An error is only a hint: a read that meets a truncation fails too.

use super::damage_in;
use crate::log::LogError;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::task::{Poll, Waker};

/// Files that wait for their check. A reader that is left out reports its file again when it retries.
const SUSPECTS_MAX: usize = 256;

/// One for each node.
#[derive(Debug, Default)]
pub struct Suspects(Mutex<Waiting>);

#[derive(Debug, Default)]
struct Waiting {
    files: BTreeSet<PathBuf>,
    taker: Option<Waker>,
}

/// Where the readers of one replica report. It does nothing until it is connected.
#[derive(Debug, Default)]
pub struct DamageSink(OnceLock<Arc<Suspects>>);

impl Suspects {
    /// Waits until there are files, and takes them all. For one caller at a time.
    pub async fn take(&self) -> BTreeSet<PathBuf> {
        std::future::poll_fn(|context| {
            let mut waiting = self.0.lock();
            if waiting.files.is_empty() {
                waiting.taker = Some(context.waker().clone());
                return Poll::Pending;
            }
            Poll::Ready(std::mem::take(&mut waiting.files))
        })
        .await
    }
}

impl DamageSink {
    /// Sends reports there from now on.
    pub fn connect(&self, suspects: &Arc<Suspects>) {
        self.0.get_or_init(|| Arc::clone(suspects));
    }

    /// Connects another sink to the same place.
    pub fn share(&self, other: &Self) {
        if let Some(suspects) = self.0.get() {
            other.connect(suspects);
        }
    }

    /// Asks for a check of the file that the error names, if the error shows damage.
    pub fn note(&self, error: &LogError) {
        if let Some((file, _)) = damage_in(error) {
            self.suspect(file.into());
        }
    }

    /// Asks for a check of a file.
    pub fn suspect(&self, file: PathBuf) {
        let Some(suspects) = self.0.get() else { return };
        let mut waiting = suspects.0.lock();
        if waiting.files.len() < SUSPECTS_MAX {
            waiting.files.insert(file);
        }
        let taker = waiting.taker.take();
        drop(waiting);
        if let Some(taker) = taker {
            taker.wake();
        }
    }
}
