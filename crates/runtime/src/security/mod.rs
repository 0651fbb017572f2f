//! Enforces the cluster's access policy, users and quotas, and the node's own policy files. `AccessControlManager` keeps
//! them current from a task on the control thread, which is supervised like a front end.
//!
//! A node that does not know the current policy denies requests:
//!
//! - A marker file in the data directory records that access control was last known to be on. A node that restarts with
//!   this file denies requests until its catalogue is current, and so does a node that joins a cluster.
//! - Any other member may have missed `acl on`. It makes clients wait until its catalogue is current, but for at most
//!   [`START_HOLD_MAX`], because a cluster without access control serves reads without a majority.
//! - A node that is cut off from the controller's leader denies requests after `access.stale_after`, because its policy
//!   may be out of date. The gate knows that deadline too, so it also holds while this task cannot run.
//!
//! The ACLs themselves are in [`duramen_metadata::access`]. `certificates.rs` reloads the node's certificates,
//! `provider_keys.rs` fetches the identity provider's keys, and `audit.rs` copies its audit log to a topic.

pub mod audit;
pub mod certificates;
pub(crate) mod freshness;
mod provider_keys;
mod revocations;
pub mod start;

use crate::tree::task;
use duramen_api::control::ControlApi;
use duramen_client::wire::peer::PeerProof;
use duramen_guards::tls::FileStamp;
use duramen_metadata::access::{
    AuditSink, Evaluator, Gate, Policies, PolicyDoubt, PolicyState, ReleasedRules,
    RequiredTokenClaims, TokenKeys,
};
use duramen_metadata::cluster::Catalogue;
use duramen_model::{Clock, Feature};
use duramen_net::authenticator::{
    Authenticator, START_HOLD_MAX, SharedTokenKeys, TrustedTokenKeys,
};
use duramen_net::quota::ClientQuotaEnforcer;
use duramen_ops::audit::AuditLog;
use duramen_ops::data_dir::{DataDir, sync_directory};
use duramen_ops::settings::{AccessSettings, ClientCertificates, Settings};
use duramen_supervision::Supervisor;
use freshness::{CatalogueFreshnessMonitor, LastConfirmation};
use futures_util::future::{Fuse, FusedFuture, FutureExt};
use provider_keys::ProviderKeyFetcher;
use slog::{Logger, error, info, warn};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};
use tokio::sync::watch;
use tokio::time::Instant;

/// The interval at which the node checks whether its policy and key files have changed.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long the node waits for the marker file to be synced before it enforces access control anyway.
const MARKER_WAIT_MAX: Duration = Duration::from_millis(500);
/// The name of the marker file that exists in the data directory while access control is on.
pub const ACCESS_MARKER_FILE: &str = "ACCESS";
/// The name of the marker file that exists while the node has policy files. It tells `duramen recover` about them.
pub const FILES_MARKER_FILE: &str = "POLICY_FILES";

/// Holds a node's authenticator, and keeps the access policies and token keys that the node enforces up to date.
#[derive(Debug, Clone)]
pub struct AccessControlManager {
    pub authenticator: Arc<Authenticator>,
    pub gate: Gate,
    tokens: SharedTokenKeys,
    key_fetcher: Option<ProviderKeyFetcher>,
    settings: AccessSettings,
    directory: PathBuf,
    clock: Arc<dyn Clock>,
    /// Whether access control may be on at startup, in which case requests are denied until the catalogue is current.
    starts_unknown: bool,
    /// The deadline until which clients must wait for a current catalogue. It is set if access control was last known
    /// to be off, because it may have been turned on while the node was down.
    clients_wait_until: Option<Instant>,
    /// The time from which a restarted member that is still not current authorizes `/metrics` with its saved policy.
    /// The delay lets it replay the controller's log first, because a part of that log may have much older ACLs.
    saved_policy_from: Option<Instant>,
    /// The rules that hold while the cluster's upgrade from 0.5.0 is unfinished. A mirror has no upgrade to finish.
    released_rules: Option<Arc<ReleasedRules>>,
    logger: Logger,
}

