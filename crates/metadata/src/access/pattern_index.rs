//! Finds the ACLs whose patterns may match a name, without visiting the others.

use super::acl::{ALL_TOPICS, CLUSTER};
use super::policy::ANYONE;

/// Values by pattern. A pattern is a name, or a prefix followed by `*`.
#[derive(Debug)]
pub(super) struct PatternIndex<T> {
    /// The patterns and their values, sorted by [`stem`].
    entries: Vec<(String, T)>,
    /// The distinct lengths of the prefixes, in ascending order.
    prefix_lengths: Vec<usize>,
}

impl<T> PatternIndex<T> {
    pub fn new(mut entries: Vec<(String, T)>) -> Self {
        entries.sort_by(|(a, _), (b, _)| stem(a).cmp(stem(b)));
        let prefixes = entries.iter().filter(|(pattern, _)| pattern.ends_with(ANYONE));
        let mut prefix_lengths: Vec<usize> =
            prefixes.map(|(pattern, _)| stem(pattern).len()).collect();
        prefix_lengths.sort_unstable();
        prefix_lengths.dedup();
        Self { entries, prefix_lengths }
    }

    pub fn patterns(&self) -> impl Iterator<Item = &str> {
        self.entries.iter().map(|(pattern, _)| pattern.as_str())
    }

    /// Returns all entries that match `name`, and possibly a few others. The caller must test their patterns.
    pub fn candidates<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a (String, T)> {
        let shorter =
            self.prefix_lengths.iter().copied().take_while(move |length| *length < name.len());
        shorter
            .chain([name.len()])
            .flat_map(move |length| self.with_stem(&name.as_bytes()[..length]))
    }

    fn with_stem<'a>(&'a self, wanted: &'a [u8]) -> impl Iterator<Item = &'a (String, T)> {
        let first = self.entries.partition_point(|(pattern, _)| stem(pattern) < wanted);
        self.entries[first..].iter().take_while(move |(pattern, _)| stem(pattern) == wanted)
    }
}

/// Returns the bytes with which every name that matches `pattern` begins.
fn stem(pattern: &str) -> &[u8] {
    match pattern {
        ALL_TOPICS | CLUSTER => &[],
        _ => pattern.strip_suffix(ANYONE).unwrap_or(pattern).as_bytes(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lookup_visits_only_patterns_that_begin_like_the_name() {
        let others = (0..1_000).flat_map(|number| [format!("t{number}"), format!("t{number}-*")]);
        let patterns = ["*", ALL_TOPICS, "t*", "t7-a", "t7-a*", "t7-ab*", "é*"].map(String::from);
        let index =
            PatternIndex::new(others.chain(patterns).map(|pattern| (pattern, ())).collect());
        let found = |name: &str| -> Vec<String> {
            index.candidates(name).map(|(pattern, ())| pattern.clone()).collect()
        };
        assert_eq!(found("t7-a"), ["*", ALL_TOPICS, "t*", "t7", "t7-*", "t7-a", "t7-a*"]);
        assert_eq!(found("éé"), ["*", ALL_TOPICS, "é*"]);
        assert_eq!(found(""), ["*", ALL_TOPICS]);
    }
}
