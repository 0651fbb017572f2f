//! Authenticates requests by certificate, token or password, or by a secret that the cluster's nodes share, and checks
//! their permissions. Each protocol has a table of the permissions that its methods require. Rejections go to the audit
//! log.

mod audit;
mod cached_permissions;
mod decision;
mod listing;
mod named_resources;
mod passwords;
mod provider_keys;
mod sign_in;
mod start;
#[cfg(test)]
mod tests;
mod tokens;

pub use cached_permissions::CachedPermissions;
pub use passwords::{PasswordCheckResult, is_basic};
pub use provider_keys::ProviderKeys;
pub use sign_in::{ScramExchangeAwaitingProof, alter_user};
pub use start::START_HOLD_MAX;
pub use tokens::TrustedTokenKeys;

use super::denials::AuthDenialCounters;
use super::quota::{ClientAccount, ClientQuotaIdentity};
use super::sources::AuthFailureLimiter;
use arc_swap::ArcSwapOption;
use decision::{AccessStanding, Occasion, decide};
use duramen_client::wire::peer::PeerProof;
use duramen_metadata::access::{
    AclResourceType, Action, AuditSink, AuditWriteCounts, BACKUPS, Denied, Gate, Policies,
    TokenError, truncate_object,
};
use duramen_metadata::cluster::{OnBehalf, Users};
use duramen_model::{Caller, Clock, Proof};
use duramen_observe::metrics::catalogue as metric;
use duramen_observe::metrics::{Protocol, Snapshot};
use http::Extensions;
use parking_lot::{Mutex, MutexGuard};
use passwords::{FailedSignIn, PasswordVerifier};
use slog::{Discard, Logger, o};
use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokens::{AcceptedToken, TokenCache};
use tokio::sync::Semaphore;

/// What a cluster of several nodes needs for access control.
pub const NODES_NEED_PROOF: &str = "nodes must prove their identity to each other: give all of \
    them TLS certificates, or the same gossip.key (openssl rand -hex 32, --gossip-key-file)";

/// The placeholder protocol of requests that this process made itself. No metrics are counted for it.
static INTERNAL: Protocol = Protocol { name: "internal", methods: &[] };

/// The permission that a method requires of its caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequiredAccess {
    /// No permission is required. This is for health checks.
    Nothing,
    /// The caller must be authenticated.
    Authenticated,
    /// The caller must be another node of the cluster.
    Node,
    /// The caller needs this permission on the cluster as a whole.
    Cluster(Action),
    /// The caller needs `admin`, either on the cluster or only on [`BACKUPS`].
    Backup,
    /// The caller needs this permission on the topic that the request names. The method's handler checks it.
    Topic(Action),
}

impl RequiredAccess {
    /// Returns whether a quota of requests applies. It must not keep operators from inspecting or changing the cluster.
    pub fn is_subject_to_quota(self) -> bool {
        !matches!(self, Self::Backup | Self::Cluster(Action::Admin | Action::Observe))
    }
}

/// The credentials that a request carries, which do not include its connection's certificate. Each protocol transmits
/// them in its own way.
#[derive(Debug, Clone, Copy, Default)]
pub struct Credentials<'r> {
    /// The value of the `authorization` header, such as `Bearer TOKEN`.
    pub authorization: Option<&'r [u8]>,
    /// The result of [`Authenticator::check_basic`], if the header uses the Basic scheme (see [`is_basic`]).
    pub password: Option<&'r PasswordCheckResult>,
    /// The secret with which a caller proves that it is a node with the same `gossip.key`.
    pub node_proof: Option<&'r [u8]>,
    /// Whether the request only reads `/metrics`, which stays available at a node that hears no peer.
    pub is_for_metrics: bool,
}

/// The current keys that verify tokens.
pub type SharedTokenKeys = Arc<TrustedTokenKeys>;