/// What this node currently knows about the cluster's access policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AccessPolicyStatus {
    Off,
    On,
    Unknown,
    /// Like `Unknown`, for a member that has restarted during an outage. Its saved policy authorizes only `/metrics`.
    Saved,
    /// Access control was last known to be off, but may have been turned on since. Clients wait until this node's
    /// catalogue is current.
    Awaited,
    /// Access control is on, but this node's copy of the policy may be out of date.
    Doubtful,
}

/// The metadata of the casbin model, policy and token key files, which is compared to detect that a file has changed.
type FileStamps = [Option<FileStamp>; 3];

impl AccessControlManager {
    /// Creates the access state of a starting node. If access control may be on, requests are denied until the policy
    /// is known.
    pub fn new(
        settings: &Settings,
        data_dir: &DataDir,
        is_mirror: bool,
        clock: &Arc<dyn Clock>,
        audit: &AuditLog,
        logger: Logger,
    ) -> Self {
        let directory = data_dir.path().to_owned();
        let is_new = settings.gossip.joins() && data_dir.cluster().is_none();
        let enabled = is_enabled(settings);
        let is_protected = start::is_protected(settings);
        // A mirror's catalogue says whether its copies are protected, and it has one as soon as it has copies.
        let has_copies = is_mirror && !matches!(data_dir.mirror(), Ok(None));
        let starts_unknown =
            enabled || is_new || has_copies || directory.join(ACCESS_MARKER_FILE).exists();
        let clients_wait = !starts_unknown && data_dir.cluster().is_some();
        let clients_wait_until = clients_wait.then(|| Instant::now() + START_HOLD_MAX);
        let gate = Gate::with_clock(Arc::clone(clock));
        let key_fetcher =
            ProviderKeyFetcher::open(&settings.access, &directory, &gate, clock, &logger);
        let provider = key_fetcher.as_ref().map(|fetcher| Arc::clone(&fetcher.keys));
        let tokens = Arc::new(TrustedTokenKeys { provider, ..TrustedTokenKeys::default() });
        let proof = peer_proof(settings);
        let audit = Some(Arc::new(audit.clone()) as Arc<dyn AuditSink>);
        let has_tls = settings.tls.is_on();
        let authenticator = Authenticator::new(
            gate.clone(),
            Arc::clone(&tokens),
            proof,
            has_tls,
            Arc::clone(clock),
            audit,
            logger.clone(),
        );
        if !clients_wait {
            authenticator.release_clients();
        }
        authenticator.set_users(None);
        authenticator.require_node_proof(is_protected);
        let settings = AccessSettings { enabled, ..settings.access.clone() };
        let clock = Arc::clone(clock);
        let access = Self {
            authenticator,
            gate,
            tokens,
            key_fetcher,
            settings,
            directory,
            clock,
            starts_unknown,
            clients_wait_until,
            saved_policy_from: data_dir.cluster().map(|_| Instant::now() + START_HOLD_MAX),
            released_rules: (!is_mirror).then(Arc::default),
            logger,
        };
        let _read_again_soon = access.read_tokens();
        let state = access.policy_status(false, false, false);
        access.gate.set(access.policies(state, &Catalogue::default()));
        access
    }

    /// Spawns the tasks that keep the access policy and the token keys up to date, as children of `root`.
    pub fn spawn(
        self,
        root: &Supervisor,
        control: Arc<dyn ControlApi>,
        quotas: ClientQuotaEnforcer,
    ) {
        if let Some(fetcher) = self.key_fetcher.clone() {
            fetcher.spawn(root);
        }
        let last_confirmation = LastConfirmation::default();
        // Mark the task as vital, so that the node exits if it keeps crashing. Without the task, the node would keep
        // granting permissions that have been revoked.
        task::spawn(&root.vital(), "access", move || {
            let (sender, doubts) = watch::channel(false);
            let confirmations = last_confirmation.subscribe();
            let follow =
                self.clone().follow(Arc::clone(&control), quotas.clone(), doubts, confirmations);
            let doubt = self.clone().watch_staleness(
                Arc::clone(&control),
                last_confirmation.clone(),
                sender,
            );
            async {
                tokio::select! {
                    // After a restart, staleness must be known before the policy is applied.
                    biased;
                    () = doubt => {}
                    () = follow => {}
                }
            }
        });
    }

