//! Authenticates a connection as a user, with SCRAM or a plain password, and tracks how long that stays valid.

use super::decision::Credential;
use super::passwords::{FailedSignIn, VerifiedUser, random};
use super::{Authenticator, CallerAuthorizer, Credentials};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use duramen_metadata::access::Denied;
use duramen_metadata::access::scram::{
    ClientFirstMessage, SALT_BYTES, SaltedKeys, Scram, ScramError, ScramServerExchange, SecretBytes,
};
use duramen_metadata::cluster::{SEED_BYTES, UserChange};

/// The number of random bytes in the server's nonce.
const NONCE_BYTES: usize = 24;

/// A SCRAM exchange that waits for the client's proof.
#[derive(Debug)]
pub struct ScramExchangeAwaitingProof {
    exchange: ScramServerExchange,
    /// The user name that the client claims, which is not verified yet.
    name: String,
    /// The generation of the user's password, or `None` if there is no such user. The exchange does not reveal to the
    /// client whether the user exists.
    generation: Option<u64>,
}

impl CallerAuthorizer {
    fn require_authenticator(&self) -> Result<&std::sync::Arc<Authenticator>, Denied> {
        let none = || Denied::unauthenticated("there are no users here");
        self.authenticator.as_ref().ok_or_else(none)
    }

    /// Authenticates this connection with a name and a password.
    ///
    /// # Errors
    /// Returns the errors of [`Authenticator::authenticate`].
    pub async fn with_password(&self, name: &str, password: &str) -> Result<Self, Denied> {
        let password_result =
            self.require_authenticator()?.check_password(name, password, self.origin.0).await;
        self.with_credentials(Credentials {
            password: Some(&password_result),
            ..Credentials::default()
        })
    }

    /// Responds to the client's first SCRAM message. The response does not reveal whether the user exists.
    ///
    /// # Errors
    /// Fails if the message is malformed, or if this node has not loaded the cluster's users.
    pub fn begin_scram(
        &self,
        mechanism: Scram,
        message: &str,
    ) -> Result<(ScramExchangeAwaitingProof, String), Denied> {
        let users = self.require_authenticator()?.current_users()?;
        let first =
            ClientFirstMessage::read(message).map_err(|error| self.failed_scram(None, error))?;
        let (keys, generation) = users.keys_of(&first.name, Some(mechanism));
        let (exchange, response) =
            first.challenge(keys, &URL_SAFE_NO_PAD.encode(random::<NONCE_BYTES>()));
        Ok((ScramExchangeAwaitingProof { exchange, name: first.name, generation }, response))
    }

    /// Verifies the final SCRAM message. Returns the user's context and the server's reply.
    ///
    /// # Errors
    /// Fails if the client's proof is wrong. This applies even while access control is off, because a SCRAM client with
    /// the wrong password would reject the server's reply anyway. Also fails if too many attempts from the client's
    /// address have failed, in which case the same message may be retried.
    pub fn finish_scram(
        &self,
        pending: &ScramExchangeAwaitingProof,
        message: &str,
    ) -> Result<(Self, String), Denied> {
        let authenticator = self.require_authenticator()?;
        let users = authenticator.current_users()?;
        let ScramExchangeAwaitingProof { exchange, name, generation } = pending;
        let source = self.origin.0.ip();
        if let Err(denied) = authenticator.check_failure_limit(source, Some(name)) {
            let user = authenticator.passwords.existing(Some(name));
            return Err(self.record_failed_sign_in(FailedSignIn { denied, user }));
        }
        let response =
            exchange.finish(message).map_err(|error| self.failed_scram(Some(name), error))?;
        let generation = generation.filter(|generation| users.is_unchanged(name, *generation));
        let generation =
            generation.ok_or_else(|| self.failed_scram(Some(name), ScramError::Wrong))?;
        let user = VerifiedUser { name: name.as_str().into(), generation };
        Ok((
            self.with_credentials(Credentials {
                password: Some(&Ok(user)),
                ..Credentials::default()
            })?,
            response,
        ))
    }

    fn failed_scram(&self, name: Option<&str>, error: ScramError) -> Denied {
        match self.require_authenticator() {
            Ok(authenticator) => {
                authenticator.denials.record_failed_authentication(self.origin.1);
                let denied = authenticator.record_failure(self.origin.0, name, error);
                self.record_failed_sign_in(FailedSignIn {
                    denied,
                    user: authenticator.passwords.existing(name),
                })
            }
            Err(denied) => denied,
        }
    }

    /// Whether the caller has signed in with a password.
    pub fn is_user(&self) -> bool {
        self.user_generation.is_some()
    }

    /// Whether this node can verify passwords.
    pub fn knows_users(&self) -> bool {
        self.authenticator.as_ref().is_none_or(|known| known.current_users().is_ok())
    }

    /// Resolves once `condition` holds. It is checked whenever this node's policy or users change.
    pub async fn wait_until(&self, condition: impl Fn() -> bool) {
        let Some(authenticator) = &self.authenticator else { return };
        let mut changes = authenticator.gate.watch();
        while !condition() && changes.changed().await.is_ok() {}
    }

    /// Resolves, with the reason, when the caller's user is deleted or gets another password.
    pub async fn until_signed_out(&self) -> Denied {
        let Ok(authenticator) = self.require_authenticator() else {
            return std::future::pending().await;
        };
        let mut changes = authenticator.gate.watch();
        loop {
            let examine = |generation| authenticator.examine_password(self.name(), generation);
            if let Some(Credential::Invalid(denied)) = self.user_generation.map(examine) {
                return denied;
            }
            // Waiting for a change cannot fail, because the channel's sender lives in the access gate, which this
            // function holds.
            let _ = changes.changed().await;
        }
    }

    /// Waits until this node has applied the given generation of the user list, or a newer one.
    pub async fn wait_for_users(&self, generation: u64) {
        let Ok(authenticator) = self.require_authenticator() else { return };
        let users = &authenticator.passwords.users;
        let is_in_force =
            |_: &u64| users.load().as_ref().is_some_and(|users| users.generation >= generation);
        let _ = authenticator.gate.watch().wait_for(is_in_force).await;
    }

    /// Derives the keys of a password for all mechanisms. Those of `stored` that fit it are reused, so that setting the
    /// same password again changes nothing. The others get a new salt.
    ///
    /// # Errors
    /// Fails if too many passwords are already waiting to be hashed.
    pub async fn derive_password_keys(
        &self,
        password: String,
        mut stored: Vec<SaltedKeys>,
    ) -> Result<Vec<SaltedKeys>, Denied> {
        let hash = move || {
            stored.retain(|keys| keys.accept(&password));
            for mechanism in Scram::ALL {
                if stored.iter().all(|keys| keys.mechanism != mechanism) {
                    stored.push(SaltedKeys::of_password(
                        mechanism,
                        &password,
                        &random::<SALT_BYTES>(),
                    ));
                }
            }
            stored
        };
        self.require_authenticator()?.passwords.run_serialized(Box::new(hash)).await
    }
}

/// Builds a change to a user's SCRAM credentials, which deletes the keys of the mechanisms in `remove` and stores
/// the keys in `set`.
pub fn alter_user(name: String, remove: Vec<Scram>, set: Vec<SaltedKeys>) -> UserChange {
    UserChange::Alter { name, remove, set, seed: SecretBytes(random::<SEED_BYTES>().into()) }
}
