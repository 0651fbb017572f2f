//! Reads and verifies the topic `_audit`, to which every node copies the lines of its local audit log.
//!
//! Each line contains the hash of the line before it, so the lines of one node must form a hash chain without gaps.

use super::TRUNCATION_CAUSE;
use crate::support::names::NodeNamesById;
use crate::{ClusterAddress, Failure, FailureClass};
use duramen_client::{Chunk, Consistency, FetchOptions, Position, Target};
use duramen_metadata::access::{AuditEntry, verify_line};
use duramen_model::batch::{BatchLimits, batches, records, verify_crc};
use duramen_model::{AUDIT_TOPIC, Offset, Payload, TERM_STEP, escape};
use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::Duration;

/// The maximum time to retry while no node is reachable.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum number of nodes whose audit lines are verified. If the cluster has had more nodes over its lifetime, the
/// lines of the additional nodes are reported as inconsistencies.
const NODES_MAX: usize = 10_000;
/// The maximum number of inconsistencies that are reported in full.
const PROBLEMS_MAX: usize = 20;

/// The audit lines read from the topic, grouped by the node that wrote them.
#[derive(Debug, Default)]
pub(super) struct AuditHashChainsByNode {
    nodes: BTreeMap<String, AuditLogHashChain>,
    /// The hash chains of the clusters from which this one was restored. They are kept apart, because the nodes of
    /// those clusters had the same ids as the current nodes, but different audit logs.
    chains_before_restore: Vec<(String, AuditLogHashChain)>,
    /// The names of the current cluster's nodes.
    names: NodeNamesById,
    /// The number of restores before the line that was read last.
    restores: u64,
    /// The highest Raft term so far, in units of `TERM_STEP`. New hash chains may begin only where it rises, because a
    /// node that copies its lines cannot forge the term.
    term_steps: u64,
    problems: Vec<(AuditEntrySourceNode, String)>,
    omitted_problems: u64,
    /// The offsets of the records at which `problems` were found.
    problem_offsets: Vec<u64>,
    /// The offsets whose inconsistencies an operator has acknowledged.
    acknowledged_offsets: Vec<u64>,
    /// The inconsistencies at those offsets, which are listed but do not fail the verification.
    acknowledged_problems: Vec<(AuditEntrySourceNode, String)>,
}

/// The node that wrote a line of the audit log.
#[derive(Debug, Clone)]
pub(super) struct AuditEntrySourceNode {
    /// The node's id, such as `n2`. The node uses it as the key of its records in the audit topic.
    pub label: String,
    /// The value of [`AuditHashChainsByNode::restores`] when the line was read.
    restores: u64,
}

/// The hash chain formed by the audit lines that one node has copied to the topic.
#[derive(Debug, Default)]
struct AuditLogHashChain {
    first: u64,
    /// The hash fingerprints of consecutive audit lines, starting with line number `first`.
    fingerprints: Vec<u64>,
    last_hash: String,
}

impl AuditLogHashChain {
    fn last(&self) -> u64 {
        self.first + self.fingerprints.len() as u64 - 1
    }

    /// Forgets line `number` and all later lines.
    fn truncate_from(&mut self, number: u64) {
        let kept = usize::try_from(number.saturating_sub(self.first)).unwrap_or(usize::MAX);
        self.fingerprints.truncate(kept);
        self.first = self.first.min(number);
    }

    fn fingerprint_at(&self, number: u64) -> Option<u64> {
        let at = usize::try_from(number.checked_sub(self.first)?).ok()?;
        self.fingerprints.get(at).copied()
    }
}

/// Returns a short fingerprint of a hash, which is enough to distinguish two lines.
pub(super) fn hash_fingerprint(hash: &str) -> u64 {
    hash.bytes().take(10).fold(0, |fingerprint, byte| fingerprint << 6 ^ u64::from(byte))
}

impl AuditHashChainsByNode {
    /// Creates a verifier that tolerates an inconsistency at each of these offsets of the topic.
    pub fn acknowledging(offsets: Vec<u64>) -> Self {
        Self { acknowledged_offsets: offsets, ..Self::default() }
    }

