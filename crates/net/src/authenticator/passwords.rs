//! Verifies plaintext passwords, sent with HTTP Basic authentication or SASL PLAIN.
//!
//! A node hashes one password at a time, on a thread that serves no connection, and caches a keyed digest of each
//! user's password once it has been verified.
//!
//! Unlike a token, a password can be guessed, so the cache must not bypass the limit on failed attempts. Once a user
//! name has failed too often from an address, even its cached password is rejected from there. The exception is a
//! connection that repeats the correct password that it sent last.
//!
//! A repeated wrong password is no new guess. It has a limit of its own, so that clients with an outdated password do
//! not lock out those with the current one.

use super::Authenticator;
use super::decision::Credential;
use arc_swap::ArcSwapOption;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use duramen_metadata::access::Denied;
use duramen_metadata::access::scram::{PASSWORD_BYTES_MAX, ScramError};
use duramen_metadata::cluster::{USERS_MAX, Users};
use duramen_model::LogThrottle;
use duramen_model::released_texts::THE_PASSWORD;
use parking_lot::Mutex;
use ring::hmac;
use ring::rand::{SecureRandom, SystemRandom};
use slog::warn;
use std::collections::HashMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::Semaphore;

/// The maximum number of passwords waiting to be hashed.
const WAITING_MAX: usize = 256;
/// The retry delay when too many passwords are waiting to be hashed.
const RETRY_AFTER: Duration = Duration::from_millis(250);
/// The maximum number of connections for which the digest of their last password is cached.
const CONNECTIONS_MAX: usize = 16_384;
/// The maximum number of remembered wrong passwords. A forgotten one counts as a guess again.
const WRONG_PASSWORDS_MAX: usize = 4096;
/// The minimum interval between log entries about one user's failed authentication attempts.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
const BASIC: &[u8] = b"basic ";

/// A user whose password has been verified.
#[derive(Debug, Clone)]
pub struct VerifiedUser {
    pub(super) name: Arc<str>,
    pub(super) generation: u64,
}

/// The reason a password or token was not accepted.
#[derive(Debug, Clone)]
pub struct FailedSignIn {
    pub(super) denied: Denied,
    /// The user name that the client sent, if such a user exists. An unknown name is omitted, because it may be a
    /// password that was typed into the wrong field.
    pub(super) user: Option<Arc<str>>,
}

impl From<Denied> for FailedSignIn {
    fn from(denied: Denied) -> Self {
        Self { denied, user: None }
    }
}

/// The result of verifying a name and a password.
pub type PasswordCheckResult = Result<VerifiedUser, FailedSignIn>;

type PasswordDigest = [u8; 32];

/// Verifies the passwords of the cluster's users, and caches the successful verifications.
pub(super) struct PasswordVerifier {
    /// The current users, or `None` while this node does not know them.
    pub users: ArcSwapOption<Users>,
    queue_slots: Semaphore,
    hashing_permit: Arc<Semaphore>,
    /// The HMAC key for the cached password digests. The key never leaves this process.
    key: OnceLock<hmac::Key>,
    verified: Mutex<VerifiedPasswordCache>,
    /// Maps the digest of a wrong password to the generation of the users that rejected it.
    wrong: Mutex<HashMap<PasswordDigest, u64>>,
    /// Limits how often failed sign-ins are logged for each user.
    log_throttles: Mutex<HashMap<Arc<str>, LogThrottle>>,
}

#[derive(Default)]
struct VerifiedPasswordCache {
    users: HashMap<PasswordDigest, VerifiedUser>,
    connections: HashMap<SocketAddr, PasswordDigest>,
}

impl Default for PasswordVerifier {
    fn default() -> Self {
        Self {
            users: ArcSwapOption::from_pointee(Users::default()),
            queue_slots: Semaphore::new(WAITING_MAX),
            hashing_permit: Arc::new(Semaphore::new(1)),
            key: OnceLock::new(),
            verified: Mutex::default(),
            wrong: Mutex::default(),
            log_throttles: Mutex::default(),
        }
    }
}

impl fmt::Debug for PasswordVerifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PasswordVerifier")
    }
}

/// Returns whether an `authorization` header uses the Basic scheme.
pub fn is_basic(authorization: &[u8]) -> bool {
    authorization.get(..BASIC.len()).is_some_and(|scheme| scheme.eq_ignore_ascii_case(BASIC))
}

/// Returns cryptographically secure random bytes.
pub(super) fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    SystemRandom::new()
        .fill(&mut bytes)
        .expect("the system's random number generator is available");
    bytes
}

