//! Selects which topics of an Apache Kafka cluster are copied into a backup.

use serde::{Deserialize, Serialize};

/// The patterns that select which Kafka topics to back up. A pattern is a topic name, or a prefix followed by `*`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicSelection {
    /// The patterns of the topics to copy. An empty list selects all topics.
    pub included: Vec<String>,
    /// The patterns of the topics to skip. These take precedence over `included`.
    pub excluded: Vec<String>,
}

impl TopicSelection {
    pub(super) fn includes(&self, topic: &str) -> bool {
        self.included.is_empty() || self.included.iter().any(|pattern| matches(pattern, topic))
    }

    pub(super) fn excludes(&self, topic: &str) -> bool {
        self.excluded.iter().any(|pattern| matches(pattern, topic))
    }

    /// Returns whether the topic is to be backed up, which is the case if it is included and not excluded.
    pub(crate) fn selects(&self, topic: &str) -> bool {
        self.includes(topic) && !self.excludes(topic)
    }
}

/// Returns the patterns that match none of the topics.
pub(super) fn unmatched(patterns: &[String], topics: &[&str]) -> Vec<String> {
    let is_unmatched = |pattern: &&String| !topics.iter().any(|topic| matches(pattern, topic));
    patterns.iter().filter(is_unmatched).cloned().collect()
}

fn matches(pattern: &str, topic: &str) -> bool {
    pattern.strip_suffix('*').map_or(pattern == topic, |prefix| topic.starts_with(prefix))
}