    /// Reads the whole audit topic. Calls `each` once for every distinct audit line, with the node that wrote the line.
    ///
    /// # Errors
    /// Fails if the topic cannot be read. Inconsistent lines do not cause an error here, but are listed by
    /// [`AuditHashChainsByNode::report`].
    pub async fn read(
        &mut self,
        address: &ClusterAddress,
        mut each: impl FnMut(AuditEntrySourceNode, AuditEntry),
    ) -> Result<(), Failure> {
        let cluster = address.connect(None).await?;
        self.names = NodeNamesById::of(&cluster);
        let options = FetchOptions {
            position: Position::Start,
            chunk_bytes_max: 0,
            records_max: None,
            follow: false,
            consistency: Consistency::Linearizable,
        };
        let target = Target { topic: AUDIT_TOPIC.into(), partition: 0 };
        let mut chunks = cluster.fetch(&target, options, RETRY_TIMEOUT).await?;
        while let Some(chunk) = chunks.next().await? {
            self.process_chunk(&chunk, &mut each)?;
        }
        Ok(())
    }

    fn process_chunk(
        &mut self,
        chunk: &Chunk,
        each: &mut impl FnMut(AuditEntrySourceNode, AuditEntry),
    ) -> Result<(), Failure> {
        let damaged =
            |what: String| Failure::new(FailureClass::Io, format!("{AUDIT_TOPIC}/0: {what}"));
        for batch in batches(&chunk.batches) {
            let (header, batch) = batch.map_err(|error| damaged(error.to_string()))?;
            verify_crc(&batch).map_err(|error| damaged(error.to_string()))?;
            for record in records(batch, BatchLimits::STORED) {
                let (offset, record) = record.map_err(|error| damaged(error.to_string()))?;
                let text = |bytes: Option<Payload>| {
                    let bytes = bytes.map(|bytes| bytes.0).unwrap_or_default();
                    String::from_utf8_lossy(&bytes).into_owned()
                };
                let node = text(record.key);
                let line = text(record.value);
                self.enter_term(header.leader_epoch, &node, &line);
                if let Some(entry) = self.check_line(offset, &node, &line) {
                    each(AuditEntrySourceNode { label: node, restores: self.restores }, entry);
                }
            }
        }
        Ok(())
    }

    /// Starts new hash chains if a line's Raft term shows that the cluster was restored. The nodes of a restored cluster
    /// reuse the node ids, but have new audit logs. A recovery in place raises the term too, but the logs continue.
    fn enter_term(&mut self, term: u32, node: &str, line: &str) {
        let term_steps = u64::from(term) / TERM_STEP;
        if term_steps <= self.term_steps {
            return;
        }
        self.term_steps = term_steps;
        if !self.continues_chain(node, line) {
            self.restores += 1;
            self.chains_before_restore.extend(std::mem::take(&mut self.nodes));
        }
    }

    /// Returns whether a line comes after its node's known lines, or repeats one of them.
    fn continues_chain(&self, node: &str, line: &str) -> bool {
        let mut chain = None;
        let (Some(known), Ok(entry)) = (self.nodes.get(node), verify_line(&mut chain, line)) else {
            return false;
        };
        let hash = chain.map(|chain| chain.hash).unwrap_or_default();
        entry.number > known.last()
            || known.fingerprint_at(entry.number) == Some(hash_fingerprint(&hash))
    }