impl PasswordVerifier {
    /// Returns the current users.
    pub fn current_users(&self) -> Result<Arc<Users>, Denied> {
        self.users.load_full().ok_or_else(users_not_known)
    }

    /// Returns `name` if it is the name of an existing user, and `None` otherwise.
    pub fn existing(&self, name: Option<&str>) -> Option<Arc<str>> {
        let users = self.current_users().ok()?;
        name.filter(|name| users.by_name.contains_key(*name)).map(Arc::from)
    }

    fn remember_wrong(&self, digest: PasswordDigest, users: &Users) {
        let mut wrong = self.wrong.lock();
        if wrong.len() >= WRONG_PASSWORDS_MAX {
            wrong.clear();
        }
        wrong.insert(digest, users.generation);
    }

    fn is_log_due(&self, user: &Arc<str>, now: Duration) -> bool {
        let mut logged = self.log_throttles.lock();
        // Bound the table's size, because the entries of deleted users are never removed individually.
        if logged.len() >= 2 * USERS_MAX {
            logged.clear();
        }
        logged.entry(Arc::clone(user)).or_default().take(now, LOG_INTERVAL)
    }

    /// Runs password hashing work, one job at a time. Work that has begun runs to completion even if the future is
    /// dropped.
    pub async fn run_serialized<T: Send + 'static>(
        &self,
        work: Box<dyn FnOnce() -> T + Send>,
    ) -> Result<T, Denied> {
        let busy = || Denied::TooOften { retry_after: RETRY_AFTER };
        let _waiting = self.queue_slots.try_acquire().map_err(|_| busy())?;
        let permit = Arc::clone(&self.hashing_permit).acquire_owned().await.map_err(|_| busy())?;
        let done = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            work()
        });
        done.await.map_err(|_| busy())
    }

    fn digest(&self, name: &str, password: &str) -> PasswordDigest {
        let key = self.key.get_or_init(|| hmac::Key::new(hmac::HMAC_SHA256, &random::<32>()));
        let mut context = hmac::Context::with_key(key);
        for part in [&name.len().to_be_bytes(), name.as_bytes(), password.as_bytes()] {
            context.update(part);
        }
        let mut digest = PasswordDigest::default();
        digest.copy_from_slice(context.sign().as_ref());
        digest
    }
}

fn users_not_known() -> Denied {
    Denied::not_known_yet("a user", "it does not know the cluster's current users")
}

impl VerifiedPasswordCache {
    fn user(&self, digest: &PasswordDigest, users: &Users) -> Option<VerifiedUser> {
        self.users
            .get(digest)
            .filter(|user| users.is_unchanged(&user.name, user.generation))
            .cloned()
    }

    /// Returns the verified user if the connection from `peer` sends the same password as last time. If the password
    /// differs, the one remembered for the connection is forgotten.
    fn user_if_repeated(
        &mut self,
        peer: SocketAddr,
        digest: &PasswordDigest,
        users: &Users,
    ) -> Option<VerifiedUser> {
        if self.connections.get(&peer) == Some(digest) {
            return self.user(digest, users);
        }
        self.connections.remove(&peer);
        None
    }

    fn insert(
        &mut self,
        peer: SocketAddr,
        digest: PasswordDigest,
        user: &VerifiedUser,
        users: &Users,
    ) {
        if self.users.len() >= 2 * USERS_MAX {
            self.users.retain(|_, user| users.is_unchanged(&user.name, user.generation));
        }
        if self.connections.len() >= CONNECTIONS_MAX {
            self.connections.clear();
        }
        self.users.insert(digest, user.clone());
        self.connections.insert(peer, digest);
    }
}

impl Authenticator {
    /// Sets the users, or `None` if this node does not know the current ones. Open streams notice the new users when
    /// they are next notified of an access control change.
    pub fn set_users(&self, users: Option<Arc<Users>>) {
        self.passwords.users.store(users);
    }

    /// Returns the users, which expire together with the policy.
    pub(super) fn current_users(&self) -> Result<Arc<Users>, Denied> {
        if self.gate.has_expired() {
            Err(users_not_known())
        } else {
            self.passwords.current_users()
        }
    }

