//! Authorizes every request against the policies in force on this node. A change replaces all policies atomically.
//! Cached decisions stay valid until [`Gate::generation`] changes, or the policies expire.

use super::acl::{AclResourceType, Named};
use super::action::Action;
use super::evaluator::Evaluator;
use super::policy::{ANYONE, Effect, SUBJECT_BYTES_MAX, TOPIC_BYTES_MAX, is_subject};
use super::released::ReleasedRules;
use arc_swap::{ArcSwap, Guard};
use duramen_model::released_texts::NOT_PERMITTED;
use duramen_model::{AUDIT_TOPIC, Caller, Clock, DetailedReason};
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;

/// The maximum number of authorization decisions that are cached for one stream of requests.
const DECISIONS_MAX: usize = 8;

/// The expiry time of policies that do not expire.
const NEVER: u64 = u64::MAX;

/// Why a node does not know the cluster's current policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PolicyDoubt {
    /// The node has had no policy since its start. It may not know either that it has peers.
    #[error("its catalogue is not up to date yet")]
    Loading,
    /// The node has had a policy, which has expired.
    #[error(
        "it has not heard for too long (access.stale_after) that its policy is the cluster's newest: it \
         may be cut off, its disk may have stalled, or the controller has no leader"
    )]
    Stale,
}

/// How sure a node is of its policies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PolicyStanding {
    /// Access control is off.
    Off,
    Current,
    Unknown(PolicyDoubt),
}

/// Whether an access policy is off, in force or unusable on this node.
#[derive(Debug, Default)]
pub enum PolicyState {
    /// The policy is not in force, and denies nothing.
    #[default]
    Off,
    InForce(Evaluator),
    /// The policy is unusable for the given reason, so everything is denied.
    Broken(String),
    /// This node does not know the current policy. Everything is denied until it does.
    Unknown(PolicyDoubt),
}

/// The policies in force on a node. The subjects in `admins` bypass them. Any other caller's request is allowed only if
/// all the policies permit it.
#[derive(Debug, Default)]
pub struct Policies {
    /// The cluster-wide access policy, which is stored in the catalogue.
    pub cluster: PolicyState,
    /// The generation of the cluster's policy.
    pub generation: u64,
    /// The policy from this node's local casbin files.
    pub files: PolicyState,
    /// The administrators named in the node's settings. They have all permissions, even while a policy is unusable.
    pub admins: BTreeSet<String>,
    /// The lenient rules that extend the cluster's policy, if its upgrade from 0.5.0 is unfinished.
    pub released: Option<Arc<ReleasedRules>>,
}

/// The reason why a request is denied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    /// The caller is not authenticated.
    #[error("{message}")]
    Unauthenticated {
        /// The reason why the caller's credentials were not accepted.
        message: String,
        /// Set if a token or a password was rejected.
        detailed_reason: Option<DetailedReason>,
    },
    /// The caller is known, but lacks the permission.
    #[error(
        "{subject}{NOT_PERMITTED}{action}{} {object}{}",
        preposition_after(*action),
        reason.as_ref().map_or_else(String::new, |reason| format!(": {reason}"))
    )]
    Forbidden {
        /// The caller, escaped for display.
        subject: String,
        /// The requested action.
        action: Action,
        /// A topic, or `*`.
        object: String,
        /// The problem with the policy, if that caused the denial.
        reason: Option<String>,
    },
    /// Only clients may make this request, but the caller's certificate identifies only a node.
    #[error(
        "the certificate is a node's, and does not identify a client; use a client's (duramen tls \
         client NAME), or one that is both (duramen tls node NAME --client)"
    )]
    OnlyNode,
    /// Only nodes may make this request, and the caller's certificate is not a node's.
    #[error(
        "only nodes may call this, and the certificate is that of {subject}, not a node's: it must \
         contain duramen://peer/NAME (duramen tls node NAME)"
    )]
    NotNode {
        /// The caller, escaped for display.
        subject: String,
    },
    /// Too many invalid tokens or wrong passwords came from the caller's address.
    #[error("too many attempts to authenticate failed; try again later")]
    TooOften {
        /// The delay before the caller may retry.
        retry_after: Duration,
    },
    /// This node cannot authorize the request yet, for example because it does not know the current access policy.
    #[error("this node does not know yet what {subject} may do: {reason}; try again")]
    NotKnownYet {
        /// The caller, escaped for display.
        subject: String,
        /// A description of what the node is waiting for.
        reason: String,
        /// Set if the node is waiting for a key of the identity provider.
        detailed_reason: Option<DetailedReason>,
    },
}

