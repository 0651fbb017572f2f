//! Glob patterns that select actors by their path, such as `partitions/*/log` on the command line.

use std::fmt;

/// A glob pattern that selects actors by path. A pattern *covers* a path if it matches consecutive segments anywhere in
/// that path. For example, `partitions/*` covers `node/partitions/log/0/raft`.
///
/// Within a segment, `*` matches any characters. As a whole segment, `*` matches one or more segments, so that it can
/// stand for a partition name such as `log/0`. `**` matches zero or more segments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pattern {
    text: Box<str>,
    segments: Box<[ActorPathPatternSegment]>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum ActorPathPatternSegment {
    /// The wildcard `**`, which matches any number of path segments, even none.
    ZeroOrMore,
    /// The wildcard `*`, which matches one or more path segments.
    OneOrMore,
    One(Box<str>),
}

/// The maximum number of segments in a pattern. The matcher's `u64` state needs a bit for each segment, and one for the
/// end.
const SEGMENTS_MAX: usize = 63;

impl Pattern {
    /// Parses a pattern. Returns `None` if it is empty or has more than 63 segments.
    pub fn new(text: &str) -> Option<Self> {
        let text = text.trim_matches('/');
        let step = |step: &str| match step {
            "**" => ActorPathPatternSegment::ZeroOrMore,
            "*" => ActorPathPatternSegment::OneOrMore,
            name => ActorPathPatternSegment::One(name.into()),
        };
        let steps: Box<[ActorPathPatternSegment]> = text.split('/').map(step).collect();
        let is_sound = !text.is_empty() && steps.len() <= SEGMENTS_MAX;
        is_sound.then(|| Self { text: text.into(), segments: steps })
    }

    /// Returns whether the pattern matches this actor path. Does not allocate.
    pub fn covers(&self, path: &str) -> bool {
        self.covers_steps(path.split('/'))
    }

    /// Returns whether the pattern covers this message of the actor at `path`. The message's name counts as the last
    /// segment of the path. If the name is empty, only the path is matched.
    pub fn covers_message(&self, path: &str, message: &str) -> bool {
        let message = (!message.is_empty()).then_some(message);
        self.covers_steps(path.split('/').chain(message))
    }

    /// Returns whether the pattern's first segment is `name`.
    pub fn begins_with(&self, name: &str) -> bool {
        matches!(self.segments.first(), Some(ActorPathPatternSegment::One(step)) if **step == *name)
    }

    /// Returns whether the pattern covers the given path segments. To avoid backtracking, all partial matches are
    /// tracked at once, as in an NFA. Bit n of the state is set if the pattern's first n segments have matched.
    fn covers_steps<'a>(&self, path: impl Iterator<Item = &'a str>) -> bool {
        let end = 1_u64 << self.segments.len();
        // A match can begin at every segment of the path.
        let begin = self.past_any(1);
        let mut reached = begin;
        for name in path {
            if reached & end != 0 {
                return true;
            }
            let mut next = begin;
            for (at, step) in self.segments.iter().enumerate() {
                let here = 1_u64 << at;
                if reached & here == 0 {
                    continue;
                }
                next |= match step {
                    ActorPathPatternSegment::ZeroOrMore => here,
                    ActorPathPatternSegment::OneOrMore => here | here << 1,
                    ActorPathPatternSegment::One(pattern)
                        if step_matches(pattern.as_bytes(), name.as_bytes()) =>
                    {
                        here << 1
                    }
                    ActorPathPatternSegment::One(_) => 0,
                };
            }
            reached = self.past_any(next);
        }
        reached & end != 0
    }

    /// Adds the states that are reachable without consuming a segment of the path, because `**` may match nothing.
    fn past_any(&self, mut reached: u64) -> u64 {
        for (at, step) in self.segments.iter().enumerate() {
            if *step == ActorPathPatternSegment::ZeroOrMore {
                reached |= (reached & (1 << at)) << 1;
            }
        }
        reached
    }
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Returns whether one path segment matches a pattern segment, in which `*` matches any characters. On a mismatch, only
/// the last `*` is retried.
fn step_matches(pattern: &[u8], name: &[u8]) -> bool {
    let mut p = 0;
    let mut n = 0;
    let mut star: Option<(usize, usize)> = None;
    while n < name.len() {
        match pattern.get(p) {
            Some(b'*') => {
                star = Some((p, n));
                p += 1;
            }
            Some(byte) if *byte == name[n] => {
                p += 1;
                n += 1;
            }
            _ => {
                let Some((star_at, taken)) = star else { return false };
                star = Some((star_at, taken + 1));
                p = star_at + 1;
                n = taken + 1;
            }
        }
    }
    pattern[p..].iter().all(|byte| *byte == b'*')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_covers_a_path_its_tail_and_what_lies_below() {
        let raft = "node/partitions/log/0/raft";
        for pattern in
            ["node", "raft", "partitions/*", "**/raft", "log/0/*", "r*t", "/log/0/", "**", "*"]
        {
            assert!(Pattern::new(pattern).unwrap().covers(raft), "{pattern}");
        }
        for pattern in ["rafts", "log/1", "node/raft", "*/*/*/*/*/*", "raft/*", "0/*/raft"] {
            assert!(!Pattern::new(pattern).unwrap().covers(raft), "{pattern}");
        }
        assert_eq!((Pattern::new(""), Pattern::new("//")), (None, None));
        assert_eq!(Pattern::new(&"a/".repeat(64)), None, "too many steps");
    }

    #[test]
    fn a_star_alone_is_one_step_or_more_and_two_stars_any_or_none() {
        let log = "node/partitions/log/0/log";
        for (pattern, matches) in [
            ("partitions/*/log", true),
            ("node/*/log", true),
            ("node/*/partitions", false),
            ("node/**/partitions", true),
            ("**/node/**/log", true),
            ("partitions/**/log/**/log", true),
        ] {
            assert_eq!(Pattern::new(pattern).unwrap().covers(log), matches, "{pattern}");
        }
        // The pattern's `log` also matches the topic named `log`, so the pattern covers all actors of that topic.
        assert!(Pattern::new("partitions/**/log").unwrap().covers("node/partitions/log/0/raft"));
    }

    #[test]
    fn a_message_is_the_last_step_of_its_actors_path() {
        let covers = |pattern: &str, message| {
            Pattern::new(pattern).unwrap().covers_message("node/partitions/log/0/log", message)
        };
        for pattern in ["*/Append", "Append", "log/Append", "partitions/*/log", "node/**/App*"] {
            assert!(covers(pattern, "Append"), "{pattern}");
        }
        assert!(
            !covers("*/Append", "Attach")
                && !covers("*/Append", "")
                && !covers("raft/Append", "Append")
        );
    }

    #[test]
    fn a_malicious_pattern_takes_no_longer_than_another() {
        let pattern = Pattern::new(&"**/*/".repeat(31)).unwrap();
        assert!(!pattern.covers(&"a/".repeat(20)[..30]));
        assert!(pattern.covers(&["a"; 4000].join("/")));
    }

    #[test]
    fn stars_match_any_characters_of_one_step() {
        for (pattern, name, matches) in [
            ("*", "anything", true),
            ("a*c", "abbbc", true),
            ("a*c*e", "axcxcxe", true),
            ("a*c", "abbbd", false),
            ("", "", true),
            ("*a", "", false),
        ] {
            assert_eq!(step_matches(pattern.as_bytes(), name.as_bytes()), matches, "{pattern}");
        }
    }
}
