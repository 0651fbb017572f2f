//! Parses the file of DNS records that a node serves. The file may use zone file syntax or duramen's own short form.

mod parse;
#[cfg(test)]
mod tests;

use super::members::is_apex;
use hickory_proto::rr::{Name, Record, RecordType};
use std::collections::{HashMap, HashSet};

/// The default TTL, in seconds, of a record whose line specifies none.
pub const TTL: u32 = 300;

/// The parsed record file.
#[derive(Debug, Default)]
pub struct DnsRecordFile {
    /// The records of each name. A name that the file declares with `BLOCK` has an empty list.
    by_name: HashMap<Name, Vec<Record>>,
    /// The parent domains, at every level, of the names in the file.
    branches: HashSet<Name>,
    /// The zones for which the file is authoritative: names with a SOA record, and the parents of wildcards.
    zones: HashSet<Name>,
    warnings: Vec<DnsRecordFileError>,
}

/// A problem with a line of the record file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {cause}")]
pub struct DnsRecordFileError {
    /// The line number, starting at 1.
    pub line: usize,
    /// A description of the problem and of the expected input.
    pub cause: String,
}

impl DnsRecordFile {
    /// Parses the text of a record file.
    ///
    /// # Errors
    /// Returns an error if a line is invalid.
    pub fn parse(text: &str) -> Result<Self, DnsRecordFileError> {
        let mut records = Self::default();
        let mut servers = Vec::new();
        let mut reader = parse::RecordFileParser::default();
        for (line, entry) in parse::entries(text)? {
            let at_line = |cause| DnsRecordFileError { line, cause };
            let read = reader.read(&entry).map_err(at_line)?;
            records.warnings.extend(reader.warnings.drain(..).map(at_line));
            let Some((name, record)) = read else { continue };
            if record.as_ref().is_some_and(|record| record.record_type() == RecordType::NS) {
                servers.push((line, name.clone()));
            }
            records.add(name, record).map_err(at_line)?;
        }
        match servers.into_iter().find(|(_, name)| records.own_soa(name).is_none()) {
            None => Ok(records),
            Some((line, name)) => {
                let cause = format!(
                    "{name} has an NS record and no SOA record, and names cannot be delegated to \
                     other servers: add its SOA record, or remove the line"
                );
                Err(DnsRecordFileError { line, cause })
            }
        }
    }

    /// Returns the records of a name, or of the wildcard that matches it (RFC 4592). Returns `None` if the file has
    /// neither.
    pub fn lookup(&self, name: &Name) -> Option<&[Record]> {
        if let Some(records) = self.by_name.get(name) {
            return Some(records);
        }
        self.zone_above(name)?;
        if self.is_branch(name) {
            return Some(&[]);
        }
        let exists = |name: &Name| self.is_branch(name) || self.by_name.contains_key(name);
        let closest = ancestor_names(name).find(exists)?;
        self.by_name.get(&closest.prepend_label("*").ok()?).map(Vec::as_slice)
    }

    /// Returns warnings about lines that were accepted but are probably mistakes. They do not prevent a node from
    /// starting.
    pub fn warnings(&self) -> &[DnsRecordFileError] {
        &self.warnings
    }

    /// Returns whether the record file contains subdomains of `name`.
    pub fn is_branch(&self, name: &Name) -> bool {
        self.branches.contains(name)
    }

    /// Returns the closest ancestor of `name` for which the file is authoritative.
    pub fn zone_above(&self, name: &Name) -> Option<Name> {
        if self.zones.is_empty() {
            return None;
        }
        ancestor_names(name).find(|above| self.zones.contains(above))
    }

    /// Returns the file's SOA record for the zone that contains `name`.
    pub fn soa(&self, name: &Name) -> Option<&Record> {
        if self.zones.is_empty() {
            return None;
        }
        self.own_soa(name).or_else(|| ancestor_names(name).find_map(|above| self.own_soa(&above)))
    }

    fn own_soa(&self, name: &Name) -> Option<&Record> {
        self.by_name.get(name)?.iter().find(|record| record.record_type() == RecordType::SOA)
    }

    /// Adds a record, or blocks the name if `record` is `None`.
    fn add(&mut self, name: Name, record: Option<Record>) -> Result<(), String> {
        let is = |kind| move |record: &Record| record.record_type() == kind;
        if let Some(known) = self.by_name.get(&name) {
            if record.as_ref().is_some_and(|new| known.iter().any(|old| old.data == new.data)) {
                return Ok(());
            }
            if known.is_empty() != record.is_none()
                || known.iter().chain(&record).any(is(RecordType::CNAME))
            {
                return Err(format!(
                    "\"{name}\" has two lines, and BLOCK or CNAME must be its only one"
                ));
            }
        }
        if name.is_wildcard() {
            self.zones.insert(name.base_name());
        }
        if record.iter().any(is(RecordType::SOA)) {
            self.zones.insert(name.clone());
        }
        for above in ancestor_names(&name) {
            if !self.branches.insert(above) {
                break;
            }
        }
        self.by_name.entry(name).or_default().extend(record);
        Ok(())
    }
}

/// Returns the ancestors of a name, closest first. The iteration stops at the cluster's zone `duramen.`, so that a root
/// wildcard (`*.`) in the record file cannot shadow the cluster's names.
fn ancestor_names(name: &Name) -> impl Iterator<Item = Name> + use<> {
    let parent = |name: &Name| (!name.is_root() && !is_apex(name)).then(|| name.base_name());
    std::iter::successors(parent(name), parent)
}