impl Denied {
    /// Returns the denial for anonymous callers, worded as in proglog, the server from *Distributed Services with Go*.
    pub fn nobody() -> Self {
        Self::unauthenticated("no transport security being used")
    }

    /// Creates the denial for a caller that has presented no usable credentials.
    pub fn unauthenticated(message: impl Into<String>) -> Self {
        Self::Unauthenticated { message: message.into(), detailed_reason: None }
    }

    /// Creates the denial for a rejected token.
    pub fn token_rejected(message: String) -> Self {
        Self::Unauthenticated { message, detailed_reason: Some(DetailedReason::Token) }
    }

    /// Creates the denial for a rejected password.
    pub fn password_rejected(message: String) -> Self {
        Self::Unauthenticated { message, detailed_reason: Some(DetailedReason::Password) }
    }

    /// Creates the retriable denial of a node that cannot decide yet.
    pub fn not_known_yet(subject: impl fmt::Display, reason: impl fmt::Display) -> Self {
        Self::NotKnownYet {
            subject: subject.to_string(),
            reason: reason.to_string(),
            detailed_reason: None,
        }
    }

    /// Returns the specific cause, if clients need to tell it from others with the same status code.
    pub fn detailed_reason(&self) -> Option<DetailedReason> {
        match self {
            Self::Unauthenticated { detailed_reason, .. }
            | Self::NotKnownYet { detailed_reason, .. } => *detailed_reason,
            Self::Forbidden { reason: None, .. } => Some(DetailedReason::MissingPermission),
            Self::Forbidden { .. } => Some(DetailedReason::Forbidden),
            Self::OnlyNode | Self::NotNode { .. } | Self::TooOften { .. } => None,
        }
    }

    /// Rewords the denial for clients of proglog's API by replacing its object with `*`. proglog has a single log, so
    /// its errors never name a topic.
    #[must_use]
    pub fn of_the_book(mut self) -> Self {
        if let Self::Forbidden { object, .. } = &mut self {
            super::policy::ANYONE.clone_into(object);
        }
        self
    }
}

#[derive(Debug, Default)]
struct ActiveAccessPolicies {
    policies: Policies,
    is_open: bool,
}

impl Policies {
    /// Returns whether both the cluster's policy and the local policy files are off, so that nothing is denied.
    fn are_off(&self) -> bool {
        matches!((&self.cluster, &self.files), (PolicyState::Off, PolicyState::Off))
    }

    /// Returns what applies once these policies have expired: only the administrators keep their permissions.
    fn after_expiry(&self) -> ActiveAccessPolicies {
        let policies = Self {
            cluster: PolicyState::Unknown(PolicyDoubt::Stale),
            generation: self.generation,
            files: PolicyState::Off,
            admins: self.admins.clone(),
            released: self.released.clone(),
        };
        ActiveAccessPolicies { policies, is_open: false }
    }

    fn has_admin(&self, subject: &str) -> bool {
        self.admins.contains(subject) && is_subject(subject)
    }