    /// Verifies one audit line against its node's hash chain, and returns the parsed entry. Returns `None` if the line
    /// is damaged, or duplicates a line that was already read.
    fn check_line(&mut self, offset: Offset, node: &str, line: &str) -> Option<AuditEntry> {
        let mut chain = None;
        let entry = match verify_line(&mut chain, line) {
            Ok(entry) => entry,
            Err(problem) => {
                self.record_problem(offset, node, format!("offset {offset}: {problem}"));
                return None;
            }
        };
        let hash = chain.map(|chain| chain.hash).unwrap_or_default();
        if self.nodes.len() >= NODES_MAX && !self.nodes.contains_key(node) {
            self.record_problem(
                offset,
                node,
                format!("offset {offset}: the topic has lines of more than {NODES_MAX} nodes"),
            );
            return None;
        }
        let known = self.nodes.entry(node.to_owned()).or_default();
        let number = entry.number;
        if known.fingerprints.is_empty() {
            known.first = number;
        } else if known.fingerprint_at(number) == Some(hash_fingerprint(&hash)) {
            return None;
        } else if number <= known.last() {
            // Restart the hash chain at this line, so that the following lines are verified against it.
            let last = known.last();
            known.truncate_from(number);
            self.record_problem(
                offset,
                node,
                format!(
                    "offset {offset}: line {number} comes after line {last} and \
                 differs from its first copy: the node's file was truncated, restored from an \
                 older copy or rewritten"
                ),
            );
        } else if number != known.last() + 1 {
            let from = known.last() + 1;
            let to = number - 1;
            *known = AuditLogHashChain { first: number, ..AuditLogHashChain::default() };
            self.record_problem(offset, node, format!("lines {from} to {to} were not copied"));
        } else if entry.previous != known.last_hash {
            self.record_problem(
                offset,
                node,
                format!(
                    "offset {offset}: line {number} does not contain the hash of the \
                 line before it"
                ),
            );
        }
        let known = self.nodes.entry(node.to_owned()).or_default();
        known.fingerprints.push(hash_fingerprint(&hash));
        known.last_hash = hash;
        Some(entry)
    }

    fn record_problem(&mut self, offset: Offset, node: &str, what: String) {
        let problem = (AuditEntrySourceNode { label: node.into(), restores: self.restores }, what);
        if self.acknowledged_offsets.contains(&offset.0) {
            self.acknowledged_problems.push(problem);
        } else if self.problems.len() < PROBLEMS_MAX {
            self.problems.push(problem);
            self.problem_offsets.push(offset.0);
        } else {
            self.omitted_problems += 1;
        }
    }

    /// Returns the name of the node that wrote an audit line. Returns `None` if the line was written before a restore,
    /// because that node's id now belongs to another node.
    pub fn name(&self, writer: &AuditEntrySourceNode) -> Option<&str> {
        if writer.restores != self.restores {
            return None;
        }
        let number = NodeNamesById::parse_node_id(&writer.label)?;
        self.names.get(number)
    }

    /// Returns a human-readable name for the node that wrote an audit line.
    pub fn display_name(&self, writer: &AuditEntrySourceNode) -> String {
        self.display_label(&writer.label, writer.restores == self.restores)
    }

    fn display_label(&self, label: &str, is_current: bool) -> String {
        let shown = match NodeNamesById::parse_node_id(label) {
            Some(number) if is_current => self.names.full(number),
            Some(number) => format!("node {number} before a restore"),
            None => label.into(),
        };
        escape::one_line(&shown).into_owned()
    }

    /// Returns the hash chains of all nodes, starting with those from before a restore. Each item has the node's
    /// display name, a flag that is true if the node belongs to the current cluster, and the chain.
    fn chains(&self) -> impl Iterator<Item = (String, bool, &AuditLogHashChain)> {
        let earlier = self.chains_before_restore.iter().map(|(node, lines)| (node, false, lines));
        let current = self.nodes.iter().map(|(node, lines)| (node, true, lines));
        let all = earlier.chain(current);
        all.map(|(node, is_current, lines)| {
            (self.display_label(node, is_current), is_current, lines)
        })
    }

    /// Returns a summary of the audit lines that were read for each node.
    ///
    /// # Errors
    /// Fails if a line is missing, damaged or out of order.
    pub fn report(&self) -> Result<String, Failure> {
        if !self.problems.is_empty() {
            let more = match self.omitted_problems {
                0 => String::new(),
                more => format!("; and {more} more"),
            };
            let each =
                self.problems.iter().map(|(by, what)| format!("{}: {what}", self.display_name(by)));
            let faults = format!("{}{more}", each.collect::<Vec<_>>().join("; "));
            let offsets: Vec<_> = self.problem_offsets.iter().map(u64::to_string).collect();
            let advice = format!(
                "compare with the nodes' own files: duramen audit verify --data-dir DIR; once you \
                 know the cause, add --acknowledge {}",
                offsets.join(",")
            );
            return Err(Failure::new(
                FailureClass::Io,
                "the copies in the topic _audit are not consistent",
            )
            .cause(faults)
            .advice(advice));
        }
        let mut text = String::new();
        for (node, _, lines) in self.chains() {
            let count = lines.fingerprints.len();
            let first = lines.first;
            let last = lines.last();
            // Writing to a `String` cannot fail.
            let _ = writeln!(
                text,
                "{node}: {count} lines, numbers {first} to {last}: the hash chain is intact"
            );
        }
        for (by, what) in &self.acknowledged_problems {
            let _ = writeln!(text, "acknowledged: {}: {what}", self.display_name(by));
        }
        if text.is_empty() {
            text.push_str("nothing was copied yet\n");
        }
        Ok(text)
    }