    /// Returns whether access control is enabled by the node's settings or by this catalogue.
    fn is_on(&self, catalogue: &Catalogue) -> bool {
        let lacks_policy = catalogue.access.needs_policy && self.settings.policy_file.is_none();
        self.settings.enabled || catalogue.access.is_on || lacks_policy
    }

    fn policy_status(
        &self,
        has_loaded: bool,
        is_on: bool,
        is_doubtful: bool,
    ) -> AccessPolicyStatus {
        let clients_wait = || self.clients_wait_until.is_some_and(|until| Instant::now() < until);
        let uses_saved = || self.saved_policy_from.is_some_and(|from| Instant::now() >= from);
        match (has_loaded, is_on) {
            (true, true) if is_doubtful => AccessPolicyStatus::Doubtful,
            (true, true) => AccessPolicyStatus::On,
            (true, false) => AccessPolicyStatus::Off,
            (false, true) if uses_saved() => AccessPolicyStatus::Saved,
            (false, is_on) if is_on || self.starts_unknown => AccessPolicyStatus::Unknown,
            (false, _) if clients_wait() => AccessPolicyStatus::Awaited,
            (false, _) => AccessPolicyStatus::Off,
        }
    }

    /// While access control is on, publishes through `sender` whether this node's catalogue, and therefore its access
    /// policy, may be out of date. Does nothing if `access.stale_after` is not set.
    async fn watch_staleness(
        self,
        control: Arc<dyn ControlApi>,
        last_confirmation: LastConfirmation,
        sender: watch::Sender<bool>,
    ) {
        let clock = Arc::clone(&self.clock);
        match self.settings.stale_after {
            Some(stale_after) => {
                let matters = |catalogue: &Catalogue| self.is_on(catalogue);
                CatalogueFreshnessMonitor {
                    stale_after,
                    must_be_current: matters,
                    last_confirmation,
                    control,
                    clock,
                }
                .watch(sender)
                .await;
            }
            None => std::future::pending().await,
        }
    }