    fn decide(&self, subject: &str, action: Action, object: &str) -> bool {
        [&self.cluster, &self.files].into_iter().all(|policy| match policy {
            PolicyState::Off => true,
            PolicyState::InForce(rules) => {
                let is_granted = rules.permits(subject, action, object);
                self.released.as_ref().map_or(is_granted, |released| {
                    (is_granted || ReleasedRules::permits(rules, subject, action, object))
                        && !released.denies_new_name(rules, subject, |name| {
                            rules.effect(name, action, object)
                        })
                })
            }
            PolicyState::Broken(_) | PolicyState::Unknown(_) => false,
        })
    }
}

/// Truncates the name of the resource that a request accesses to the maximum length of a topic name. A longer name
/// cannot be that of a topic, and truncating keeps the excess from being stored or echoed in errors.
pub fn truncate_object(object: &str) -> &str {
    &object[..object.floor_char_boundary(TOPIC_BYTES_MAX)]
}

/// Returns the action and object to check against the policy, which differ from the requested ones only for the audit
/// topic. Reading that topic requires `observe`, and creating it requires `admin`. Returns `None` for writing, altering
/// or deleting it, which no policy can allow.
fn required_permission(action: Action, object: &str) -> Option<(Action, &str)> {
    match action {
        _ if object != AUDIT_TOPIC => Some((action, object)),
        Action::Consume | Action::Describe | Action::Observe => Some((Action::Observe, ANYONE)),
        Action::Create | Action::Admin | Action::Peer => Some((Action::Admin, ANYONE)),
        Action::Produce | Action::Alter | Action::AlterConfigs | Action::Delete => None,
    }
}

/// Returns the text between an action and its object in a denial. "consume to" is proglog's wording, and must stay.
fn preposition_after(action: Action) -> &'static str {
    match action {
        Action::Create
        | Action::Alter
        | Action::Delete
        | Action::Describe
        | Action::Observe
        | Action::Admin => "",
        Action::AlterConfigs => " the settings of",
        Action::Produce | Action::Consume | Action::Peer => " to",
    }
}

fn denied_to_all(caller: &Caller, action: Action) -> Denied {
    Denied::Forbidden {
        subject: caller.to_string(),
        action,
        object: AUDIT_TOPIC.into(),
        reason: Some("the audit log is written by nodes only".into()),
    }
}

/// Authorizes requests against the policies in force on this node. Clones share their state.
#[derive(Debug, Clone)]
pub struct Gate(Arc<SharedAccessPolicyState>);

#[derive(Debug)]
struct SharedAccessPolicyState {
    state: ArcSwap<ActiveAccessPolicies>,
    /// What replaces `state` from `expires_at_ns` on.
    expired_state: ArcSwap<ActiveAccessPolicies>,
    /// The monotonic time at which the policies expire, or [`NEVER`].
    expires_at_ns: AtomicU64,
    /// The clock for `expires_at_ns`. Without one, the policies never expire.
    clock: Option<Arc<dyn Clock>>,
    generation: AtomicU64,
    changes: watch::Sender<u64>,
}

impl Default for Gate {
    fn default() -> Self {
        Self::new(Policies::default())
    }
}

impl Gate {
    /// Creates a gate that enforces `policies`.
    pub fn new(policies: Policies) -> Self {
        Self::build(policies, None)
    }

    /// Creates an open gate whose later policies can expire; see [`Gate::set_expiry`].
    pub fn with_clock(clock: Arc<dyn Clock>) -> Self {
        Self::build(Policies::default(), Some(clock))
    }

    fn build(policies: Policies, clock: Option<Arc<dyn Clock>>) -> Self {
        let expired_state = ArcSwap::from_pointee(policies.after_expiry());
        let state = ActiveAccessPolicies { is_open: policies.are_off(), policies };
        let generation = AtomicU64::new(0);
        let changes = watch::Sender::new(0);
        Self(Arc::new(SharedAccessPolicyState {
            state: ArcSwap::from_pointee(state),
            expired_state,
            expires_at_ns: AtomicU64::new(NEVER),
            clock,
            generation,
            changes,
        }))
    }

