//! Evaluates requests against one policy. The cluster's own ACLs are indexed, so that a decision takes microseconds. A
//! cache would not be enough, because a client with a prefix ACL can request any number of names. An operator's own
//! model and policy files, such as proglog's, are evaluated by casbin. A property test checks that the two evaluators
//! agree.
//!
//! casbin mishandles some invalid input: an empty policy matches an empty request, an unknown effect causes a panic,
//! and a line with too few fields is only reported when evaluation reaches it. This module rejects all such input
//! before it calls casbin, and treats any error from casbin as a denial.

use super::acl::{AclResourceType, KafkaAcl, Named, matches};
use super::action::Action;
use super::csv;
use super::pattern_index::PatternIndex;
use super::policy::{ANYONE, Effect, Policy, covers, is_name, is_subject};
use casbin::{Adapter, CoreApi, DefaultModel, Enforcer, MemoryAdapter, Model};
use futures_util::FutureExt;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// The policy effect expressions that casbin supports. It panics on any other expression.
const EFFECTS: [&str; 3] = [
    "some(where (p_eft == allow))",
    "some(where (p_eft == allow)) && !some(where (p_eft == deny))",
    "priority(p_eft) || deny",
];
const MODEL_BYTES_MAX: usize = 64 << 10;
/// The maximum number of cached casbin decisions. The cache is cleared when it is full.
const CACHED_DECISIONS_MAX: usize = 4 << 10;
/// The maximum number of words and symbols in the matcher expression of a casbin model. For comparison, proglog's
/// matcher has 28.
const MATCHER_PARTS_MAX: usize = 200;
/// The maximum nesting depth of brackets in the matcher expression of a casbin model.
const MATCHER_DEPTH_MAX: usize = 16;

/// The reason why a policy cannot be used. All requests are then denied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct BrokenPolicy(pub String);

/// Decides whether an access policy permits a request.
#[derive(Debug)]
pub enum Evaluator {
    /// The cluster's own policy.
    Own(Index),
    /// A policy from casbin model and policy files that an operator supplied.
    Files(Files),
}

/// The cluster's ACLs by subject, and the roles of each subject.
#[derive(Debug)]
pub struct Index {
    rules: HashMap<String, PatternIndex<(Action, Effect)>>,
    roles: HashMap<String, Vec<String>>,
    named: PatternIndex<GroupOrTransactionalIdAcl>,
}

/// An ACL for groups or transactional ids.
#[derive(Debug)]
struct GroupOrTransactionalIdAcl {
    kind: Named,
    subject: String,
    actions: Vec<Action>,
    effect: Effect,
}

/// Decides whether a subject may perform an action.
type Enforce = dyn Fn(&str, Action) -> bool + Send + Sync;

/// A casbin enforcer for an operator's model and policy files.
pub struct Files {
    /// Calls casbin. Its types stay behind `dyn`, because nearly every future holds a `Gate`, and the compiler would
    /// otherwise walk through casbin's script engine each time it checks that a future is `Send`.
    enforce: Box<Enforce>,
    is_empty: bool,
    /// Cached decisions by subject and action. The key needs no object, because every request is evaluated with the
    /// object `*`, as in proglog.
    decision_cache: Mutex<HashMap<(Box<str>, Action), bool>>,
}

impl fmt::Debug for Files {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Files").field("is_empty", &self.is_empty).finish_non_exhaustive()
    }
}

fn broken(what: &str, error: impl fmt::Display) -> BrokenPolicy {
    BrokenPolicy(format!("{what}: {error}"))
}

/// Runs a casbin future to completion with a single poll. It never waits, because the model and the policy are in
/// memory.
fn poll_once<T>(
    what: &str,
    work: impl Future<Output = casbin::Result<T>>,
) -> Result<T, BrokenPolicy> {
    let done = catch_unwind(AssertUnwindSafe(|| work.now_or_never()));
    match done {
        Ok(Some(Ok(done))) => Ok(done),
        Ok(Some(Err(error))) => Err(broken(what, error)),
        Ok(None) => Err(broken(what, "casbin did not load it synchronously")),
        Err(_) => Err(broken(what, "casbin cannot parse it")),
    }
}

