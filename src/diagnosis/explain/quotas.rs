//! Lists the heaviest clients, and those that quotas are throttling. Neither is a problem of the node, so they are listed
//! in addition to any other explanation.

use super::rules::LISTED_PER_KIND_MAX;
use super::{Explanation, NodeDiagnosticSnapshot, Reason};
use std::time::Duration;

/// A client that is being throttled.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ThrottledClientInfo {
    /// A description of the client, for example `the user ada`.
    pub client: String,
    /// A description of the client's quota, including its unit and where it is configured.
    pub quota: String,
    /// The time for which the client has been throttled.
    pub throttled_for: Duration,
}

/// Adds the heavy and the throttled clients to the node's explanation.
pub(super) fn with_clients(mut node: Explanation, facts: &NodeDiagnosticSnapshot) -> Explanation {
    node.also.extend(facts.cluster.heavy_clients.iter().map(|sentence| Explanation {
        sentence: sentence.clone(),
        next: "the node serves it as fast as it can".into(),
        advice: "only if others are slow: duramen clients, then duramen quota set".into(),
        ..Explanation::blank(&format!("{}/frontends", facts.tree.path), Reason::Serving)
    }));
    let throttled = &facts.cluster.throttled_clients;
    node.also.extend(
        throttled.iter().take(LISTED_PER_KIND_MAX).map(|one| explain_throttling(one, facts)),
    );
    if throttled.len() > LISTED_PER_KIND_MAX
        && let Some(last) = node.also.last_mut()
    {
        let more = throttled.len() - LISTED_PER_KIND_MAX;
        last.sentence += &format!("; the metric duramen_quota_throttled_total names {more} more");
    }
    node
}

fn explain_throttling(
    ThrottledClientInfo { client, quota, throttled_for: lasts }: &ThrottledClientInfo,
    facts: &NodeDiagnosticSnapshot,
) -> Explanation {
    Explanation {
        sentence: format!("{client} is throttled by its quota of {quota}"),
        since: Some(*lasts),
        next: "its requests wait, or are rejected with the time to wait; other clients are not \
             affected"
            .into(),
        advice: "only if it should be faster: raise that quota; see duramen quota --help".into(),
        ..Explanation::blank(&format!("{}/frontends", facts.tree.path), Reason::Serving)
    }
}