    async fn follow(
        self,
        control: Arc<dyn ControlApi>,
        quotas: ClientQuotaEnforcer,
        mut doubts: watch::Receiver<bool>,
        mut confirmations: watch::Receiver<Option<Duration>>,
    ) {
        let mut catalogues = control.watch();
        let mut known = None;
        let mut known_users = None;
        let mut saved_is_on = None;
        let mut marker_update = pin!(Fuse::terminated());
        loop {
            // A confirmation is published after the image that it covers, and holds for all later ones.
            let confirmed_at = *confirmations.borrow_and_update();
            let image = catalogues.borrow_and_update().clone();
            let (catalogue, has_loaded) = (Arc::clone(image.catalogue()), image.has_loaded());
            let is_on = self.is_on(&catalogue);
            let doubtful = *doubts.borrow_and_update();
            let version = (catalogue.access.generation, catalogue.supports(Feature::StrictAccess));
            let state = self.policy_status(has_loaded, is_on, doubtful);
            // Apply the quotas even if they may be stale, which is better than having none. Apply them before the
            // users, because a request that changes a quota completes once the users' new generation is in effect.
            let users = Arc::clone(&catalogue.users);
            quotas.set_users(&catalogue.quotas);
            let users = (has_loaded && state != AccessPolicyStatus::Doubtful).then_some(users);
            let users_generation = users.as_ref().map(|users| users.generation);
            let has_other_users =
                std::mem::replace(&mut known_users, users_generation) != users_generation;
            self.authenticator.set_users(users);
            let stamps = self.stamps();
            // Reload the policy only if its inputs have changed. Other changes of the catalogue do not affect it.
            if known != Some((state, version, stamps)) {
                let step = task::TracedTaskStep::named("LoadPolicy");
                // Read the keys in the first iteration too, because the files may have changed since startup.
                if known.is_none_or(|(_, _, before)| before != stamps) {
                    // Warn here rather than in `new`, so that each warning is logged once.
                    if let Some(keys) = self.read_tokens() {
                        warn_of_keys(&self.settings, &keys, &self.logger);
                    }
                }
                // Update the `ACCESS` file before the policy takes effect, so that the node knows whether access
                // control is on even if it restarts right afterwards.
                if has_loaded && saved_is_on != Some(is_on) && marker_update.is_terminated() {
                    marker_update.set(self.update_marker(is_on).fuse());
                    // A stalled disk must not freeze the policy, so a slow update continues beside this loop.
                    let saved = tokio::time::timeout(MARKER_WAIT_MAX, &mut marker_update).await;
                    saved_is_on = saved.ok().flatten();
                }
                if has_loaded {
                    let is_protected = is_on || self.settings.policy_file.is_some();
                    self.authenticator.require_node_proof(is_protected);
                }
                self.apply(state, &catalogue).await;
                let is_open_start = known
                    .is_none_or(|(was, ..)| was == AccessPolicyStatus::Awaited)
                    && matches!(state, AccessPolicyStatus::Off | AccessPolicyStatus::Awaited);
                if !is_open_start {
                    info!(self.logger, "the access policy was loaded"; "cluster" => ?state,
                        "files" => self.settings.policy_file.is_some());
                }
                if state == AccessPolicyStatus::On
                    && catalogue.access.needs_policy
                    && !self.settings.enabled
                {
                    warn!(self.logger, "access control is on, because the records come from a \
                        cluster that may have had it"; "advice" => "admit clients with \
                        access.model_file and access.policy_file, or with access.admins");
                }
                known = Some((state, version, stamps));
                step.end(true);
            } else if has_other_users {
                // Only the users have changed. Apply the same policy again, because that makes open streams recheck
                // their user as well as their permissions.
                self.apply(state, &catalogue).await;
            }
            // Extend the expiry last, so that a confirmation never prolongs the policy that it has replaced.
            self.gate.set_expiry(self.policy_expiry(state, confirmed_at));
            if state != AccessPolicyStatus::Awaited {
                self.authenticator.release_clients();
            }
            tokio::select! {
                changed = catalogues.changed() => if changed.is_err() { return },
                changed = doubts.changed() => if changed.is_err() { return },
                changed = confirmations.changed() => if changed.is_err() { return },
                saved = &mut marker_update => {
                    saved_is_on = saved;
                    if saved != Some(is_on) {
                        known = None; // makes the next iteration update the marker again
                    }
                }
                () = self.wait_for_next_check(state, is_on) => {}
            }
        }
    }

    /// Returns the monotonic time at which the applied policy expires, or `None` if it does not.
    fn policy_expiry(
        &self,
        state: AccessPolicyStatus,
        confirmed_at: Option<Duration>,
    ) -> Option<Duration> {
        match state {
            AccessPolicyStatus::On | AccessPolicyStatus::Doubtful => {
                Some(confirmed_at? + self.settings.stale_after?)
            }
            _ => None,
        }
    }

    /// Updates the marker file on a blocking thread, because the control thread must stay responsive to detect a hung
    /// disk. Returns the saved value, or `None` if the update failed.
    async fn update_marker(&self, is_on: bool) -> Option<bool> {
        let directory = self.directory.clone();
        let has_files = self.settings.policy_file.is_some();
        let saved = task::blocking(move || {
            set_mark(&directory, ACCESS_MARKER_FILE, is_on)?;
            set_mark(&directory, FILES_MARKER_FILE, has_files)
        })
        .await;
        if let Err(error) = &saved {
            warn!(self.logger, "cannot save for the next start whether access control is on";
                "file" => %self.directory.join(ACCESS_MARKER_FILE).display(), "error" => %error);
        }
        saved.is_ok().then_some(is_on)
    }

    /// Resolves when the files are due for a check, or when time alone changes the result of `policy_status`.
    async fn wait_for_next_check(&self, state: AccessPolicyStatus, is_on: bool) {
        let state_ends_at = match state {
            AccessPolicyStatus::Awaited => self.clients_wait_until,
            AccessPolicyStatus::Unknown if is_on => self.saved_policy_from,
            _ => None,
        };
        let files_due_at = self.names_files().then(|| Instant::now() + POLL_INTERVAL);
        match state_ends_at.into_iter().chain(files_due_at).min() {
            Some(at) => tokio::time::sleep_until(at).await,
            None => std::future::pending().await,
        }
    }