    /// Returns what has become of a password that was accepted when its user had this generation.
    pub(super) fn examine_password(&self, user: &str, generation: u64) -> Credential {
        match &*self.passwords.users.load() {
            Some(users) if !self.gate.has_expired() => {
                if users.is_unchanged(user, generation) {
                    return Credential::Password;
                }
                let message = format!("{THE_PASSWORD} has changed, or the user was deleted");
                Credential::Invalid(Denied::password_rejected(message))
            }
            _ => Credential::Unverifiable(users_not_known()),
        }
    }

    /// Verifies the user name and password in an `authorization` header with the Basic scheme (see [`is_basic`]).
    ///
    /// # Errors
    /// Fails if the name or password is wrong, too many attempts from that address have failed, or this node does not
    /// know the users.
    pub async fn check_basic(
        self: &Arc<Self>,
        header: &[u8],
        peer: SocketAddr,
    ) -> PasswordCheckResult {
        let decoded = STANDARD.decode(header.get(BASIC.len()..).unwrap_or_default().trim_ascii());
        let text = decoded.ok().and_then(|bytes| String::from_utf8(bytes).ok()).unwrap_or_default();
        // A malformed header counts as a wrong password, since no user has an empty name.
        let (name, password) = text.split_once(':').unwrap_or_default();
        self.check_password(name, password, peer).await
    }

    pub(super) async fn check_password(
        self: &Arc<Self>,
        name: &str,
        password: &str,
        peer: SocketAddr,
    ) -> PasswordCheckResult {
        let verified = self.user_of(name, password, peer).await;
        verified
            .map_err(|denied| FailedSignIn { denied, user: self.passwords.existing(Some(name)) })
    }

    async fn user_of(
        self: &Arc<Self>,
        name: &str,
        password: &str,
        peer: SocketAddr,
    ) -> Result<VerifiedUser, Denied> {
        let users = self.current_users()?;
        let digest = self.passwords.digest(name, password);
        if let Some(user) = self.passwords.verified.lock().user_if_repeated(peer, &digest, &users) {
            return Ok(user);
        }
        self.admit_guess(name, &digest, &users, peer)?;
        if users.by_name.is_empty() || name.len().max(password.len()) > PASSWORD_BYTES_MAX {
            return Err(self.record_failure(peer, Some(name), ScramError::Wrong));
        }
        let own = Arc::clone(self);
        let name = Arc::from(name);
        let password = password.to_owned();
        self.passwords
            .run_serialized(Box::new(move || own.verify(name, &password, digest, peer)))
            .await?
    }

    /// Fails if the address has guessed too often, or if the password is known to be wrong.
    fn admit_guess(
        &self,
        name: &str,
        digest: &PasswordDigest,
        users: &Users,
        peer: SocketAddr,
    ) -> Result<(), Denied> {
        // Check this first, or a client could search at full speed for the wrong passwords that others have sent.
        self.check_failure_limit(peer.ip(), Some(name))?;
        if self.passwords.wrong.lock().get(digest) != Some(&users.generation) {
            return Ok(());
        }
        let limit_key = format!("{name}\0repeated");
        self.check_failure_limit(peer.ip(), Some(&limit_key))?;
        self.failures().record_failure(peer.ip(), Some(&limit_key), self.clock.monotonic());
        Err(self.log_rejection(peer, Some(name), ScramError::Wrong))
    }

    /// Verifies a password, and blocks while hashing it. Calls are serialized, so that each failure is counted before
    /// the next guess is checked.
    fn verify(
        &self,
        name: Arc<str>,
        password: &str,
        digest: PasswordDigest,
        peer: SocketAddr,
    ) -> Result<VerifiedUser, Denied> {
        let users = self.current_users()?;
        self.admit_guess(&name, &digest, &users, peer)?;
        let remembered = self.passwords.verified.lock().user(&digest, &users);
        let user = remembered.or_else(|| {
            // Hash the password even for an unknown user name, so that the response time does not reveal whether the
            // user exists.
            let (keys, generation) = users.keys_of(&name, None);
            if !keys.accept(password) {
                return None;
            }
            let name = Arc::clone(&name);
            generation.map(|generation| VerifiedUser { name, generation })
        });
        let Some(user) = user else {
            self.passwords.remember_wrong(digest, &users);
            return Err(self.record_failure(peer, Some(&name), ScramError::Wrong));
        };
        self.passwords.verified.lock().insert(peer, digest, &user, &users);
        Ok(user)
    }

    /// Counts a failed authentication attempt, in the same way whether or not a user with this name exists.
    pub(super) fn record_failure(
        &self,
        peer: SocketAddr,
        name: Option<&str>,
        error: ScramError,
    ) -> Denied {
        self.failures().record_failure(peer.ip(), name, self.clock.monotonic());
        self.log_rejection(peer, name, error)
    }

