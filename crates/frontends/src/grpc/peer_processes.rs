//! Admits one process of each peer at a time. Two processes on copies of one data directory would otherwise both vote
//! and acknowledge entries as the same node.
//!
//! An open stream does not prove that its process is alive, because a machine that loses power closes nothing. When
//! another process connects, the first one is therefore probed, and keeps its place only if it responds.

use duramen_client::wire::peer::PROCESS_HEADER;
use duramen_model::NodeId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tonic::metadata::MetadataMap;

/// How long a probed process may take to respond. The connecting process waits only a second for its admission.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// The admitted process of each peer.
#[derive(Default)]
pub(super) struct PeerProcesses(Mutex<BTreeMap<NodeId, Arc<PeerProcess>>>);

struct PeerProcess {
    id: u32,
    /// Each open stream of the process has a receiver.
    requests: watch::Sender<StreamRequest>,
    responded: Notify,
}

/// What the streams of an admitted process must do because another process has connected.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum StreamRequest {
    Probe,
    Close,
}

/// The admission of one stream.
pub(super) struct ProcessAdmission {
    process: Arc<PeerProcess>,
    requests: watch::Receiver<StreamRequest>,
    is_probed: bool,
}

/// Returns the id of the calling process.
pub(super) fn process_id(metadata: &MetadataMap) -> Option<u32> {
    metadata.get(PROCESS_HEADER)?.to_str().ok()?.parse().ok()
}

impl PeerProcesses {
    /// Admits a stream of process `id`, unless another process of that node is connected and alive.
    pub async fn admit(&self, node: NodeId, id: u32) -> Option<ProcessAdmission> {
        let other = self.0.lock().get(&node).filter(|known| known.id != id).cloned();
        if let Some(other) = other
            && other.is_alive().await
        {
            return None;
        }
        let mut processes = self.0.lock();
        let process = processes.entry(node).or_insert_with(|| PeerProcess::new(id));
        if process.id != id {
            process.requests.send_replace(StreamRequest::Close);
            *process = PeerProcess::new(id);
        }
        let requests = process.requests.subscribe();
        Some(ProcessAdmission { process: Arc::clone(process), requests, is_probed: false })
    }
}

impl PeerProcess {
    fn new(id: u32) -> Arc<Self> {
        let requests = watch::Sender::new(StreamRequest::Probe);
        Arc::new(Self { id, requests, responded: Notify::new() })
    }

    async fn is_alive(&self) -> bool {
        let responded = self.responded.notified();
        // Wake the streams, but do not overwrite a request to close.
        self.requests.send_modify(|_| {});
        tokio::select! {
            biased;
            () = self.requests.closed() => false,
            () = responded => true,
            () = tokio::time::sleep(PROBE_TIMEOUT) => false,
        }
    }
}

impl ProcessAdmission {
    /// Waits until another process of the same node connects.
    pub async fn next_request(&mut self) -> StreamRequest {
        // This cannot fail, because `process` holds the sender.
        let _ = self.requests.changed().await;
        self.is_probed = true;
        *self.requests.borrow_and_update()
    }

    /// Records that a frame has arrived, which is the response to any pending probe.
    pub fn record_frame(&mut self) {
        if std::mem::take(&mut self.is_probed) {
            self.process.responded.notify_waiters();
        }
    }
}