/// Authenticates and authorizes the requests of all ports of a node.
#[derive(Debug)]
pub struct Authenticator {
    gate: Gate,
    token_keys: SharedTokenKeys,
    passwords: PasswordVerifier,
    proof: PeerProof,
    /// Whether the ports use TLS. With TLS, another node can authenticate only by certificate, even if certificates are
    /// optional for clients.
    has_tls: bool,
    /// Whether access control was on when this node last knew. The gate cannot tell: it is also closed while a node joins
    /// an open cluster, and the node must then accept its peers to learn that.
    requires_node_proof: AtomicBool,
    clock: Arc<dyn Clock>,
    audit: Option<Arc<dyn AuditSink>>,
    verified_tokens: Mutex<TokenCache>,
    /// For each cause of a token's rejection, the monotonic time from which it may be logged again.
    token_warnings_due: Mutex<HashMap<TokenError, Duration>>,
    failures: Mutex<AuthFailureLimiter>,
    denials: AuthDenialCounters,
    /// The semaphore on which clients wait while the node starts. It has no permits, and is closed when clients may
    /// proceed.
    startup_barrier: Semaphore,
    /// The authenticator with the last known policy, which serves `/metrics` while the node cannot confirm that its
    /// policy is current.
    last_known: ArcSwapOption<Self>,
    logger: Logger,
}

impl Authenticator {
    /// Creates an authenticator that verifies tokens with `tokens`, and permissions with `gate`. `proof` is the secret
    /// that nodes send each other. Clients are held back until [`Authenticator::release_clients`].
    pub fn new(
        gate: Gate,
        tokens: SharedTokenKeys,
        proof: PeerProof,
        has_tls: bool,
        clock: Arc<dyn Clock>,
        audit: Option<Arc<dyn AuditSink>>,
        logger: Logger,
    ) -> Arc<Self> {
        let good = Mutex::default();
        let failures = Mutex::default();
        let denials = AuthDenialCounters::default();
        let passwords = PasswordVerifier::default();
        Arc::new(Self {
            gate,
            token_keys: tokens,
            passwords,
            proof,
            has_tls,
            requires_node_proof: AtomicBool::new(false),
            clock,
            audit,
            verified_tokens: good,
            token_warnings_due: Mutex::default(),
            failures,
            denials,
            startup_barrier: Semaphore::new(0),
            last_known: ArcSwapOption::empty(),
            logger,
        })
    }

    /// Creates an authenticator that accepts every request.
    pub fn open(clock: Arc<dyn Clock>) -> Arc<Self> {
        let gate = Gate::default();
        let tokens = SharedTokenKeys::default();
        let proof = PeerProof::default();
        let open = Self::new(gate, tokens, proof, false, clock, None, Logger::root(Discard, o!()));
        open.release_clients();
        open
    }

    /// Sets the last known policies and users, which authorize `/metrics` while this node cannot confirm that they are
    /// current. Pass `None` once the node has confirmed its policy.
    pub fn set_last_known(&self, known: Option<(Policies, Arc<Users>)>) {
        self.last_known.store(known.map(|(policies, users)| {
            let last = Self::new(
                Gate::new(policies),
                Arc::clone(&self.token_keys),
                self.proof.clone(),
                self.has_tls,
                Arc::clone(&self.clock),
                self.audit.clone(),
                self.logger.clone(),
            );
            last.set_users(Some(users));
            last
        }));
    }

    /// Returns the authenticator for `/metrics`, which falls back to the last known policy. A node that cannot reach a
    /// majority rejects all other requests, but its metrics must stay available so that monitoring shows the problem.
    pub fn for_metrics(self: Arc<Self>) -> Arc<Self> {
        self.last_known.load_full().unwrap_or(self)
    }

    /// Whether access control is off.
    pub fn is_open(&self) -> bool {
        self.gate.is_open()
    }

    /// Sets whether callers must prove that they are nodes even if this node has neither TLS nor a `gossip.key`.
    pub fn require_node_proof(&self, is_required: bool) {
        self.requires_node_proof.store(is_required, Ordering::Release);
    }

    fn requires_node_proof(&self) -> bool {
        self.requires_node_proof.load(Ordering::Acquire)
    }

    /// Returns the secret with which this node authenticates itself to other nodes.
    pub fn proof(&self) -> &PeerProof {
        &self.proof
    }

