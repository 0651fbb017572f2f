//! Hides the names of topics that a client may not describe from the cluster's status. Their partitions stay under a
//! placeholder, because commands work out from the status whether a node can be stopped.

use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_metadata::access::{Action, Denied};
use duramen_metadata::cluster::Catalogue;
use duramen_model::{AUDIT_TOPIC, TopicId};
use duramen_net::authenticator::CallerAuthorizer;
use std::collections::BTreeMap;

/// The topics that a client may not describe, each with its placeholder.
pub(super) struct HiddenTopics<'c>(BTreeMap<&'c str, String>);

impl<'c> HiddenTopics<'c> {
    pub fn of(catalogue: &'c Catalogue, auth: &CallerAuthorizer) -> Result<Self, Denied> {
        let mut hidden = BTreeMap::new();
        for (name, topic) in &catalogue.topics {
            let is_built_in = topic.internal().is_some() || name.as_str() == AUDIT_TOPIC;
            if !is_built_in && !auth.permits(&[Action::Describe], name.as_str())? {
                hidden.insert(name.as_str(), hidden_name(topic.id));
            }
        }
        Ok(Self(hidden))
    }

    /// Replaces each word of `text` that is a hidden name.
    pub fn hide_in(&self, text: &mut String) {
        let is_of_name = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
        let pieces = text.split_inclusive(|c| !is_of_name(c)).flat_map(|piece| {
            let (word, rest) = piece.split_at(piece.trim_end_matches(|c| !is_of_name(c)).len());
            [self.0.get(word).map_or(word, String::as_str), rest]
        });
        *text = pieces.collect();
    }

    pub fn hide_in_status(&self, status: &mut pb::ClusterStatus) {
        if self.0.is_empty() {
            return;
        }
        for topic in &mut status.topics {
            if let Some(placeholder) = self.0.get(topic.name.as_str()) {
                topic.name.clone_from(placeholder);
                topic.settings = None;
            }
        }
        let of_problems = status.node_problems.iter_mut().flat_map(|problem| {
            // The controller's replica has a name without a slash, which a topic could have too.
            let partitions = problem.replicas.iter_mut().filter(|name| name.contains('/'));
            partitions.chain([&mut problem.sentence])
        });
        let of_nodes = status.nodes.iter_mut().map(|node| &mut node.progress);
        let sentences = status.troubles.iter_mut().chain(&mut status.notes);
        sentences.chain(of_problems).chain(of_nodes).for_each(|text| self.hide_in(text));
    }
}

/// Returns the text that stands for a topic whose name the client may not see.
pub(in crate::grpc) fn hidden_name(topic: TopicId) -> String {
    format!("(hidden-{})", topic.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_names_are_replaced() {
        let hidden = HiddenTopics([("pay", "(hidden-2)".into())].into());
        let mut text = "partition pay/0 (pay.eu/1, repay/0, pay/1) é: `topic alter pay`".into();
        hidden.hide_in(&mut text);
        assert_eq!(
            text,
            "partition (hidden-2)/0 (pay.eu/1, repay/0, (hidden-2)/1) é: `topic alter (hidden-2)`"
        );
    }
}