    /// Replaces the policies. Must not be called from two threads at once.
    pub fn set(&self, policies: Policies) {
        let generation = self.generation() + 1;
        let is_open = policies.are_off();
        self.0.expired_state.store(Arc::new(policies.after_expiry()));
        self.0.state.store(Arc::new(ActiveAccessPolicies { policies, is_open }));
        // Store the generation after the state, so that a thread that sees the new generation also sees the new
        // policies.
        self.0.generation.store(generation, Ordering::Release);
        self.0.changes.send_replace(generation);
    }

    /// Makes open streams check their credentials again, although the policies have not changed.
    pub fn wake_watchers(&self) {
        self.0.changes.send_modify(|_| {});
    }

    /// Sets the monotonic time from which the cluster's policy counts as unknown, or `None` for never. Each check reads
    /// the clock itself, so the policy expires even while the thread that updates it hangs.
    pub fn set_expiry(&self, expires_at: Option<Duration>) {
        let nanos = expires_at.and_then(|at| u64::try_from(at.as_nanos()).ok());
        let before = self.0.expires_at_ns.swap(nanos.unwrap_or(NEVER), Ordering::AcqRel);
        if self.has_passed(before) && !self.has_expired() {
            self.wake_watchers();
        }
    }

    /// Returns whether the time given to [`Gate::set_expiry`] has come.
    pub fn has_expired(&self) -> bool {
        self.has_passed(self.0.expires_at_ns.load(Ordering::Acquire))
    }

    fn has_passed(&self, time_ns: u64) -> bool {
        match (time_ns, &self.0.clock) {
            (NEVER, _) | (_, None) => false,
            (nanos, Some(clock)) => clock.monotonic() >= Duration::from_nanos(nanos),
        }
    }

    /// Returns the policies that decide requests at this moment.
    fn effective_state(&self) -> Guard<Arc<ActiveAccessPolicies>> {
        if self.has_expired() { self.0.expired_state.load() } else { self.0.state.load() }
    }

    /// Returns a counter that increases with every change of the policies.
    pub fn generation(&self) -> u64 {
        self.0.generation.load(Ordering::Acquire)
    }

    /// Returns [`Gate::generation`], or `None` while the policies have expired.
    fn unexpired_generation(&self) -> Option<u64> {
        (!self.has_expired()).then(|| self.generation())
    }

    /// Returns the generation of the cluster's policy that is in force on this node.
    pub fn in_force(&self) -> u64 {
        self.0.state.load().policies.generation
    }