    /// Authenticates a request by its token or password, or by its connection if it has neither.
    ///
    /// # Errors
    /// Fails if access control is on and the token or password is invalid, or too many attempts from that address have
    /// failed.
    pub fn authenticate(
        self: &Arc<Self>,
        credentials: Credentials<'_>,
        connection: &Caller,
        peer: SocketAddr,
        (protocol, call): (&'static Protocol, &str),
    ) -> Result<CallerAuthorizer, Denied> {
        let mut auth = CallerAuthorizer {
            authenticator: Some(Arc::clone(self)),
            caller: connection.clone(),
            token: None,
            user_generation: None,
            is_node: match connection.proof {
                // If the connection has a certificate, ignore the nodes' shared key, which is weaker evidence.
                Proof::Certificate => connection.peer.is_some(),
                _ => !self.has_tls && self.proof.accepts(credentials.node_proof),
            },
            has_certificate: connection.proof == Proof::Certificate,
            is_client: connection.peer.is_none() || connection.subject.is_some(),
            is_relayed: false,
            signs_in_again: false,
            account: None,
            origin: Arc::new((peer, protocol, call.into())),
        };
        let proved = match (credentials.password, credentials.authorization) {
            (Some(password_result), _) => password_result.clone().map(|user| {
                auth.user_generation = Some(user.generation);
                user.name
            }),
            (None, Some(header)) => {
                let token = self.accept_token(header, peer.ip(), credentials.is_for_metrics);
                token.map_err(FailedSignIn::from).map(|(subject, token)| {
                    auth.token = Some(token);
                    subject
                })
            }
            (None, None) => return Ok(auth),
        };
        match proved {
            Ok(name) => {
                auth.caller = Caller { subject: Some(name), proof: Proof::Token, peer: None }
            }
            Err(failed) => {
                if matches!(failed.denied, Denied::Unauthenticated { .. }) {
                    self.denials.record_failed_authentication(protocol);
                }
                // Invalid credentials only fail the request while access control is on.
                if !self.gate.is_open() {
                    return Err(auth.record_failed_sign_in(failed));
                }
            }
        }
        Ok(auth)
    }

    fn standing(&self) -> AccessStanding {
        AccessStanding { policy: self.gate.standing(), time: self.clock.trust() }
    }

    /// Rejects a sign-in attempt if too many attempts from `source` have failed with the same user name or token.
    fn check_failure_limit(&self, source: IpAddr, name: Option<&str>) -> Result<(), Denied> {
        let now = self.clock.monotonic();
        match self.failures().retry_delay(source, name, now) {
            Duration::ZERO => Ok(()),
            retry_after => Err(Denied::TooOften { retry_after }),
        }
    }

    fn failures(&self) -> MutexGuard<'_, AuthFailureLimiter> {
        self.failures.lock()
    }

    /// Returns the counters of rejected requests.
    pub fn denials(&self) -> &AuthDenialCounters {
        &self.denials
    }

    /// Adds the authenticator's metrics to a snapshot.
    pub fn collect_metrics(&self, snapshot: &mut Snapshot, protocols: &[&'static Protocol]) {
        self.denials.collect_metrics(snapshot, protocols);
        let (remembered, forgotten) = {
            let failures = self.failures();
            (failures.tracked_count(), failures.evicted_count())
        };
        let AuditWriteCounts { written, lost } =
            self.audit.as_ref().map(|audit| audit.counts()).unwrap_or_default();
        for (family, labels, value) in [
            (&metric::FAILING_SOURCES, &[][..], remembered as f64),
            (&metric::FORGOTTEN_SOURCES, &[], forgotten as f64),
            (&metric::POLICY_GENERATION, &[], self.gate.in_force() as f64),
            (&metric::ENFORCED, &[], f64::from(!self.gate.is_open())),
            (&metric::PROVIDER_KEYS_AGE, &[], self.provider_keys_age().as_secs_f64()),
            (&metric::AUDIT_LINES, &["written"], written as f64),
            (&metric::AUDIT_LINES, &["lost"], lost as f64),
        ] {
            snapshot.number(family, labels, value);
        }
    }
}

/// The caller of a request, with the means to check its permissions. It is stored in the request's extensions.
#[derive(Debug, Clone)]
pub struct CallerAuthorizer {
    /// The authenticator, or `None` if this process made the request itself.
    authenticator: Option<Arc<Authenticator>>,
    caller: Caller,
    token: Option<AcceptedToken>,
    /// The generation of the user whose password was verified. It is compared with the current one to detect a password
    /// change.
    user_generation: Option<u64>,
    /// Whether the caller is another node, which may forward its clients' requests.
    is_node: bool,
    /// Whether the connection has a client certificate. If so, only the certificate decides whether the caller is a
    /// node.
    has_certificate: bool,
    /// Whether the caller may act as a client. This is false for a node-only certificate, even with a token.
    is_client: bool,
    /// Whether another node makes the request on the caller's behalf.
    is_relayed: bool,
    /// See [`CallerAuthorizer::signing_in_again`].
    signs_in_again: bool,
    /// The account for the request's traffic, if the caller is a client that is connected to this node.
    account: Option<ClientAccount>,
    /// The caller's address, the port's protocol, and the method.
    origin: Arc<(SocketAddr, &'static Protocol, Box<str>)>,
}

impl CallerAuthorizer {
    /// Returns the authorizer that is stored in a request's extensions. A request without one did not pass through an
    /// authenticator, so it was made by this process.
    pub fn of(extensions: &Extensions) -> Self {
        extensions.get().cloned().unwrap_or_else(|| Self {
            authenticator: None,
            caller: Caller::nobody(),
            token: None,
            user_generation: None,
            is_node: false,
            has_certificate: false,
            is_client: true,
            is_relayed: false,
            signs_in_again: false,
            account: None,
            origin: Arc::new((SocketAddr::from(([0, 0, 0, 0], 0)), &INTERNAL, "".into())),
        })
    }

