//! The record file: names with their records. It has short lines of its own, and those of zone files.

mod parse;
#[cfg(test)]
mod tests;

use super::members::is_apex;
use hickory_proto::rr::{Name, Record, RecordType};
use std::collections::{HashMap, HashSet};

/// How long clients may keep a record whose line does not say (unit: seconds).
pub const TTL: u32 = 300;

/// The parsed record file.
#[derive(Debug, Default)]
pub struct Records {
    /// A blocked name has no records.
    by_name: HashMap<Name, Vec<Record>>,
    /// The names that have names of the file below them.
    branches: HashSet<Name>,
    /// The names below which the file has all names: those with a SOA record, and the parents of wildcards.
    zones: HashSet<Name>,
    warnings: Vec<RecordError>,
}

/// What is wrong with a line of the file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {cause}")]
pub struct RecordError {
    /// Its number, from 1.
    pub line: usize,
    /// What is wrong, and what is expected.
    pub cause: String,
}

impl Records {
    /// Reads the text of a record file.
    ///
    /// # Errors
    /// A line that cannot be used.
    pub fn parse(text: &str) -> Result<Self, RecordError> {
        let (mut records, mut servers) = (Self::default(), Vec::new());
        let mut reader = parse::Reader::default();
        for (line, entry) in parse::entries(text)? {
            let at_line = |cause| RecordError { line, cause };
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
                Err(RecordError { line, cause })
            }
        }
    }

    /// The records of a name, or of the wildcard that stands for it (RFC 4592); `None`: the file has neither.
    pub fn of(&self, name: &Name) -> Option<&[Record]> {
        if let Some(records) = self.by_name.get(name) {
            return Some(records);
        }
        self.zone_above(name)?;
        if self.is_branch(name) {
            return Some(&[]);
        }
        let exists = |name: &Name| self.is_branch(name) || self.by_name.contains_key(name);
        let closest = above(name).find(exists)?;
        self.by_name.get(&closest.prepend_label("*").ok()?).map(Vec::as_slice)
    }

    /// The lines that are used, but probably not as they were meant. They do not keep a node from starting.
    pub fn warnings(&self) -> &[RecordError] {
        &self.warnings
    }

    /// Whether the file has names below this one.
    pub fn is_branch(&self, name: &Name) -> bool {
        self.branches.contains(name)
    }

    /// The closest name above this one below which the file has all names.
    pub fn zone_above(&self, name: &Name) -> Option<Name> {
        if self.zones.is_empty() {
            return None;
        }
        above(name).find(|above| self.zones.contains(above))
    }

    /// The file's SOA record of the zone that a name is in.
    pub fn soa(&self, name: &Name) -> Option<&Record> {
        if self.zones.is_empty() {
            return None;
        }
        self.own_soa(name).or_else(|| above(name).find_map(|above| self.own_soa(&above)))
    }

    fn own_soa(&self, name: &Name) -> Option<&Record> {
        self.by_name.get(name)?.iter().find(|record| record.record_type() == RecordType::SOA)
    }

    /// Adds a record, or with `None` blocks the name.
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
        for above in above(&name) {
            if !self.branches.insert(above) {
                break;
            }
        }
        self.by_name.entry(name).or_default().extend(record);
        Ok(())
    }
}

/// The names above this one, the closest first. They end at the cluster's zone, so that `*.` does not hide that.
fn above(name: &Name) -> impl Iterator<Item = Name> + use<> {
    let parent = |name: &Name| (!name.is_root() && !is_apex(name)).then(|| name.base_name());
    std::iter::successors(parent(name), parent)
}