    async fn apply(&self, state: AccessPolicyStatus, catalogue: &Arc<Catalogue>) {
        let is_doubtful = matches!(state, AccessPolicyStatus::Doubtful | AccessPolicyStatus::Saved)
            && catalogue.is_founded();
        let manager = self.clone();
        let users = Arc::clone(&catalogue.users);
        let catalogue = Arc::clone(catalogue);
        let building = task::blocking_if_large(catalogue.access.policy.count(), move || {
            let policies = |state| manager.policies(state, &catalogue);
            (is_doubtful.then(|| policies(AccessPolicyStatus::On)), policies(state))
        });
        let (last_known, current) = building.await;
        self.authenticator.set_last_known(last_known.map(|policies| (policies, users)));
        self.gate.set(current);
    }

    fn policies(&self, state: AccessPolicyStatus, catalogue: &Catalogue) -> Policies {
        let cluster = match state {
            AccessPolicyStatus::Off => PolicyState::Off,
            AccessPolicyStatus::Unknown
            | AccessPolicyStatus::Saved
            | AccessPolicyStatus::Awaited => PolicyState::Unknown(PolicyDoubt::Loading),
            AccessPolicyStatus::Doubtful => PolicyState::Unknown(PolicyDoubt::Stale),
            AccessPolicyStatus::On => self.state_of(
                Evaluator::of(&catalogue.access.policy).map_err(|error| error.to_string()),
            ),
        };
        let files = evaluator_of_files(&self.settings)
            .map_or(PolicyState::Off, |evaluator| self.state_of(evaluator));
        Policies {
            cluster,
            generation: catalogue.access.generation,
            files,
            admins: self.settings.admins.iter().cloned().collect(),
            released: self
                .released_rules
                .clone()
                .filter(|_| catalogue.is_founded() && !catalogue.supports(Feature::StrictAccess)),
        }
    }

    fn state_of(&self, evaluator: Result<Evaluator, String>) -> PolicyState {
        evaluator.map_or_else(
            |reason| {
                self.authenticator.denials().unusable_files.one();
                error!(self.logger, "the policy cannot be used: everything is denied";
                    "reason" => &reason);
                PolicyState::Broken(reason)
            },
            PolicyState::InForce,
        )
    }

    /// Loads and installs the keys that verify tokens. Returns `None` if no key file is configured or the file is
    /// unusable. In both cases, the node accepts no tokens of `access.token_issuer`.
    fn read_tokens(&self) -> Option<Arc<TokenKeys>> {
        let keys = keys_of_tokens(&self.settings)?;
        let keys = keys.inspect_err(|reason| {
            self.authenticator.denials().unusable_files.one();
            error!(self.logger, "no token is accepted"; "issuer" => &self.settings.token_issuer,
                "reason" => reason);
        });
        let keys = keys.ok().map(Arc::new);
        self.tokens.file.store(keys.clone());
        keys
    }

    fn names_files(&self) -> bool {
        let AccessSettings { model_file, policy_file, token_keys_file, .. } = &self.settings;
        [model_file, policy_file, token_keys_file].into_iter().any(Option::is_some)
    }

    fn stamps(&self) -> FileStamps {
        let AccessSettings { model_file, policy_file, token_keys_file, .. } = &self.settings;
        [model_file, policy_file, token_keys_file].map(|file| FileStamp::of(file.as_ref()?))
    }
}

/// Returns the credential with which this node authenticates to its peers when it has no certificate. The credential is
/// derived from the gossip key, if one is configured.
pub fn peer_proof(settings: &Settings) -> PeerProof {
    settings.gossip.key.as_ref().map_or_else(PeerProof::default, |key| PeerProof::of(&key.bytes()))
}

/// Creates or removes the marker file `name` in a data directory. Blocks on disk I/O.
#[allow(clippy::disallowed_methods, reason = "the edge where the mark in the directory is kept")]
pub fn set_mark(directory: &Path, name: &str, is_on: bool) -> io::Result<()> {
    let mark = directory.join(name);
    if is_on == mark.exists() {
        return Ok(());
    }
    if is_on {
        duramen_model::sync_all(&fs::File::create(&mark)?)?;
    } else {
        fs::remove_file(&mark)?;
    }
    sync_directory(directory)
}

