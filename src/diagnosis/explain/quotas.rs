//! The clients that quotas slow down. That is no fault of the node, but they are listed beside any other finding.

use super::rules::ALSO_MAX;
use super::wording::blank;
use super::{Explanation, Facts, Reason};
use std::time::Duration;

/// A client that is being slowed down.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SlowedFacts {
    /// For example `the user ada`.
    pub client: String,
    /// Its limit, with the unit and where it is set.
    pub quota: String,
    /// For how long that has been so.
    pub lasts: Duration,
}

/// Adds them to the explanation of the node.
pub(super) fn with_slowed_clients(mut node: Explanation, facts: &Facts) -> Explanation {
    let slowed = &facts.cluster.slowed;
    node.also.extend(slowed.iter().take(ALSO_MAX).map(|one| explained(one, facts)));
    if slowed.len() > ALSO_MAX
        && let Some(last) = node.also.last_mut()
    {
        let more = slowed.len() - ALSO_MAX;
        last.sentence += &format!("; the metric duramen_quota_throttled_total names {more} more");
    }
    node
}

fn explained(SlowedFacts { client, quota, lasts }: &SlowedFacts, facts: &Facts) -> Explanation {
    Explanation {
        sentence: format!("{client} is slowed down by its quota of {quota}"),
        since: Some(*lasts),
        next: "its requests wait, or are rejected with the time to wait; other clients go on"
            .into(),
        advice: "only if it should be faster: raise that quota; see duramen quota --help".into(),
        ..blank(&format!("{}/frontends", facts.tree.path), Reason::Serving)
    }
}
