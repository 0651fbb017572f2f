//! The ways in which clients prove their names, and in which an administrator revokes them.

use super::SUBJECTS;
use super::model::Lifetime;
use crate::cluster::Cluster;
use crate::operator::{apply_change, unless_it_is_gone};
use crate::{rights, story};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use duramen::testing::Chance;
use duramen_client::Admin;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_metadata::access::{
    RequiredTokenClaims, SigningKeys, TokenSigningAlgorithm, new_token,
};
use duramen_model::{Clock, SystemClock, Timestamp};
use duramen_sim::elapsed;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

const FIRST_PASSWORD: &str = "first password";
const SECOND_PASSWORD: &str = "second password";
/// The time for which an expiring token is accepted. It often ends during the load.
const SHORT_VALIDITY: Duration = Duration::from_secs(12);
const LONG_VALIDITY: Duration = Duration::from_secs(24 * 3600);
/// Tokens state their expiry in whole seconds.
const EXPIRY_PRECISION: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub enum Proof {
    Certificate,
    Password(&'static str),
    Token(String),
}

pub struct Credential {
    pub subject: &'static str,
    pub proof: Proof,
    pub lifetime: Cell<Lifetime>,
}

impl Credential {
    fn new(subject: &'static str, proof: Proof, lifetime: Lifetime) -> Rc<Self> {
        Rc::new(Self { subject, proof, lifetime: Cell::new(lifetime) })
    }

    pub fn certificate(subject: &'static str) -> Rc<Self> {
        Self::new(subject, Proof::Certificate, Lifetime::ALWAYS)
    }

    /// Returns the value of the `authorization` header for gRPC and HTTP.
    pub fn header(&self) -> Option<String> {
        match &self.proof {
            Proof::Certificate => None,
            Proof::Password(password) => {
                Some(format!("Basic {}", STANDARD.encode(format!("{}:{password}", self.subject))))
            }
            Proof::Token(token) => Some(format!("Bearer {token}")),
        }
    }

    /// Records the current time for an event, unless it has happened before.
    fn record(&self, event: fn(&mut Lifetime) -> &mut Option<Duration>) {
        let mut lifetime = self.lifetime.get();
        event(&mut lifetime).get_or_insert(elapsed());
        self.lifetime.set(lifetime);
    }

    /// Makes this password the user's. A repeated attempt would close the user's connections whenever it arrives, so
    /// the password only counts as certainly valid if there was none.
    async fn set_password(&self, cluster: &Cluster) {
        let Proof::Password(password) = self.proof else { return };
        let is_first = self.lifetime.get().add_sent.is_none();
        self.record(|it| &mut it.add_sent);
        let request = pb::SetUserRequest { name: self.subject.into(), password: password.into() };
        let set = async |mut admin: Admin| admin.set_user(request.clone()).await;
        if apply_change(cluster, "a password is set", set).await && is_first {
            self.record(|it| &mut it.add_acknowledged);
        }
    }
}

/// The credentials of one seed. The user and the token holder have certificates instead in some seeds.
pub struct Credentials {
    certificate_holder: Rc<Credential>,
    user: Rc<Credential>,
    /// The user's next password. If there is none, the user is deleted.
    next_password: Option<Rc<Credential>>,
    /// The user is deleted before it gets its next password.
    recreates_user: bool,
    token_holder: Rc<Credential>,
}

impl Credentials {
    /// Must be called before the first node starts.
    pub fn draw(chance: &mut Chance) -> Self {
        let [first, second, third] = SUBJECTS;
        let password = |text| Credential::new(second, Proof::Password(text), Lifetime::default());
        let has_user = chance.below(3) != 0;
        Self {
            certificate_holder: Credential::certificate(first),
            user: if has_user { password(FIRST_PASSWORD) } else { Credential::certificate(second) },
            next_password: (has_user && chance.coin()).then(|| password(SECOND_PASSWORD)),
            recreates_user: chance.coin(),
            token_holder: match chance.below(6) {
                0 => Credential::certificate(third),
                1 => issue_invalid_token(third, chance),
                2 | 3 => issue_token(third, Some(SHORT_VALIDITY)),
                _ => issue_token(third, None),
            },
        }
    }

    pub fn all(&self) -> impl Iterator<Item = &Rc<Credential>> {
        [&self.certificate_holder, &self.user, &self.token_holder]
            .into_iter()
            .chain(&self.next_password)
    }

    pub async fn create_user(&self, cluster: &Cluster) {
        self.user.set_password(cluster).await;
    }

    /// Invalidates the token and the first password, if that has not been done yet.
    pub async fn revoke(&self, cluster: &Cluster) {
        let holder = &self.token_holder;
        if matches!(holder.proof, Proof::Token(_)) && holder.lifetime.get().removal_sent.is_none() {
            story::say("the signing key is replaced");
            holder.record(|it| &mut it.removal_sent);
            install_signing_key();
            holder.record(|it| &mut it.removal_acknowledged);
        }
        let lifetime = self.user.lifetime.get();
        let is_revocable =
            lifetime.add_acknowledged.is_some() && lifetime.removal_acknowledged.is_none();
        if !matches!(self.user.proof, Proof::Password(_)) || !is_revocable {
            return;
        }
        self.user.record(|it| &mut it.removal_sent);
        let mut has_stray_deletion = false;
        if self.recreates_user || self.next_password.is_none() {
            let request = pb::DeleteUserRequest { name: self.user.subject.into() };
            let delete = async |mut admin: Admin| {
                unless_it_is_gone(admin.delete_user(request.clone()).await)
            };
            let is_final = apply_change(cluster, "a user is deleted", delete).await;
            has_stray_deletion = !is_final || lifetime.removal_sent.is_some();
        }
        if !has_stray_deletion && let Some(next) = &self.next_password {
            next.set_password(cluster).await;
        }
        self.user.record(|it| &mut it.removal_acknowledged);
        story::say("the first password is no longer valid");
    }
}

fn install_signing_key() -> SigningKeys {
    let key = SigningKeys::generate(TokenSigningAlgorithm::Hs256, "simulated").unwrap();
    rights::set_token_keys(&key.for_nodes());
    key
}

/// Issues a token that nodes accept for `validity`, or until its key is replaced.
fn issue_token(subject: &'static str, validity: Option<Duration>) -> Rc<Credential> {
    let key = install_signing_key();
    let claims = RequiredTokenClaims::default();
    let issued_at = rights::issue_time();
    let age = Duration::from_millis((SystemClock::new().wall().0 - issued_at.0) as u64);
    let time_to_live = age + validity.unwrap_or(LONG_VALIDITY) - claims.leeway;
    let token = new_token(&key, subject, &claims, issued_at, time_to_live).unwrap();
    let expiry = validity.map(|validity| elapsed() + validity);
    let lifetime = Lifetime {
        removal_sent: expiry.map(|at| at - EXPIRY_PRECISION),
        removal_acknowledged: expiry,
        ..Lifetime::ALWAYS
    };
    Credential::new(subject, Proof::Token(token), lifetime)
}

/// Issues a correctly signed token that has the wrong issuer or audience, or is not valid yet.
fn issue_invalid_token(subject: &'static str, chance: &mut Chance) -> Rc<Credential> {
    let mut claims = RequiredTokenClaims::default();
    let mut issued_at = SystemClock::new().wall();
    match chance.below(3) {
        0 => claims.issuer.push_str("-other"),
        1 => claims.audiences[0].push_str("-other"),
        _ => issued_at = Timestamp(issued_at.0 + LONG_VALIDITY.as_millis() as i64),
    }
    let token =
        new_token(&install_signing_key(), subject, &claims, issued_at, LONG_VALIDITY).unwrap();
    Credential::new(subject, Proof::Token(token), Lifetime::default())
}