    /// Returns a receiver that is notified of each new [`Gate::generation`].
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.0.changes.subscribe()
    }

    /// Waits until the cluster's policy is in force on this node at `generation` or newer.
    pub async fn until(&self, generation: u64) {
        let mut changes = self.watch();
        let is_in_force = |_: &u64| {
            let policies = &self.0.state.load().policies;
            policies.generation >= generation
                && !matches!(policies.cluster, PolicyState::Unknown(_))
        };
        // The wait cannot fail, because `self` owns the channel's sender.
        let _ = changes.wait_for(is_in_force).await;
    }

    /// Returns whether no access policy is enabled on this node, so that every request is permitted.
    pub fn is_open(&self) -> bool {
        self.0.state.load().is_open
    }

    /// Returns whether the node's settings make `subject` an administrator, who has all permissions.
    pub fn is_admin(&self, subject: &str) -> bool {
        self.0.state.load().policies.has_admin(subject)
    }

    /// Returns a human-readable description of which policies this node applies to requests. `on` and `generation` come
    /// from the cluster's newest policy, and say whether it is enabled and what its generation is.
    pub fn basis(&self, on: bool, generation: u64) -> String {
        let state = self.effective_state();
        let policies = &state.policies;
        if state.is_open {
            return "everybody may do everything".into();
        }
        let decides = match (state.unknown(), state.broken()) {
            (Some(reason), _) => format!("everything is denied: {reason}"),
            (None, Some(reason)) => format!("everything is denied: {reason}"),
            (None, None) => match (&policies.cluster, &policies.files) {
                (PolicyState::Off, _) => "the policy in its own files decides".into(),
                // The node enforces a policy that the cluster has turned off. Attribute that to `access.enabled` only
                // if the generations match, because otherwise the node has just not applied the newest policy yet.
                (_, PolicyState::Off) if !on && policies.generation == generation => {
                    "the policy decides anyway (access.enabled)".into()
                }
                (_, PolicyState::Off) => "the policy decides".into(),
                _ => "the policy and its own policy files must both permit".to_owned(),
            },
        };
        let has_admins = policies.admins.iter().any(|subject| is_subject(subject));
        let admins = has_admins.then_some("access.admins may do everything");
        let released = self.released_rules_in_force().map(|_| ReleasedRules::DESCRIPTION);
        [Some(&*decides), admins, released].into_iter().flatten().collect::<Vec<_>>().join("; ")
    }

    /// Returns an explanation if something other than the ACLs of the cluster's policy decides the request, such as
    /// `access.admins` or this node's policy files.
    pub fn ground(&self, subject: &str, action: Action, object: &str) -> Option<String> {
        let state = self.effective_state();
        let policies = &state.policies;
        if state.is_open {
            return Some("access control is off".into());
        }
        let permission = required_permission(action, object)?;
        if policies.has_admin(subject) {
            return Some(format!("access.admins has {subject}"));
        }
        let permits =
            |evaluator: &Evaluator| evaluator.permits(subject, permission.0, permission.1);
        match (&policies.cluster, &policies.files) {
            (PolicyState::Off, PolicyState::InForce(files)) if permits(files) => {
                Some("the policy is not in force, and this node's own files permit it".into())
            }
            (PolicyState::Off | PolicyState::InForce(_), PolicyState::InForce(files))
                if !permits(files) =>
            {
                Some("this node's own files do not permit it".into())
            }
            _ if permission != (action, object) => Some(format!(
                "on {object} that is evaluated as {} on {}",
                permission.0, permission.1
            )),
            _ => None,
        }
    }

    /// Returns whether requests are evaluated against the cluster's policy.
    pub fn goes_by_policy(&self) -> bool {
        matches!(self.0.state.load().policies.cluster, PolicyState::InForce(_))
    }

    /// Checks that the caller may perform `action` on `object`.
    ///
    /// # Errors
    /// Returns [`Denied`] if the request is not permitted, or if this node cannot decide yet.
    pub fn check(&self, caller: &Caller, action: Action, object: &str) -> Result<(), Denied> {
        let state = self.effective_state();
        let permission = required_permission(action, object);
        if state.is_open {
            // Deny writes to the audit topic even while access control is off here. The request could be forwarded to a
            // leader that has access control on, and that leader would accept it as one of this node's own audit
            // entries because it has no subject.
            let is_audit_write = permission.is_none() && action == Action::Produce;
            return if is_audit_write { Err(denied_to_all(caller, action)) } else { Ok(()) };
        }
        let Some(subject) = &caller.subject else { return Err(state.denied_to_anonymous()) };
        let (action, object) = permission.ok_or_else(|| denied_to_all(caller, action))?;
        if state.policies.has_admin(subject) {
            return Ok(());
        }
        let is_permitted = state.policies.decide(subject, action, object);
        if is_permitted { Ok(()) } else { Err(state.denied(caller, action, object)) }
    }

    /// Checks that the caller may perform `action` on a group or a transactional id.
    ///
    /// # Errors
    /// Returns [`Denied`] if the request is not permitted, or if this node cannot decide yet.
    pub fn check_named(
        &self,
        caller: &Caller,
        action: Action,
        named: Named,
        name: &str,
    ) -> Result<(), Denied> {
        let state = self.effective_state();
        if state.is_open {
            return Ok(());
        }
        let Some(subject) = &caller.subject else { return Err(state.denied_to_anonymous()) };
        let policies = &state.policies;
        let permits = |policy: &PolicyState| match policy {
            PolicyState::Off => true,
            PolicyState::InForce(rules) => {
                let is_granted = rules.permits_named(subject, action, named, name);
                policies.released.as_ref().map_or(is_granted, |released| {
                    let effect = |subject: &str| rules.named_effect(subject, action, named, name);
                    (is_granted
                        || ReleasedRules::permits_named(rules, subject, action, named, name))
                        && !released.denies_new_name(rules, subject, effect)
                })
            }
            PolicyState::Broken(_) | PolicyState::Unknown(_) => false,
        };
        if policies.has_admin(subject) || permits(&policies.cluster) && permits(&policies.files) {
            return Ok(());
        }
        Err(state.denied(caller, action, &named.object(name)))
    }

    /// Returns whether an ACL explicitly denies the caller `action` on a consumer group or a transactional id.
    pub fn denies_named(&self, caller: &Caller, action: Action, named: Named, name: &str) -> bool {
        let state = self.effective_state();
        let Some(subject) = caller.subject.as_deref().filter(|_| !state.is_open) else {
            return false;
        };
        let denies = |policy: &PolicyState| {
            matches!(policy, PolicyState::InForce(rules)
                if rules.named_effect(subject, action, named, name) == Some(Effect::Deny))
        };
        let policies = &state.policies;
        !policies.has_admin(subject) && (denies(&policies.cluster) || denies(&policies.files))
    }

    /// Returns whether the cluster's policy admits only chosen clients to a consumer group or transactional id.
    pub fn restricts(&self, named: Named, name: &str) -> bool {
        let Policies { cluster, released, .. } = &self.0.state.load().policies;
        let PolicyState::InForce(rules) = cluster else { return false };
        released.is_none() || rules.reserves(named, name)
    }

    /// Returns the lenient rules, if the upgrade from 0.5.0 is unfinished.
    pub fn released_rules(&self) -> Option<Arc<ReleasedRules>> {
        self.0.state.load().policies.released.clone()
    }

    fn released_rules_in_force(&self) -> Option<Arc<ReleasedRules>> {
        self.released_rules().filter(|_| self.goes_by_policy())
    }

    /// Records a permitted request for `finish-upgrade`, if the lenient rules are in force.
    pub fn record_use(
        &self,
        caller: &Caller,
        action: Action,
        resource: AclResourceType,
        name: &str,
    ) {
        if let Some((rules, subject)) =
            self.released_rules_in_force().zip(caller.subject.as_deref())
        {
            // A superuser needs no ACL, but its use shows that the name has a client.
            rules.record(if self.is_admin(subject) { "" } else { subject }, action, resource, name);
        }
    }

    /// Returns any object on which the caller has this permission, or `*` if there is none.
    pub fn some_object(&self, caller: &Caller, action: Action) -> String {
        let state = self.effective_state();
        let found = match (&state.policies.cluster, &caller.subject) {
            (PolicyState::InForce(evaluator), Some(subject)) => {
                evaluator.some_object(subject, action)
            }
            _ => None,
        };
        found.unwrap_or(ANYONE).to_owned()
    }

    /// Checks that the caller is authenticated, if access control requires that.
    ///
    /// # Errors
    /// [`Denied::Unauthenticated`], or [`Denied::NotKnownYet`].
    pub fn check_known(&self, caller: &Caller) -> Result<(), Denied> {
        let state = self.effective_state();
        let may_pass = state.is_open || caller.subject.is_some();
        if may_pass { Ok(()) } else { Err(state.denied_to_anonymous()) }
    }

    /// Returns what this node is waiting for before it can authorize requests, or `None` if it is ready.
    pub fn waits_for(&self) -> Option<PolicyDoubt> {
        self.effective_state().unknown()
    }

    pub fn standing(&self) -> PolicyStanding {
        if self.is_open() {
            return PolicyStanding::Off;
        }
        self.waits_for().map_or(PolicyStanding::Current, PolicyStanding::Unknown)
    }

    /// Returns the reason why this node denies every request that depends on its policies, or `None` if the policies
    /// are usable.
    pub fn rejects_all(&self) -> Option<String> {
        let state = self.effective_state();
        state.unknown().map(|doubt| doubt.to_string()).or_else(|| state.broken())
    }
}

