//! Parses and evaluates log level specifications: a default level, and overrides for actors and messages by pattern.

use duramen_model::Disposition;
use duramen_observe::Pattern;
use slog::FilterLevel;
use std::fmt;
use std::str::FromStr;

/// A specification of log levels, such as `info,partitions/*/log:trace,http:off`.
///
/// Patterns are those of [`Pattern`]: they match a whole path or the end of one, and everything below it. The message
/// that is being handled counts as the last segment of the path: `*/Append:debug` applies to all lines written while an
/// `Append` is handled. A pattern that contains `*` or `/` and has no level means `trace`. The last matching pattern
/// wins.
///
/// Third-party libraries log under paths below `library`. Only a pattern that begins with `library` can make them more
/// verbose than `warning`, so that raising the node's log level does not flood the log with their output.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LevelSpec {
    default: FilterLevel,
    directives: Vec<LevelDirective>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct LevelDirective {
    pattern: Pattern,
    level: FilterLevel,
}

impl LevelDirective {
    fn library_level(&self) -> FilterLevel {
        if self.pattern.begins_with(LIBRARY) { self.level } else { self.level.min(LIBRARY_LEVEL) }
    }
}

/// The first segment of the actor paths under which libraries log.
pub const LIBRARY: &str = "library";
/// The most verbose log level for a library that no `library` pattern matches.
const LIBRARY_LEVEL: FilterLevel = FilterLevel::Warning;

fn is_library(path: &str) -> bool {
    path.strip_prefix(LIBRARY).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// An error in a level specification.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LevelSpecError {
    /// One of the comma-separated directives is empty, as in `info,,x`.
    #[error("\"{spec}\" has an empty part; write for example info,partitions/*/log:trace")]
    EmptyPart {
        /// The whole specification.
        spec: String,
    },
    /// The text after the colon is not a level.
    #[error(
        "\"{level}\" is not a level; levels are trace, debug, info, warning, error, critical, off"
    )]
    UnknownLevel {
        /// The given text.
        level: String,
    },
}

impl LevelSpecError {
    /// Returns who must act on this error. That is always the caller, who supplied the log levels.
    pub fn disposition(&self) -> Disposition {
        match self {
            Self::EmptyPart { .. } | Self::UnknownLevel { .. } => Disposition::TellCaller,
        }
    }
}

impl Default for LevelSpec {
    fn default() -> Self {
        Self { default: FilterLevel::Info, directives: Vec::new() }
    }
}

impl LevelSpec {
    /// Returns the most verbose level that is enabled for any actor. More verbose lines are never written.
    pub fn most_detailed(&self) -> FilterLevel {
        self.directives.iter().map(|rule| rule.level).fold(self.default, Ord::max)
    }

    /// Returns whether the specification has overrides, so that the log level depends on which actor is logging.
    pub fn has_patterns(&self) -> bool {
        !self.directives.is_empty()
    }

    /// Returns the log level for the actor or message at `path`. Pass `""` for lines written outside any actor.
    pub fn level_of(&self, path: &str) -> FilterLevel {
        self.level_of_message(path, "")
    }

    /// Returns the log level for the actor at `path` while it handles `message`. Pass `""` if it is handling none.
    pub fn level_of_message(&self, path: &str, message: &str) -> FilterLevel {
        let covers = |rule: &&LevelDirective| rule.pattern.covers_message(path, message);
        let matching = self.directives.iter().rev().find(covers);
        if !is_library(path) {
            return matching.map_or(self.default, |rule| rule.level);
        }
        match matching {
            Some(rule) => rule.library_level(),
            None => self.default.min(LIBRARY_LEVEL),
        }
    }

    /// Returns the most verbose log level that is enabled for any library.
    pub fn most_detailed_library(&self) -> FilterLevel {
        let least = self.default.min(LIBRARY_LEVEL);
        self.directives.iter().map(LevelDirective::library_level).fold(least, Ord::max)
    }
}

impl fmt::Display for LevelSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(level_name(self.default))?;
        self.directives
            .iter()
            .try_for_each(|rule| write!(f, ",{}:{}", rule.pattern, level_name(rule.level)))
    }
}

impl FromStr for LevelSpec {
    type Err = LevelSpecError;

    fn from_str(spec: &str) -> Result<Self, LevelSpecError> {
        let mut read = Self::default();
        for part in spec.split(',').map(str::trim) {
            if part.is_empty() {
                return Err(LevelSpecError::EmptyPart { spec: spec.into() });
            }
            if let Some(level) = parse_level(part) {
                read.default = level;
                continue;
            }
            let (pattern, level) = match part.rsplit_once(':') {
                Some((pattern, level)) => {
                    let unknown = || LevelSpecError::UnknownLevel { level: level.into() };
                    (pattern, parse_level(level).ok_or_else(unknown)?)
                }
                // A single word is more likely a misspelt level than an actor's name.
                None if !part.contains(['/', '*']) => {
                    return Err(LevelSpecError::UnknownLevel { level: part.into() });
                }
                None => (part, FilterLevel::Trace),
            };
            let Some(pattern) = Pattern::new(pattern) else {
                return Err(LevelSpecError::EmptyPart { spec: spec.into() });
            };
            read.directives.push(LevelDirective { pattern, level });
        }
        Ok(read)
    }
}