impl Evaluator {
    /// Creates an evaluator for the cluster's own policy.
    ///
    /// # Errors
    /// [`BrokenPolicy`]: the policy is invalid.
    pub fn of(policy: &Policy) -> Result<Self, BrokenPolicy> {
        policy.check().map_err(|error| BrokenPolicy(error.to_string()))?;
        let mut rules = HashMap::new();
        let mut roles = HashMap::new();
        let mut named = Vec::new();
        for rule in &policy.rules {
            let of_subject: &mut Vec<_> = rules.entry(rule.subject.clone()).or_default();
            let effect = rule.effect;
            match KafkaAcl::of(rule) {
                None => of_subject.extend(
                    rule.action.each().map(|action| (rule.object.clone(), (action, effect))),
                ),
                Some(acl @ KafkaAcl { resource: AclResourceType::Named(kind), pattern, .. }) => {
                    let pattern = pattern.to_owned();
                    let subject = rule.subject.clone();
                    let actions = acl.actions(effect).collect();
                    let entry = GroupOrTransactionalIdAcl { kind, subject, actions, effect };
                    named.push((pattern, entry));
                }
                Some(acl) => {
                    of_subject.extend(acl.actions(effect).filter_map(|action| {
                        Some((acl.object(action)?.to_owned(), (action, effect)))
                    }))
                }
            }
        }
        for member in &policy.members {
            let subject_roles: &mut Vec<_> = roles.entry(member.subject.clone()).or_default();
            subject_roles.push(member.role.clone());
        }
        let rules =
            rules.into_iter().map(|(subject, own)| (subject, PatternIndex::new(own))).collect();
        Ok(Self::Own(Index { rules, roles, named: PatternIndex::new(named) }))
    }

    /// Creates an evaluator for a model and a policy in casbin's own formats. The object of every request is `*`.
    ///
    /// # Errors
    /// Returns [`BrokenPolicy`] if any part of the model or the policy is invalid or unsupported.
    pub fn of_files(model: &str, policy: &str) -> Result<Self, BrokenPolicy> {
        if model.len() > MODEL_BYTES_MAX {
            return Err(BrokenPolicy("the model is too long".into()));
        }
        let mut rules = Vec::new();
        let mut roles = Vec::new();
        for (line, mut fields) in csv::lines(policy).map_err(|error| broken("the policy", error))? {
            let kind = fields.remove(0);
            match kind.as_str() {
                "p" if fields.iter().all(|field| !field.is_empty()) => rules.push((line, fields)),
                "g" if fields.iter().all(|field| !field.is_empty()) => roles.push(fields),
                _ => {
                    let error = format!("line {line} is neither a rule nor a role");
                    return Err(broken("the policy", error));
                }
            }
        }
        let read = poll_once("the model", DefaultModel::from_str(model))?;
        let definition = |section: &str| {
            let found = read.get_model().get(section).and_then(|all| all.get(section));
            found.ok_or_else(|| broken("the model", format!("it defines no {section}")))
        };
        let field_count = definition("p")?.tokens.len();
        if definition("r")?.tokens.len() != 3 {
            return Err(broken(
                "the model",
                "a request must consist of subject, object and action",
            ));
        }
        if !is_bounded(&definition("m")?.value) {
            let what = format!(
                "its matcher is not one expression of at most {MATCHER_PARTS_MAX} words and \
                 symbols, {MATCHER_DEPTH_MAX} brackets deep, without braces and eval"
            );
            return Err(broken("the model", what));
        }
        if !EFFECTS.contains(&definition("e")?.value.as_str()) {
            return Err(broken("the model", "its effect is not one that denies by default"));
        }
        if let Some((line, _)) = rules.iter().find(|(_, fields)| fields.len() != field_count) {
            let error = format!("line {line} does not have {field_count} fields after p");
            return Err(broken("the policy", error));
        }
        if !roles.is_empty() && definition("g").is_err() {
            return Err(broken("the policy", "it has roles, but the model defines none"));
        }
        let is_empty = rules.is_empty();
        let rules = rules.into_iter().map(|(_, fields)| fields).collect();
        let enforcer = enforcer(model, rules, roles)?;
        let enforce = Box::new(move |subject: &str, action: Action| {
            enforcer.enforce((subject, ANYONE, action.name())).unwrap_or(false)
        });
        Ok(Self::Files(Files { enforce, is_empty, decision_cache: Mutex::default() }))
    }