    fn log_rejection(&self, peer: SocketAddr, name: Option<&str>, error: ScramError) -> Denied {
        let now = self.clock.monotonic();
        if let Some(user) = self.passwords.existing(name)
            && self.passwords.is_log_due(&user, now)
        {
            warn!(self.logger, "a user cannot sign in"; "user" => &*user, "peer" => %peer.ip(),
                "error" => %error, "advice" => "a client there may have an outdated password");
        }
        match error {
            ScramError::Wrong => Denied::password_rejected(error.to_string()),
            _ => Denied::unauthenticated(error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_metadata::access::scram::{SaltedKeys, Scram, SecretBytes};
    use duramen_metadata::cluster::UserChange;
    use duramen_model::{ManualClock, Timestamp};
    use futures_util::FutureExt;
    use futures_util::future::join_all;

    fn with_ada() -> (Arc<Authenticator>, Arc<ManualClock>) {
        let clock = Arc::new(ManualClock::at(Timestamp(0)));
        let authenticator = Authenticator::open(clock.clone());
        let mut users = Users::default();
        let set = vec![SaltedKeys::of_password(Scram::Sha256, "right", b"salt")];
        let name = "ada".into();
        let seed = SecretBytes(vec![1; 32]);
        users.apply(&UserChange::Alter { name, remove: Vec::new(), set, seed }).unwrap();
        authenticator.set_users(Some(Arc::new(users)));
        (authenticator, clock)
    }

    fn at(port: u16) -> SocketAddr {
        SocketAddr::from(([192, 0, 2, 1], port))
    }

    #[tokio::test]
    async fn guesses_are_slowed_down_and_the_memory_of_right_passwords_does_not_help_them() {
        let (own, clock) = with_ada();
        let guesses: Vec<_> = (0..100).map(|number| format!("guess-{number}")).collect();
        let check = |password, port| own.user_of("ada", password, at(port));
        let is_slowed = |verdict: &Result<_, _>| matches!(verdict, Err(Denied::TooOften { .. }));
        check("right", 1).await.unwrap();
        let verdicts = join_all(guesses.iter().map(|guess| check(guess.as_str(), 2))).await;
        assert_eq!(verdicts.iter().filter(|verdict| !is_slowed(verdict)).count(), 20);
        assert!(is_slowed(&check("right", 2).await), "the answer would show that it is right");
        assert!(check("right", 1).now_or_never().unwrap().is_ok(), "neither hashed nor slowed");
        assert!(is_slowed(&check("wrong", 1).await) && is_slowed(&check("right", 1).await));
        clock.advance(Duration::from_secs(1));
        check("right", 2).await.unwrap();
    }

    #[tokio::test]
    async fn an_outdated_password_does_not_lock_out_the_current_one() {
        let (own, _) = with_ada();
        let results = join_all((0..100).map(|port| own.user_of("ada", "old", at(port)))).await;
        let slowed = results.iter().filter(|it| matches!(it, Err(Denied::TooOften { .. })));
        assert_eq!(slowed.count(), 79, "one guess and 20 repeats are rejected as wrong");
        own.user_of("ada", "right", at(100)).await.unwrap();

        let mut users = Users::clone(&own.current_users().unwrap());
        let set = vec![SaltedKeys::of_password(Scram::Sha256, "old", b"salt")];
        users.apply(&super::super::alter_user("ada".into(), Vec::new(), set)).unwrap();
        own.set_users(Some(Arc::new(users)));
        own.user_of("ada", "old", at(0)).await.unwrap();
    }

    #[tokio::test]
    async fn few_passwords_wait_and_unknown_users_are_no_wrong_password() {
        let (own, _) = with_ada();
        let check = |port| own.user_of("ada", "right", at(port));
        let turn = own.passwords.hashing_permit.acquire().await.unwrap();
        let mut waiting: Vec<_> =
            (0..WAITING_MAX as u16).map(|port| Box::pin(check(port))).collect();
        for one in &mut waiting {
            assert!(tokio::task::unconstrained(one).now_or_never().is_none());
        }
        assert!(matches!(check(9999).await, Err(Denied::TooOften { .. })));
        drop(turn);
        assert!(join_all(waiting).await.iter().all(Result::is_ok));
        own.set_users(None);
        assert!(matches!(check(1).await, Err(Denied::NotKnownYet { .. })));
    }
}