    /// Returns the caller's identity, which is anonymous if the caller has not authenticated.
    pub fn caller(&self) -> &Caller {
        &self.caller
    }

    /// Authenticates this connection with an access token, and returns the context of the token's subject.
    ///
    /// # Errors
    /// Returns the errors of [`Authenticator::authenticate`].
    pub fn with_token(&self, token: &str) -> Result<Self, Denied> {
        let authorization = format!("Bearer {token}");
        self.with_credentials(Credentials {
            authorization: Some(authorization.as_bytes()),
            ..Credentials::default()
        })
    }

    fn with_credentials(&self, credentials: Credentials<'_>) -> Result<Self, Denied> {
        let Some(authenticator) = &self.authenticator else { return Ok(self.clone()) };
        let (peer, protocol, call) = &*self.origin;
        authenticator.authenticate(credentials, &self.caller, *peer, (protocol, call))
    }

    /// Returns an authorizer for the client `named`, if the caller is another node that acts on that client's behalf.
    /// For other callers, the name is ignored.
    #[must_use]
    pub fn relayed_for(self, named: &str) -> Self {
        if !self.is_node {
            return self;
        }
        let subject = (!named.is_empty()).then(|| named.into());
        let caller = Caller { subject, ..Caller::nobody() };
        Self {
            caller,
            token: None,
            user_generation: None,
            is_node: false,
            is_client: true,
            is_relayed: true,
            ..self
        }
    }

    /// Makes requests in progress fail with a retriable error when the credentials stop being valid. This suits Kafka's
    /// clients, which sign in again on a new connection, but take every authorization error as final.
    #[must_use]
    pub fn signing_in_again(self) -> Self {
        Self { signs_in_again: true, ..self }
    }

    /// Returns whether another node makes the request on this client's behalf.
    pub fn is_relayed(&self) -> bool {
        self.is_relayed
    }

    /// Returns the client whose quota to charge, or `None` if another node or this process made the request.
    pub(super) fn quota_client(&self) -> Option<(ClientQuotaIdentity, &'static Protocol)> {
        if self.authenticator.is_none() || self.is_node {
            return None;
        }
        let (peer, protocol, _) = &*self.origin;
        Some((ClientQuotaIdentity::of(self.caller.subject.as_ref(), peer.ip()), protocol))
    }

    /// Returns the caller's address and protocol, if it is a client that is connected to this node.
    pub(super) fn direct_client(&self) -> Option<(IpAddr, &'static Protocol)> {
        let (peer, protocol, _) = &*self.origin;
        let is_direct = self.authenticator.is_some() && !self.is_node && !self.is_relayed;
        is_direct.then_some((peer.ip(), protocol))
    }

    /// Returns whether callers are believed when they claim to be nodes. That is so in an open cluster without TLS or a
    /// `gossip.key`.
    pub fn may_claim_to_be_node(&self) -> bool {
        let needs_proof = |known: &Arc<Authenticator>| {
            known.has_tls || known.proof.is_set() || known.requires_node_proof()
        };
        !self.has_certificate && !self.authenticator.as_ref().is_some_and(needs_proof)
    }