    /// Compares a node's local audit log with the copies in the audit topic. `own` has the number and hash fingerprint
    /// of each local line. Returns the name of the node whose copies match, and the number of matching lines.
    ///
    /// # Errors
    /// Fails if a local line differs from its copy, if the topic has none of the local lines, or if the copies continue
    /// past the last local line.
    pub fn compare(&self, own: &[(u64, u64)]) -> Result<(String, u64), Failure> {
        let of = |lines: &AuditLogHashChain| {
            own.iter()
                .filter(|(number, fingerprint)| lines.fingerprint_at(*number) == Some(*fingerprint))
                .count() as u64
        };
        let nodes = self.chains().filter_map(|(node, is_current, lines)| {
            Some((of(lines), node, lines)).filter(|(same, ..)| is_current || *same > 0)
        });
        let Some((same, node, lines)) = nodes.max_by_key(|(same, ..)| *same) else {
            return Err(Failure::new(FailureClass::Io, "nothing was copied yet"));
        };
        let changed = own.iter().find(|(number, fingerprint)| {
            lines.fingerprint_at(*number).is_some_and(|copied| copied != *fingerprint)
        });
        let end = own.last().map_or(0, |(number, _)| *number);
        match changed {
            Some((number, _)) => Err(Failure::new(
                FailureClass::Io,
                format!("line {number} differs from the copy of {node}"),
            )
            .cause("the file was rewritten, or belongs to another node")),
            None if same == 0 => {
                Err(Failure::new(FailureClass::Io, "no node copied any line of this directory"))
            }
            None if end < lines.last() => {
                let last = lines.last();
                let error =
                    format!("the log ends with line {end}, but {node} copied lines up to {last}");
                Err(Failure::new(FailureClass::Io, error).cause(TRUNCATION_CAUSE))
            }
            None => Ok((node, same)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_metadata::access::AuditHashChain;

    fn entry(what: &str) -> AuditEntry {
        AuditEntry {
            number: 0,
            at_ms: 1,
            kind: "denied".into(),
            subject: None,
            peer: "127.0.0.1".into(),
            call: "/x/Y".into(),
            what: what.into(),
            outcome: "denied".into(),
            times: 1,
            previous: String::new(),
        }
    }

    /// Appends lines to a chain.
    fn lines(chain: &mut AuditHashChain, count: u64, what: &str) -> Vec<String> {
        (0..count).map(|_| chain.append(entry(what))).collect()
    }

    /// Feeds `lines` to `copies` as if node n1 had copied them. Returns the numbers of the lines that were accepted as
    /// new.
    fn take(copies: &mut AuditHashChainsByNode, lines: &[String]) -> Vec<u64> {
        let new = lines.iter().filter_map(|line| copies.check_line(Offset(0), "n1", line));
        new.map(|entry| entry.number).collect()
    }

    /// Converts the lines of a node's local audit log to the form that `compare` takes.
    fn own(lines: &[String]) -> Vec<(u64, u64)> {
        let mut chain = Some(AuditHashChain::default());
        let mut own = Vec::new();
        for line in lines {
            verify_line(&mut chain, line).unwrap();
            let AuditHashChain { number, hash } = chain.as_ref().unwrap();
            own.push((*number, hash_fingerprint(hash)));
        }
        own
    }

    #[test]
    fn a_log_that_ends_before_its_copies_shows_and_one_that_is_ahead_of_them_is_right() {
        let mut chain = AuditHashChain::default();
        let copied = lines(&mut chain, 41, "a");
        let next = lines(&mut chain, 2, "a");
        let mut copies = AuditHashChainsByNode::default();
        assert_eq!(take(&mut copies, &copied).len(), 41);
        assert_eq!(copies.compare(&own(&copied)).unwrap(), ("node 1".into(), 41));
        assert_eq!(copies.compare(&own(&[copied.clone(), next].concat())).unwrap().1, 41);
        let refused = copies.compare(&own(&copied[..30])).unwrap_err();
        assert_eq!(refused.error, "the log ends with line 30, but node 1 copied lines up to 41");
        assert!(copies.compare(&[]).unwrap_err().error.contains("no node copied any line"));
    }

    #[test]
    fn a_log_that_went_on_from_before_what_was_copied_is_one_fault_and_its_lines_are_shown() {
        let mut before = AuditHashChain::default();
        let kept = lines(&mut before, 20, "a");
        let gone = lines(&mut before.clone(), 21, "a");
        let anew = lines(&mut before, 30, "b");
        let mut copies = AuditHashChainsByNode::default();
        take(&mut copies, &[&kept[..], &gone[..]].concat());
        assert_eq!(take(&mut copies, &anew), (21..=50).collect::<Vec<_>>());
        assert!(take(&mut copies, &anew[25..]).is_empty(), "copied twice after a crash");
        assert_eq!(copies.compare(&own(&[kept, anew].concat())).unwrap().1, 50);
        let cause = copies.report().unwrap_err().cause.unwrap();
        assert!(
            cause.starts_with(
                "node 1: offset 0: line 21 comes after line 41 and differs from its first copy"
            ) && !cause.contains("; "),
            "{cause}"
        );
    }

    #[test]
    fn a_recovery_in_place_continues_the_chains_and_a_restore_starts_new_ones() {
        let old = lines(&mut AuditHashChain::default(), 6, "a");
        let report = |after: &[String]| {
            let mut copies = AuditHashChainsByNode::default();
            take(&mut copies, &old[..3]);
            copies.enter_term(TERM_STEP as u32, "n1", &after[0]);
            take(&mut copies, after);
            copies.report().map_err(|failure| failure.cause.unwrap())
        };
        assert!(report(&old[2..]).unwrap().starts_with("node 1: 6 lines"));
        assert_eq!(report(&old[5..]).unwrap_err(), "node 1: lines 4 to 5 were not copied");
        let restored = lines(&mut AuditHashChain::default(), 2, "b");
        assert!(report(&restored).unwrap().starts_with("node 1 before a restore: 3 lines"));
    }

    #[test]
    fn an_acknowledged_fork_passes_and_a_later_one_fails() {
        let mut chain = AuditHashChain::default();
        let kept = lines(&mut chain, 2, "a");
        let branch = |what| lines(&mut chain.clone(), 2, what);
        let topic = [kept, branch("lost"), branch("new"), branch("forged")].concat();
        let report = |records: &[String], acknowledged| {
            let mut copies = AuditHashChainsByNode::acknowledging(acknowledged);
            for (offset, line) in (0..).zip(records) {
                copies.check_line(Offset(offset), "n1", line);
            }
            copies.report().map_err(|failure| failure.advice.unwrap())
        };
        assert!(report(&topic[..6], Vec::new()).unwrap_err().ends_with("--acknowledge 4"));
        assert!(report(&topic[..6], vec![4]).unwrap().contains("acknowledged: node 1: offset 4"));
        assert!(report(&topic, vec![4]).unwrap_err().ends_with("--acknowledge 6"));
    }

    #[test]
    fn a_log_that_began_anew_where_its_first_copies_are_gone_is_one_fault() {
        let mut copies = AuditHashChainsByNode::default();
        take(&mut copies, &lines(&mut AuditHashChain::default(), 9, "a")[4..]);
        let anew = lines(&mut AuditHashChain::default(), 3, "b");
        assert_eq!(take(&mut copies, &anew), [1, 2, 3]);
        assert_eq!(copies.compare(&own(&anew)).unwrap().1, 3);
        let cause = copies.report().unwrap_err().cause.unwrap();
        assert!(cause.contains("line 1 comes after line 9") && !cause.contains("; "), "{cause}");
    }
}
