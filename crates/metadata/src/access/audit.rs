//! The hash chain of the audit log. Each line holds its own hash and that of the line before,
//! so that changed, removed or inserted lines are detected. Lines are stored elsewhere.

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

/// The topic of all nodes' audit logs. Only nodes write it. With access control on, nobody can delete it.
pub const AUDIT_TOPIC: &str = "_audit";
/// The previous hash in the first line.
const BEGINNING: &str = "";

/// An event for the audit log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
#[allow(missing_docs, reason = "each is the field of the same name of the entry")]
pub struct AuditNote {
    pub kind: &'static str,
    pub subject: Option<String>,
    pub peer: String,
    pub call: String,
    pub what: String,
    pub outcome: String,
}

/// How many events were stored or lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct AuditCounts {
    /// Lines that are stored.
    pub written: u64,
    /// Events that did not fit the queue or could not be stored.
    pub lost: u64,
}

/// Records events. Never waits. Events for which it has no room are counted, and the log itself reports the count.
pub trait AuditSink: Send + Sync + std::fmt::Debug {
    /// Records an event.
    fn note(&self, note: AuditNote);

    /// The counts so far.
    fn counts(&self) -> AuditCounts;
}

/// A line of the audit log: a denied request or an administrative act.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AuditEntry {
    /// Counted from 1, without gaps.
    pub number: u64,
    /// Milliseconds since 1970 UTC.
    pub at_ms: i64,
    /// `denied`, `act`, `change`, `lost`, `start`.
    pub kind: String,
    /// The caller's name, as far as it was proved.
    pub subject: Option<String>,
    /// The caller's address.
    pub peer: String,
    /// The called method.
    pub call: String,
    /// What it was about: an action and its object, or the change.
    pub what: String,
    /// How it ended.
    pub outcome: String,
    /// How often the event happened. Repeats within a short time share one line.
    pub times: u64,
    /// The hash of the line before it.
    pub previous: String,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct HashedEntry {
    entry: AuditEntry,
    hash: String,
}

/// Why a line does not continue the chain.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AuditFault {
    /// The text is not a line of an audit log, or is incomplete.
    #[error("it is no whole line of an audit log")]
    Unreadable,
    /// The hash does not match the content.
    #[error("it was changed: its hash is not that of its content")]
    Changed,
    /// The log begins with this line, but it is not the first one.
    #[error("lines are missing before it: it is number {number}, and the log begins with it")]
    Headless {
        /// The line's number.
        number: u64,
    },
    /// The line does not follow the one before it.
    #[error("a line is missing before it, or was put in: it does not follow the line before")]
    Broken,
}

/// The end of a chain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chain {
    /// The number of the last line; 0: there is none.
    pub number: u64,
    /// Its hash.
    pub hash: String,
}

impl Default for Chain {
    fn default() -> Self {
        Self { number: 0, hash: BEGINNING.into() }
    }
}

fn hash_of(entry: &AuditEntry) -> String {
    let bytes = serde_json::to_vec(entry).expect("plain values");
    STANDARD_NO_PAD.encode(digest(&SHA256, &bytes))
}

impl Chain {
    /// Makes the next line, without a line break. Fills in the number and the previous hash.
    pub fn append(&mut self, mut entry: AuditEntry) -> String {
        entry.number = self.number + 1;
        entry.previous.clone_from(&self.hash);
        let hash = hash_of(&entry);
        *self = Self { number: entry.number, hash: hash.clone() };
        serde_json::to_string(&HashedEntry { entry, hash }).expect("plain values")
    }
}

/// Checks a line, and that it continues `chain`, which then ends with this
/// line. Without a chain, one begins here: earlier lines are not known.
///
/// # Errors
/// [`AuditFault`].
pub fn verify_line(chain: &mut Option<Chain>, line: &str) -> Result<AuditEntry, AuditFault> {
    let HashedEntry { entry, hash } =
        serde_json::from_str(line).map_err(|_| AuditFault::Unreadable)?;
    if hash_of(&entry) != hash {
        return Err(AuditFault::Changed);
    }
    let follows = chain
        .as_ref()
        .is_none_or(|chain| chain.number + 1 == entry.number && chain.hash == entry.previous);
    if !follows {
        let is_first = chain.as_ref().is_some_and(|chain| chain.number == 0);
        let headless = AuditFault::Headless { number: entry.number };
        return Err(if is_first { headless } else { AuditFault::Broken });
    }
    *chain = Some(Chain { number: entry.number, hash });
    Ok(entry)
}
