//! A member's subscription, and its resolution to topics.

use super::ConsumerGroupState;
use super::member::ConsumerMemberState;
use super::pattern::compile_pattern;
use super::topic_list::ClusterTopicsSnapshot;
use crate::groups::step::GroupEventInputsAndEffects;
use duramen_api::groups::GroupClientPermissions;
use duramen_api::groups::assigned::{
    ConsumerGroupError, ConsumerHeartbeat, SUBSCRIPTION_BYTES_MAX, SUBSCRIPTIONS_BYTES_MAX,
};
use duramen_model::{TopicId, TopicName};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The interval at which a member's topics are rechecked against its permissions.
const PERMISSIONS_INTERVAL: Duration = Duration::from_secs(30);

/// A member's subscription.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Subscription {
    /// The subscribed topic names, sorted and deduplicated.
    pub names: Vec<TopicName>,
    /// The subscribed pattern, or empty if there is none.
    pub pattern: String,
    /// The matching topics that the member may consume, sorted by id. Members with equal lists share one allocation.
    pub topics: Arc<Vec<TopicId>>,
    /// The approximate size that the subscription adds to the member's record.
    bytes: usize,
}

/// The topics that a pattern matches, among those with ids up to `tried_up_to`. Each topic is tested only once, unless
/// one may have been undeleted.
#[derive(Debug, Default)]
pub(super) struct PatternMatchCache {
    tried_up_to: u32,
    renames: u64,
    topics: Vec<TopicId>,
}

impl Subscription {
    pub fn new(names: Vec<TopicName>, pattern: String, topics: Arc<Vec<TopicId>>) -> Self {
        let named: usize = names.iter().map(|name| 4 + name.as_str().len()).sum();
        Self { bytes: named + pattern.len() + 4 * topics.len(), names, pattern, topics }
    }

    pub fn has(&self, topic: TopicId) -> bool {
        self.topics.binary_search(&topic).is_ok()
    }

    /// Returns the names of the subscribed topics, without those that were deleted.
    pub fn existing_topic_names<'l>(&self, list: &'l ClusterTopicsSnapshot) -> Vec<&'l TopicName> {
        self.topics.iter().filter_map(|id| Some(&list.get(*id)?.name)).collect()
    }
}

impl ConsumerGroupState {
    /// Resolves the member's subscription to a list of topics, taking any changes in `heartbeat` into account. Returns
    /// `None` if the previous resolution is still valid.
    pub(super) fn resolve(
        &mut self,
        id: Option<&str>,
        heartbeat: &ConsumerHeartbeat,
        client: Option<&dyn GroupClientPermissions>,
        step: &GroupEventInputsAndEffects,
    ) -> Result<Option<Subscription>, ConsumerGroupError> {
        let list = &*Arc::clone(&self.topic_list);
        let member = id.and_then(|id| self.members.get(id));
        let is_current = |member: &ConsumerMemberState| {
            member.resolved.is_some_and(|(stamp, at)| {
                let is_recent = step.now.monotonic < at + PERMISSIONS_INTERVAL;
                stamp == list.fingerprint && (client.is_none() || is_recent)
            })
        };
        if heartbeat.names.is_none()
            && heartbeat.pattern.is_none()
            && member.is_some_and(is_current)
        {
            return Ok(None);
        }
        let known =
            if heartbeat.epoch > 0 { member.map(|member| &member.subscription) } else { None };
        let mut names =
            heartbeat.names.as_ref().or(known.map(|it| &it.names)).cloned().unwrap_or_default();
        let pattern =
            heartbeat.pattern.as_ref().or(known.map(|it| &it.pattern)).cloned().unwrap_or_default();
        let bytes_before = member.map_or(0, |member| member.subscription.bytes);
        names.sort_unstable();
        names.dedup();
        let mut found = self.matching(&pattern, list)?;
        found.extend(names.iter().filter_map(|name| list.id_of(name)));
        found.sort_unstable();
        found.dedup();
        let mut topics = Vec::with_capacity(found.len());
        for topic in found.into_iter().filter_map(|id| list.get(id)) {
            if client.map_or(Ok(true), |client| client.may_consume(&topic.name))? {
                topics.push(topic.id);
            }
        }
        let all = || self.members.values().map(|member| &member.subscription);
        let same = all().find(|other| *other.topics == topics);
        let topics = same.map_or_else(|| Arc::new(topics), |same| Arc::clone(&same.topics));
        let new = Subscription::new(names, pattern, topics);
        let others = || all().map(|other| other.bytes).sum::<usize>() - bytes_before;
        if new.bytes > SUBSCRIPTION_BYTES_MAX
            || new.bytes > bytes_before && others() + new.bytes > SUBSCRIPTIONS_BYTES_MAX
        {
            return Err(ConsumerGroupError::Full);
        }
        Ok(Some(new))
    }