    pub fn account(&self) -> Option<&ClientAccount> {
        self.account.as_ref()
    }

    pub(super) fn set_account(&mut self, account: ClientAccount) {
        self.account = Some(account);
    }

    /// Whether access control is on.
    pub fn is_access_control_on(&self) -> bool {
        self.authenticator.as_ref().is_some_and(|authenticator| !authenticator.gate.is_open())
    }

    /// Checks that the caller may act as a client.
    ///
    /// # Errors
    /// Returns [`Denied::OnlyNode`] if the caller's certificate is only valid for a node.
    pub fn check_is_client(&self) -> Result<(), Denied> {
        if self.is_client {
            Ok(())
        } else {
            Err(self.record_denial(Denied::OnlyNode, "be a client"))
        }
    }

    /// Checks the permission that a method requires. Topic permissions are left to the method's handler.
    ///
    /// # Errors
    /// Returns [`Denied`] if the caller does not have the required access.
    pub fn check_required_access(&self, needed: RequiredAccess) -> Result<(), Denied> {
        match needed {
            RequiredAccess::Nothing => Ok(()),
            RequiredAccess::Authenticated | RequiredAccess::Topic(_) if self.is_node => Ok(()),
            RequiredAccess::Authenticated | RequiredAccess::Topic(_) => self.check_authenticated(),
            RequiredAccess::Cluster(action) => self.check(action, duramen_metadata::access::ANYONE),
            RequiredAccess::Backup if self.may(Action::Admin, BACKUPS) => Ok(()),
            RequiredAccess::Backup => self.check(Action::Admin, duramen_metadata::access::ANYONE),
            RequiredAccess::Node => {
                if self.is_node {
                    return Ok(());
                }
                if self.has_certificate {
                    let subject = self.caller.to_string();
                    return Err(self.record_denial(Denied::NotNode { subject }, "be a node"));
                }
                // A caller that used a password, or that has no certificate on a TLS port, is never treated as a node,
                // whatever the ACLs grant it.
                if self.user_generation.is_some() || self.has_tls() {
                    let denied = Denied::Forbidden {
                        subject: self.caller.to_string(),
                        action: Action::Peer,
                        object: duramen_metadata::access::ANYONE.into(),
                        reason: Some("only nodes may call this".into()),
                    };
                    return Err(self.record_denial(denied, "be a node"));
                }
                let Some(authenticator) = &self.authenticator else { return Ok(()) };
                let has_secret = authenticator.proof.is_set();
                if !has_secret && self.caller.subject.is_none() {
                    if !authenticator.requires_node_proof() {
                        return Ok(());
                    }
                    let reason = format!("access control is on, so {NODES_NEED_PROOF}");
                    return Err(self.record_denial(Denied::unauthenticated(reason), "be a node"));
                }
                // Without access control, every client has all client permissions, but those do not include calls
                // between nodes.
                if has_secret && !self.is_access_control_on() {
                    let reason = "only nodes may call this, and the caller does not show that it \
                                has the gossip.key of this cluster: give it the same --gossip-key-file";
                    return Err(self.record_denial(Denied::unauthenticated(reason), "be a node"));
                }
                self.check(Action::Peer, duramen_metadata::access::ANYONE)
            }
        }
    }

    /// Returns whether this node has neither a certificate nor a secret with which nodes prove their identity.
    pub fn lacks_node_authentication(&self) -> bool {
        self.authenticator.as_ref().is_some_and(|it| !it.has_tls && !it.proof.is_set())
    }

    /// Returns whether this node accepts a provider's accounts whose names change when the upgrade from 0.5.0 finishes.
    pub fn renames_provider_accounts(&self) -> bool {
        self.authenticator.as_ref().is_some_and(|it| it.token_keys.have_released_names())
    }

    fn has_tls(&self) -> bool {
        self.authenticator.as_ref().is_some_and(|authenticator| authenticator.has_tls)
    }

    fn check_authenticated(&self) -> Result<(), Denied> {
        let Some(authenticator) = &self.authenticator else { return Ok(()) };
        let known = self
            .recheck_credentials(Occasion::Request)
            .and_then(|()| authenticator.gate.check_known(&self.caller));
        known.map_err(|denied| self.record_denial(denied, "authenticate"))
    }

