//! Loads the missing payloads of outgoing Raft messages from the log. The reads run on the blocking pool, so that a
//! slow read for one Raft group does not delay the heartbeats of the others.

use crate::partition::peers::Outgoing;
use duramen_log::LogView;
use duramen_model::{GroupId, PeerEntry, PeerMessage, PeerPayload, with_causes};
use tokio::task::JoinHandle;

/// Reads one message at a time. It outlives connections, so that a hung disk does not fill the blocking pool.
#[derive(Debug, Default)]
pub(super) struct PayloadLoader {
    reading: Option<(GroupId, JoinHandle<Result<PeerMessage, String>>)>,
}

impl PayloadLoader {
    pub fn is_idle(&self) -> bool {
        self.reading.is_none()
    }

    pub fn start(&mut self, outgoing: Outgoing) {
        let group = outgoing.message.group;
        self.reading = Some((group, tokio::task::spawn_blocking(move || load_payloads(outgoing))));
    }

    /// Waits until the current read ends, or forever if there is none. This method is cancel safe.
    pub async fn next(&mut self) -> Result<PeerMessage, (GroupId, String)> {
        let Some((group, task)) = &mut self.reading else { return std::future::pending().await };
        let group = *group;
        let read = task.await.unwrap_or_else(|error| Err(format!("the read was lost: {error}")));
        self.reading = None;
        read.map_err(|reason| (group, reason))
    }
}

/// Reads the message's missing payloads from the log. This function blocks on disk I/O.
fn load_payloads(Outgoing { mut message, log }: Outgoing) -> Result<PeerMessage, String> {
    let log = log.as_deref().ok_or("it refers to stored entries but has no log")?;
    for entry in &mut message.entries {
        if entry.payload == PeerPayload::Stored {
            entry.payload = read(log, entry)?;
        }
    }
    Ok(message)
}

/// Reads an entry's payload. Checks the term, because the entry may have been replaced since the message was created.
fn read(log: &LogView, expected: &PeerEntry) -> Result<PeerPayload, String> {
    let stored = log.entry(expected.index).inspect_err(|error| log.damage().note(error));
    let stored = stored.map_err(|error| with_causes(&error))?;
    if stored.term != expected.term {
        let index = expected.index;
        let found = stored.term;
        return Err(format!("entry {index} has term {found} now, not {}", expected.term));
    }
    Ok(if stored.is_data {
        PeerPayload::Data(vec![stored.payload])
    } else {
        PeerPayload::Internal(stored.payload)
    })
}
