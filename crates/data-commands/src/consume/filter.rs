//! Filters records by key and value. This module does no I/O.

use clap::Args;
use duramen_client::{FetchFilter, KEYS_MAX};
use duramen_model::Record;
use regex::bytes::Regex;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

/// Selects the records to print. By default, all records are printed.
#[derive(Debug, Clone, Default, Args)]
pub struct ConsumeFilterArgs {
    /// Print only records with exactly this key. Repeat it for several keys.
    #[arg(long = "where-key", value_name = "KEY", allow_negative_numbers = true)]
    keys: Vec<OsString>,
    /// Print only records whose value matches this regular expression; '(?i)error' ignores case. Repeat the flag to
    /// match any of several patterns. Skipped records do not count towards --count. With --group, their offsets are
    /// still committed.
    #[arg(long = "grep", value_name = "PATTERN", value_parser = Regex::new)]
    patterns: Vec<Regex>,
}

impl ConsumeFilterArgs {
    /// Returns the server-side filter, with which nodes can omit records before sending them. Set `decodes` if this
    /// command compares keys only after decoding them with a schema.
    pub fn selection(&self, decodes: bool) -> FetchFilter {
        let keys = if self.keys.len() <= KEYS_MAX {
            self.keys.iter().map(|key| key.as_bytes().to_vec().into()).collect()
        } else {
            Vec::new()
        };
        FetchFilter { keys, has_encoded_keys: decodes, ..FetchFilter::default() }
    }

    /// Returns whether the record passes both the key filter and the value filter. An unset filter accepts every
    /// record. A null key or value never matches, even if the wanted key or pattern is empty.
    pub fn accepts(&self, record: &Record) -> bool {
        let is_wanted = |key: &[u8]| self.keys.iter().any(|wanted| wanted.as_bytes() == key);
        let matches = |value: &[u8]| self.patterns.iter().any(|pattern| pattern.is_match(value));
        (self.keys.is_empty() || record.key.as_deref().is_some_and(is_wanted))
            && (self.patterns.is_empty() || record.value.as_deref().is_some_and(matches))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_model::Timestamp;

    fn accepts(keys: &[&str], patterns: &[&str], key: Option<&str>, value: Option<&[u8]>) -> bool {
        let filter = ConsumeFilterArgs {
            keys: keys.iter().map(OsString::from).collect(),
            patterns: patterns.iter().map(|pattern| Regex::new(pattern).unwrap()).collect(),
        };
        filter.accepts(&Record {
            key: key.map(|key| key.as_bytes().to_vec().into()),
            value: value.map(|value| value.to_vec().into()),
            headers: Vec::new(),
            timestamp: Timestamp(0),
        })
    }

    #[test]
    fn a_record_needs_one_of_the_keys_and_one_of_the_patterns() {
        let keys = ["ada", "bob"];
        let patterns = ["^paid", "(?i)sent"];
        assert!(accepts(&keys, &patterns, Some("bob"), Some(b"\xff SENT")));
        assert!(!accepts(&keys, &patterns, Some("adam"), Some(b"paid")));
        assert!(!accepts(&keys, &patterns, Some("ada"), Some(b"unpaid")));
        assert!(accepts(&[], &[r"(?-u)\xff"], None, Some(b"\xff")));
    }

    #[test]
    fn null_is_not_empty() {
        assert!(accepts(&[], &[], None, None));
        assert!(accepts(&[""], &[""], Some(""), Some(b"")));
        assert!(!accepts(&[""], &[], None, Some(b"")));
        assert!(!accepts(&[], &[""], Some(""), None));
    }
}