fn parse_level(text: &str) -> Option<FilterLevel> {
    Some(match text.to_ascii_lowercase().as_str() {
        "off" => FilterLevel::Off,
        "critical" => FilterLevel::Critical,
        "error" => FilterLevel::Error,
        "warning" | "warn" => FilterLevel::Warning,
        "info" => FilterLevel::Info,
        "debug" => FilterLevel::Debug,
        "trace" => FilterLevel::Trace,
        _ => return None,
    })
}

fn level_name(level: FilterLevel) -> &'static str {
    match level {
        FilterLevel::Off => "off",
        FilterLevel::Critical => "critical",
        FilterLevel::Error => "error",
        FilterLevel::Warning => "warning",
        FilterLevel::Info => "info",
        FilterLevel::Debug => "debug",
        FilterLevel::Trace => "trace",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn level(spec: &str, path: &str) -> &'static str {
        level_name(spec.parse::<LevelSpec>().unwrap().level_of(path))
    }

    #[test]
    fn a_lone_level_holds_for_all_actors() {
        assert_eq!(level("debug", "node/http"), "debug");
        assert_eq!(level("warn", ""), "warning");
        assert!(!"debug".parse::<LevelSpec>().unwrap().has_patterns());
    }

    #[test]
    fn a_pattern_holds_for_a_path_its_tail_and_what_lies_below() {
        let spec = "info,partitions/*/log:trace";
        assert_eq!(level(spec, "partitions/0/log"), "trace");
        assert_eq!(level(spec, "node/partitions/0/log"), "trace");
        assert_eq!(level(spec, "node/partitions/0/log/flusher"), "trace");
        assert_eq!(level(spec, "node/partitions/0/raft"), "info");
        assert_eq!(level(spec, "node/partitions/orders/0/log"), "trace");
        assert_eq!(level("info,partitions/**/log:trace", "partitions/orders/0/log"), "trace");
        assert_eq!(level(spec, ""), "info");
    }

    #[test]
    fn the_last_pattern_that_matches_wins_and_may_be_quieter() {
        let spec = "debug,node/**:warning,raft*:off";
        assert_eq!(level(spec, "node/http"), "warning");
        assert_eq!(level(spec, "node/partitions/raft-2"), "off");
        assert_eq!(level(spec, "elsewhere"), "debug");
        assert_eq!(spec.parse::<LevelSpec>().unwrap().most_detailed(), FilterLevel::Debug);
    }

    #[test]
    fn a_message_is_the_last_step_of_the_path() {
        let spec = "info,partitions/*/log:trace,*/Append:debug";
        assert_eq!(level(spec, "node/partitions/log/0/log/Append"), "debug");
        assert_eq!(level(spec, "node/partitions/log/0/log/Attach"), "trace");
        assert_eq!(level(spec, "node/partitions/log/0/raft/Propose"), "info");
        let spec: LevelSpec = spec.parse().unwrap();
        assert_eq!(level_name(spec.level_of_message("node/x", "Append")), "debug");
        assert_eq!(level_name(spec.level_of_message("node/x", "")), "info");
    }

    #[test]
    fn libraries_say_no_more_than_warnings_unless_they_are_named() {
        for spec in ["trace", "info", "trace,**:trace", "warning,*/frames:debug"] {
            assert_eq!(level(spec, "library/h2/frames"), "warning", "{spec}");
            let spec: LevelSpec = spec.parse().unwrap();
            assert_eq!(spec.most_detailed_library(), FilterLevel::Warning);
        }
        assert_eq!(level("error", "library/h2"), "error");
        assert_eq!(level("info,library/h2:debug", "library/h2/proto"), "debug");
        assert_eq!(level("info,library/h2:debug", "library/hyper"), "warning");
        assert_eq!(level("info,library:trace,library/h2:off", "library/h2/proto"), "off");
        assert_eq!(level("debug", "libraryish"), "debug");
        let spec: LevelSpec = "info,library/h2:debug".parse().unwrap();
        assert_eq!(spec.most_detailed_library(), FilterLevel::Debug);
    }

    #[test]
    fn a_pattern_without_a_level_means_trace() {
        assert_eq!(level("partitions/*", "node/partitions/7/log"), "trace");
    }

    #[test]
    fn a_misspelt_level_is_an_error_not_an_actor() {
        let error = "inof".parse::<LevelSpec>().unwrap_err();
        assert_eq!(error, LevelSpecError::UnknownLevel { level: "inof".into() });
        assert!("info,a/b:loud".parse::<LevelSpec>().is_err());
        assert!("info,".parse::<LevelSpec>().is_err());
        assert!("".parse::<LevelSpec>().is_err());
        assert!("info,/:debug".parse::<LevelSpec>().is_err());
    }

    #[test]
    fn a_specification_is_shown_as_it_reads() {
        for spec in ["info", "off,a/*/c:trace", "debug,x*y:critical,**/z:warning"] {
            assert_eq!(spec.parse::<LevelSpec>().unwrap().to_string(), spec);
        }
    }
}