    /// Checks that the request's token or password, if it has one, is still valid.
    fn check_credentials_valid(&self) -> Result<(), Denied> {
        let occasion =
            if self.signs_in_again { Occasion::RequestOfRenewingClient } else { Occasion::Request };
        self.recheck_credentials(occasion)
    }

    fn recheck_credentials(&self, occasion: Occasion) -> Result<(), Denied> {
        let Some(authenticator) = &self.authenticator else { return Ok(()) };
        let credential = match (self.user_generation, &self.token) {
            (Some(generation), _) => authenticator.examine_password(self.name(), generation),
            (None, Some(token)) => authenticator.examine_token(token),
            (None, None) => return Ok(()),
        };
        decide(authenticator.standing(), occasion, credential)
    }

    /// Checks that the caller has a permission.
    ///
    /// # Errors
    /// Returns [`Denied`] if the caller may not perform `action` on `object`.
    pub fn check(&self, action: Action, object: &str) -> Result<(), Denied> {
        let Some(authenticator) = &self.authenticator else { return Ok(()) };
        let decision = self
            .check_credentials_valid()
            .and_then(|()| authenticator.gate.check(&self.caller, action, object));
        decision.map_err(|denied| {
            self.record_denial(denied, &format!("{action} {}", truncate_object(object)))
        })?;
        if matches!(action, Action::Alter | Action::AlterConfigs) {
            authenticator.gate.record_use(&self.caller, action, AclResourceType::Topic, object);
        }
        Ok(())
    }

    /// Returns whether the caller has a permission. A denial is not recorded in the metrics or the audit log.
    pub fn may(&self, action: Action, object: &str) -> bool {
        self.authenticator.as_ref().is_none_or(|authenticator| {
            self.check_credentials_valid().is_ok()
                && authenticator.gate.check(&self.caller, action, object).is_ok()
        })
    }

    /// Checks whether `subject`, rather than the caller, would be allowed to perform `action` on `object`.
    ///
    /// # Errors
    /// [`Denied`].
    pub fn check_as(&self, subject: &str, action: Action, object: &str) -> Result<(), Denied> {
        let caller = Caller { subject: Some(subject.into()), ..Caller::nobody() };
        let gate = self.authenticator.as_ref().map(|authenticator| &authenticator.gate);
        gate.map_or(Ok(()), |gate| gate.check(&caller, action, object))
    }

    /// Explains an authorization decision that does not follow from the cluster's ACLs alone, for example one based on
    /// `access.admins`. Returns an empty string for any other decision. See [`Gate::ground`].
    pub fn explain_decision(&self, subject: &str, action: Action, object: &str) -> String {
        let gate = self.authenticator.as_ref().map(|authenticator| &authenticator.gate);
        gate.and_then(|gate| gate.ground(subject, action, object)).unwrap_or_default()
    }

    /// Returns a human-readable description of the access policy that this node applies; see [`Gate::basis`]. Returns
    /// an empty string for a request that this process made itself.
    pub fn describe_policy_source(&self, on: bool, generation: u64) -> String {
        self.authenticator
            .as_ref()
            .map_or_else(String::new, |authenticator| authenticator.gate.basis(on, generation))
    }

    /// Waits until this generation of the cluster's policy is in force on this node, at most for `time`.
    pub async fn wait_for_policy(&self, generation: u64, time: Duration) {
        if let Some(authenticator) = &self.authenticator {
            // A timeout is not an error, because the policy change has already been committed.
            let _ = tokio::time::timeout(time, authenticator.gate.until(generation)).await;
        }
    }

    /// Returns the caller's name, as it is sent with a forwarded request.
    pub fn name(&self) -> &str {
        self.caller.subject.as_deref().unwrap_or_default()
    }

    /// Returns the client on whose behalf a command is made, so that its permission can be checked again when the
    /// command is applied. Returns `None` for commands of this process, and of administrators listed in this node's
    /// settings.
    pub fn on_behalf(&self) -> Option<OnBehalf> {
        let gate = &self.authenticator.as_ref()?.gate;
        let subject = self.caller.subject.as_deref();
        if subject.is_some_and(|subject| gate.is_admin(subject)) {
            return None;
        }
        Some(OnBehalf { subject: subject.map(Into::into), always: gate.goes_by_policy() })
    }
}
