//! The hash chain of the audit log. Each line holds its own hash and the previous line's hash, so that changed, removed
//! or inserted lines are detected. This module only builds and verifies lines, and does not store them.

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

/// The placeholder that the audit log's first line uses as the hash of its previous line.
const BEGINNING: &str = "";

/// An event for the audit log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
#[allow(missing_docs, reason = "each is the field of the same name of the entry")]
pub struct AuditEvent {
    pub kind: &'static str,
    pub subject: Option<String>,
    pub peer: String,
    pub call: String,
    pub what: String,
    pub outcome: String,
}

/// The numbers of audit events that were stored and that were lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct AuditWriteCounts {
    /// The number of lines written to the audit log.
    pub written: u64,
    /// The number of events that were dropped, because the queue was full or because storing them failed.
    pub lost: u64,
}

/// Records audit events without ever blocking the caller. If its queue is full, events are dropped, and the number of
/// dropped events is itself written to the audit log.
pub trait AuditSink: Send + Sync + std::fmt::Debug {
    /// Records an event.
    fn record_event(&self, note: AuditEvent);

    /// Returns how many audit events have been stored and lost so far.
    fn counts(&self) -> AuditWriteCounts;
}

/// A line of the audit log: a denied request or an administrative operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AuditEntry {
    /// The line number, counted from 1 without gaps.
    pub number: u64,
    /// Milliseconds since 1970 UTC.
    pub at_ms: i64,
    /// The kind of event: `denied`, `act`, `change`, `lost` or `start`.
    pub kind: String,
    /// The caller's name, if it is authenticated.
    pub subject: Option<String>,
    /// The caller's address.
    pub peer: String,
    /// The called method.
    pub call: String,
    /// The action and its object, or a description of the change.
    pub what: String,
    /// The outcome of the event.
    pub outcome: String,
    /// How many times the event occurred. Repeats of an event within a short time share one line.
    pub times: u64,
    /// The hash of the previous line of the audit log.
    pub previous: String,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct HashedAuditEntry {
    entry: AuditEntry,
    hash: String,
}

/// The reason why a line of the audit log fails verification against the hash chain.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AuditChainError {
    /// The text is not a line of an audit log, or is incomplete.
    #[error("it is not a complete line of an audit log")]
    Unreadable,
    /// The line's hash does not match its content.
    #[error("it was changed: its hash does not match its content")]
    Changed,
    /// The log begins with this line, but its number shows that earlier lines are missing.
    #[error("lines are missing before it: it is number {number}, and the log begins with it")]
    Headless {
        /// The line's number.
        number: u64,
    },
    /// The line does not follow the one before it.
    #[error("a line is missing before it, or was inserted: it does not follow the line before")]
    Broken,
}

/// The current end of the audit log's hash chain, to which the next line is linked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuditHashChain {
    /// The number of the last line, or 0 if there is none.
    pub number: u64,
    /// The hash of the last line.
    pub hash: String,
}

impl Default for AuditHashChain {
    fn default() -> Self {
        Self { number: 0, hash: BEGINNING.into() }
    }
}

fn hash_of(entry: &AuditEntry) -> String {
    let bytes = serde_json::to_vec(entry).expect("plain values");
    STANDARD_NO_PAD.encode(digest(&SHA256, &bytes))
}

impl AuditHashChain {
    /// Appends `entry` to the chain, filling in its number and the previous hash. Returns the line without a line
    /// break.
    pub fn append(&mut self, mut entry: AuditEntry) -> String {
        entry.number = self.number + 1;
        entry.previous.clone_from(&self.hash);
        let hash = hash_of(&entry);
        *self = Self { number: entry.number, hash: hash.clone() };
        serde_json::to_string(&HashedAuditEntry { entry, hash }).expect("plain values")
    }
}

/// Verifies a line's hash and that the line continues `chain`, and then advances `chain` to this line. If `chain` is
/// `None`, earlier lines are unknown and a new chain starts here.
///
/// # Errors
/// Returns an [`AuditChainError`] if the line is unreadable, was changed, or does not continue the chain.
pub fn verify_line(
    chain: &mut Option<AuditHashChain>,
    line: &str,
) -> Result<AuditEntry, AuditChainError> {
    let HashedAuditEntry { entry, hash } =
        serde_json::from_str(line).map_err(|_| AuditChainError::Unreadable)?;
    if hash_of(&entry) != hash {
        return Err(AuditChainError::Changed);
    }
    let follows = chain
        .as_ref()
        .is_none_or(|chain| chain.number + 1 == entry.number && chain.hash == entry.previous);
    if !follows {
        let is_first = chain.as_ref().is_some_and(|chain| chain.number == 0);
        let headless = AuditChainError::Headless { number: entry.number };
        return Err(if is_first { headless } else { AuditChainError::Broken });
    }
    *chain = Some(AuditHashChain { number: entry.number, hash });
    Ok(entry)
}