    /// Returns whether the policy permits the request. A request that cannot be evaluated is denied.
    pub fn permits(&self, subject: &str, action: Action, object: &str) -> bool {
        self.effect(subject, action, object) == Some(Effect::Allow)
    }

    /// Returns the effect of the ACLs that apply to a request, or `None` if none applies.
    pub(super) fn effect(&self, subject: &str, action: Action, object: &str) -> Option<Effect> {
        match self {
            _ if object.is_empty() => Some(Effect::Deny),
            Self::Own(index) if is_subject(subject) => index.effect(subject, action, object),
            Self::Files(files) if is_name(subject) && files.permits(subject, action) => {
                Some(Effect::Allow)
            }
            _ => Some(Effect::Deny),
        }
    }

    /// Returns whether the policy permits the subject to perform `action` on a consumer group or a transactional id.
    pub fn permits_named(&self, subject: &str, action: Action, named: Named, name: &str) -> bool {
        match self.named_effect(subject, action, named, name) {
            Some(effect) => effect == Effect::Allow,
            // Administrators could grant themselves the ACL anyway.
            None => self.permits(subject, Action::Admin, ANYONE),
        }
    }

    /// Like [`Evaluator::effect`], for a consumer group or a transactional id. A policy from casbin files cannot name
    /// these, so it grants all groups to consumers, and all transactional ids to producers.
    pub(super) fn named_effect(
        &self,
        subject: &str,
        action: Action,
        named: Named,
        name: &str,
    ) -> Option<Effect> {
        let Self::Own(index) = self else {
            let usual = if named == Named::Group { Action::Consume } else { Action::Produce };
            let grants = |action| self.permits(subject, action, ANYONE);
            let is_granted = grants(usual) || action == Action::Describe && grants(action);
            return is_granted.then_some(Effect::Allow);
        };
        let roles = index.roles.get(subject).map(Vec::as_slice).unwrap_or_default();
        let applying = index.named_rules(named, name).filter(|rule| {
            let is_own = rule.subject == subject && is_subject(subject);
            let is_about = is_own || rule.subject == ANYONE || roles.contains(&rule.subject);
            is_about && rule.actions.contains(&action)
        });
        applying.map(|rule| rule.effect).max()
    }

    /// Returns whether an allow ACL of any subject matches a consumer group or transactional id.
    pub fn reserves(&self, named: Named, name: &str) -> bool {
        let Self::Own(index) = self else { return false };
        index.named_rules(named, name).any(|rule| rule.effect == Effect::Allow)
    }

    /// Returns whether an allow ACL of any subject grants `action` on a consumer group or transactional id.
    pub(super) fn grants_to_anybody(&self, action: Action, named: Named, name: &str) -> bool {
        let Self::Own(index) = self else { return false };
        let mut rules = index.named_rules(named, name);
        rules.any(|rule| rule.effect == Effect::Allow && rule.actions.contains(&action))
    }

    /// Returns some object on which the subject may perform `action`, if there is any. Only the objects of the ACLs
    /// that apply to the subject are considered, so a policy from casbin files always gives `None`.
    pub fn some_object(&self, subject: &str, action: Action) -> Option<&str> {
        let Self::Own(index) = self else { return None };
        let mut objects = index.rules_of(subject).flat_map(|rules| rules.patterns());
        objects.find(|object| self.permits(subject, action, object))
    }