    /// Returns the topics for which each member's target assignment is computed. Besides the member's resolved topics,
    /// these include new topics that another member has already resolved and that this member will resolve with its
    /// next heartbeat. Without them, the first member to see a new topic would get all of its partitions, only to give
    /// most of them up again.
    pub(super) fn expected_topics(&mut self) -> Vec<Arc<Vec<TopicId>>> {
        let list = &*Arc::clone(&self.topic_list);
        let newest = self.counts.0.last_key_value().map_or(0, |(topic, _)| topic.0);
        let is_behind =
            |member: &ConsumerMemberState| !member.is_paused && member.newest_topic < newest;
        let behind = self.members.values().filter(|member| is_behind(member));
        let patterns: BTreeSet<_> = behind.map(|it| it.subscription.pattern.clone()).collect();
        let matched = patterns.into_iter().map(|pattern| {
            let topics = self.matching(&pattern, list).unwrap_or_default();
            (pattern, topics)
        });
        let matched: BTreeMap<_, _> = matched.collect();
        let expected = self.members.values().map(|member| {
            let Subscription { names, pattern, topics, .. } = &member.subscription;
            if !is_behind(member) {
                return Arc::clone(topics);
            }
            let Some(matched) = matched.get(pattern) else {
                return Arc::clone(topics);
            };
            let new = list.after(member.newest_topic).filter(|topic| {
                self.counts.0.contains_key(&topic.id)
                    && (names.binary_search(&topic.name).is_ok()
                        || matched.binary_search(&topic.id).is_ok())
            });
            Arc::new(topics.iter().copied().chain(new.map(|topic| topic.id)).collect())
        });
        expected.collect()
    }

    /// Returns the ids of the topics that a pattern matches. Some of those topics may have been deleted.
    fn matching(
        &mut self,
        pattern: &str,
        list: &ClusterTopicsSnapshot,
    ) -> Result<Vec<TopicId>, ConsumerGroupError> {
        if pattern.is_empty() {
            return Ok(Vec::new());
        }
        if let Some(known) = self.matches.get(pattern)
            && (known.tried_up_to, known.renames) == (list.newest(), list.renames())
        {
            return Ok(known.topics.clone());
        }
        let regex = compile_pattern(pattern)?;
        if self.matches.len() > self.members.len() {
            let members = &self.members;
            self.matches
                .retain(|known, _| members.values().any(|m| m.subscription.pattern == *known));
        }
        let known = self.matches.entry(pattern.to_owned()).or_default();
        if known.renames != list.renames() {
            *known = PatternMatchCache { renames: list.renames(), ..PatternMatchCache::default() };
        }
        known.topics.retain(|id| list.get(*id).is_some());
        for topic in list.after(known.tried_up_to).filter(|topic| !topic.is_namespace) {
            if regex.is_match(topic.name.as_str().as_bytes()) {
                known.topics.push(topic.id);
            }
        }
        known.tried_up_to = list.newest();
        Ok(known.topics.clone())
    }
}