impl ActiveAccessPolicies {
    fn unknown(&self) -> Option<PolicyDoubt> {
        let policies = [&self.policies.cluster, &self.policies.files];
        policies.iter().find_map(|policy| match policy {
            PolicyState::Unknown(doubt) => Some(*doubt),
            _ => None,
        })
    }

    fn broken(&self) -> Option<String> {
        let policies = [&self.policies.cluster, &self.policies.files];
        policies.iter().find_map(|policy| match policy {
            PolicyState::Broken(reason) => Some(format!("its policy cannot be used ({reason})")),
            _ => None,
        })
    }

    /// Returns the error for an anonymous caller. While this node does not know whether authentication is required, the
    /// error is the retriable `NotKnownYet`, because the same request may be permitted a moment later.
    fn denied_to_anonymous(&self) -> Denied {
        self.unknown()
            .map_or_else(Denied::nobody, |doubt| Denied::not_known_yet(Caller::nobody(), doubt))
    }

    fn denied(&self, caller: &Caller, action: Action, object: &str) -> Denied {
        let policies = [&self.policies.cluster, &self.policies.files];
        let subject = caller.to_string();
        if let Some(doubt) = self.unknown() {
            return Denied::not_known_yet(subject, doubt);
        }
        let reason = self.broken();
        let object = policies.iter().fold(object, |object, policy| match policy {
            PolicyState::InForce(evaluator) => evaluator.object_of(object),
            _ => object,
        });
        Denied::Forbidden { subject, action, object: truncate_object(object).to_owned(), reason }
    }
}