/// Returns whether a node with these settings enforces the cluster's policy even after `acl off`.
pub fn is_enabled(settings: &Settings) -> bool {
    // Optional client certificates require access control. Enforce that here too, because a program that embeds a node
    // can skip the validation of its settings.
    settings.access.enabled || settings.tls.client_certificates == ClientCertificates::Optional
}

/// Checks the access control files without starting a node, and logs the warnings that startup would log. Unusable
/// files do not prevent startup, so the result describes which requests they would make the node deny, and why.
/// Blocks briefly on disk I/O.
pub fn dry_run(settings: &Settings, logger: &Logger) -> Vec<String> {
    let evaluator = evaluator_of_files(&settings.access).and_then(Result::err);
    let keys = keys_of_tokens(&settings.access);
    if let Some(Ok(keys)) = &keys {
        warn_of_keys(&settings.access, keys, logger);
    }
    let keys = keys.and_then(Result::err);
    let evaluator = evaluator.map(|reason| format!("everything is denied: {reason}"));
    let provider = provider_keys::ca_problem(&settings.access)
        .map(|reason| format!("the identity provider's keys cannot be fetched: {reason}"));
    evaluator
        .into_iter()
        .chain(keys.map(|reason| format!("no token is accepted: {reason}")))
        .chain(provider)
        .collect()
}

/// Logs the token keys that the node ignores. Also warns if other users can read a shared secret.
fn warn_of_keys(settings: &AccessSettings, keys: &TokenKeys, logger: &Logger) {
    let Some(file) = &settings.token_keys_file else { return };
    let shown = file.display().to_string();
    for reason in keys.left_out() {
        info!(logger, "a token key is not used"; "file" => &shown, "reason" => reason);
    }
    let mode = fs::metadata(file).map_or(0, |found| found.permissions().mode() & 0o777);
    if mode & 0o077 != 0 && keys.hold_a_secret() {
        warn!(logger, "others on this machine can read a key that creates tokens"; "file" => &shown,
            "mode" => format!("{mode:o}"), "advice" => format!("chmod 600 {shown}"));
    }
}

/// Builds a policy evaluator from this node's casbin files. Returns `None` if no such files are configured.
fn evaluator_of_files(settings: &AccessSettings) -> Option<Result<Evaluator, String>> {
    let evaluator = |model: &Path, policy: &Path| {
        Evaluator::of_files(&read(model)?, &read(policy)?).map_err(|error| error.to_string())
    };
    match (&settings.model_file, &settings.policy_file) {
        (None, None) => None,
        (Some(model), Some(policy)) => Some(evaluator(model, policy)),
        _ => Some(Err("a model and a policy must be set together".into())),
    }
}

/// Reads the keys that verify tokens. Returns `None` if the settings name no file.
fn keys_of_tokens(settings: &AccessSettings) -> Option<Result<TokenKeys, String>> {
    Some(read_key_file(settings)?.and_then(|(file, keys)| {
        start::check_keys_are_public(file, &keys).map_err(|error| error.to_string())?;
        Ok(keys)
    }))
}

fn read_key_file(settings: &AccessSettings) -> Option<Result<(&Path, TokenKeys), String>> {
    let file = settings.token_keys_file.as_deref()?;
    let terms = required_claims(settings, &settings.token_issuer);
    let keys = |text: String| {
        TokenKeys::read(&text, terms).map_err(|error| format!("{}: {error}", file.display()))
    };
    Some(read(file).and_then(keys).map(|keys| (file, keys)))
}

fn required_claims(settings: &AccessSettings, issuer: &str) -> RequiredTokenClaims {
    RequiredTokenClaims {
        issuer: issuer.to_owned(),
        audiences: settings.token_audience.clone(),
        leeway: settings.token_leeway,
        ..RequiredTokenClaims::default()
    }
}

/// Reads a policy or key file. Errors never include its content.
#[allow(clippy::disallowed_methods, reason = "the edge where files of policies and keys are read")]
fn read(file: &Path) -> Result<String, String> {
    let text = fs::read(file).and_then(duramen_model::text_of);
    text.map_err(|error| format!("{}: {error}", file.display()))
}