    /// Returns the object against which a request for `object` is evaluated. A policy from casbin files evaluates every
    /// request against `*`, while the cluster's own policy uses `object` itself.
    pub(crate) fn object_of<'o>(&self, object: &'o str) -> &'o str {
        if matches!(self, Self::Files(_)) { ANYONE } else { object }
    }
}

impl Index {
    /// Returns the ACLs that apply to a subject: its own, those of its roles, and those for everybody.
    fn rules_of<'i>(
        &'i self,
        subject: &str,
    ) -> impl Iterator<Item = &'i PatternIndex<(Action, Effect)>> {
        let roles = self.roles.get(subject).into_iter().flatten();
        let of_roles = roles.filter_map(|role| self.rules.get(role));
        let own = [self.rules.get(subject), self.rules.get(ANYONE)];
        own.into_iter().flatten().chain(of_roles)
    }

    fn effect(&self, subject: &str, action: Action, object: &str) -> Option<Effect> {
        let candidates = self.rules_of(subject).flat_map(|rules| rules.candidates(object));
        let applying = candidates.filter(|(rule, (own, _))| *own == action && covers(rule, object));
        applying.map(|(_, (_, effect))| *effect).max()
    }

    /// Returns the ACLs of all subjects that match a group or transactional id.
    fn named_rules<'i>(
        &'i self,
        named: Named,
        name: &'i str,
    ) -> impl Iterator<Item = &'i GroupOrTransactionalIdAcl> {
        let candidates = self.named.candidates(name);
        candidates
            .filter(move |(pattern, rule)| rule.kind == named && matches(pattern, name))
            .map(|(_, rule)| rule)
    }
}

impl Files {
    fn permits(&self, subject: &str, action: Action) -> bool {
        if self.is_empty {
            return false;
        }
        let cache_key = (Box::from(subject), action);
        let lock_cache = || self.decision_cache.lock();
        if let Some(known) = lock_cache().get(&cache_key) {
            return *known;
        }
        let evaluate = || (self.enforce)(subject, action);
        let is_permitted = catch_unwind(AssertUnwindSafe(evaluate)).unwrap_or(false);
        let mut lock_cache = lock_cache();
        if lock_cache.len() >= CACHED_DECISIONS_MAX {
            lock_cache.clear();
        }
        lock_cache.insert(cache_key, is_permitted);
        is_permitted
    }
}

/// Returns whether a matcher expression is small and simple enough to evaluate safely. The check is needed because
/// casbin's expression engine allows loops and unlimited nesting, which could hang or crash the process.
fn is_bounded(matcher: &str) -> bool {
    let mut parts = 0;
    let mut depth = 0_usize;
    let mut in_word = false;
    for c in matcher.chars() {
        let is_word = c.is_alphanumeric() || c == '_';
        parts += usize::from(!(c.is_whitespace() || is_word && in_word));
        in_word = is_word;
        match c {
            '(' | '[' => depth += 1,
            ')' | ']' => depth = depth.saturating_sub(1),
            '{' | '}' | ';' | '`' => return false,
            _ => {}
        }
        if depth > MATCHER_DEPTH_MAX || parts > MATCHER_PARTS_MAX {
            return false;
        }
    }
    !matcher.contains("eval")
}

pub(super) fn enforcer(
    model: &str,
    rules: Vec<Vec<String>>,
    roles: Vec<Vec<String>>,
) -> Result<Enforcer, BrokenPolicy> {
    let model = poll_once("the model", DefaultModel::from_str(model))?;
    let mut adapter = MemoryAdapter::default();
    poll_once("the policy", adapter.add_policies("p", "p", rules))?;
    if !roles.is_empty() {
        poll_once("the policy", adapter.add_policies("g", "g", roles))?;
    }
    poll_once("the policy", Enforcer::new(model, adapter))
}