/// A cache of the permissions most recently granted to one stream. While the policies are unchanged, a repeated check
/// is served from the cache without evaluating them.
#[derive(Debug)]
pub struct AuthorizationCache {
    gate: Gate,
    /// The generation of the policies that gave the grants, unless those had expired.
    generation: Option<u64>,
    pub(super) granted: Vec<(Option<Arc<str>>, Action, Box<str>)>,
}

impl Clone for AuthorizationCache {
    fn clone(&self) -> Self {
        Self::new(self.gate.clone())
    }
}

impl AuthorizationCache {
    pub fn new(gate: Gate) -> Self {
        Self { generation: None, gate, granted: Vec::new() }
    }

    /// Returns the underlying gate.
    pub fn gate(&self) -> &Gate {
        &self.gate
    }

    /// Like [`Gate::check`], but uses the cache.
    ///
    /// # Errors
    /// Returns [`Denied`] if the request is not permitted, or if this node cannot decide yet.
    pub fn check(&mut self, caller: &Caller, action: Action, object: &str) -> Result<(), Denied> {
        let generation = self.gate.unexpired_generation();
        if generation.is_none() || self.generation != generation {
            self.generation = generation;
            self.granted = Vec::new();
        }
        let is_it = |granted: &(Option<Arc<str>>, Action, Box<str>)| {
            granted.1 == action && *granted.2 == *object && granted.0 == caller.subject
        };
        if self.granted.iter().any(is_it) {
            return Ok(());
        }
        self.gate.check(caller, action, object)?;
        let subject_bytes = caller.subject.as_ref().map_or(0, |subject| subject.len());
        if object.len() > TOPIC_BYTES_MAX || subject_bytes > SUBJECT_BYTES_MAX {
            return Ok(());
        }
        if self.granted.len() >= DECISIONS_MAX {
            self.granted.clear();
        }
        self.granted.push((caller.subject.clone(), action, object.into()));
        Ok(())
    }
}
