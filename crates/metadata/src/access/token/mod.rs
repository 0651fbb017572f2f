//! Access tokens, which authenticate a subject until they expire. They are JWTs signed with EdDSA (Ed25519), RS256,
//! ES256 or HS256. The verification algorithm is always taken from the key, and a token cannot choose another.
//!
//! A token names its key (`kid`), so keys can be rotated by adding the new one before removing the old one. An issuer's
//! key set can be used unchanged, because keys of unsupported kinds are ignored (RFC 7517, section 5).

mod jwk;
mod oidc;
mod provider;

pub use oidc::{IdentityProvider, PROVIDER_PREFIX};

use super::policy::is_subject;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use duramen_model::Timestamp;
use duramen_model::released_texts::THE_TOKEN;
use jsonwebtoken::{Algorithm, DecodingKey, DecodingKeyKind, EncodingKey, Header, crypto};
use jwk::{Jwk, JwkSet, KEYS_MAX, KID_CHARS_MAX, algorithm, bytes, read_set};
use ring::digest::{SHA256, digest};
use ring::rand::{SecureRandom, SystemRandom};
use ring::signature::{Ed25519KeyPair, KeyPair};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// The maximum size of a token. It has room for the 200 groups that Microsoft Entra may list, and leaves 4 KiB of the
/// gRPC port's limit for the other headers.
const TOKEN_BYTES_MAX: usize = 16 << 10;

/// The issuer and the audience that tokens must name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequiredTokenClaims {
    /// The issuer (`iss`).
    pub issuer: String,
    /// The audiences, of which a token must name one. A new token gets the first.
    pub audiences: Vec<String>,
    /// The claim that holds a token's audience.
    pub audience_claim: String,
    /// The tolerated clock skew.
    pub leeway: Duration,
}

impl Default for RequiredTokenClaims {
    fn default() -> Self {
        let issuer = "duramen".into();
        let audiences = vec!["duramen".into()];
        Self { issuer, audiences, audience_claim: "aud".into(), leeway: Duration::from_secs(30) }
    }
}

/// The identity that a verified token proves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VerifiedToken {
    /// The name of the caller.
    pub subject: Arc<str>,
    /// The name that 0.5.0 gives the caller, if that differs. See [`ReleasedRules`](super::ReleasedRules).
    pub released_subject: Option<Arc<str>>,
    /// The time at which the token stops being accepted: its expiry time plus the leeway for clock skew.
    pub until: Timestamp,
    /// The key that signed the token.
    pub key: KeyFingerprint,
}

/// A hash that identifies a token key independently of the key set that contains it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct KeyFingerprint([u8; 32]);

impl KeyFingerprint {
    fn of(kid: &str, algorithm: Algorithm, key: &DecodingKey) -> Self {
        let material = match key.kind() {
            DecodingKeyKind::SecretOrDer(bytes) => bytes.clone(),
            DecodingKeyKind::RsaModulusExponent { n, e } => {
                [&n.len().to_be_bytes()[..], n, e].concat()
            }
        };
        // In the hashed bytes, a zero byte separates the key's name (`kid`) from its algorithm and key material.
        let marked = [kid.as_bytes(), &[0, algorithm as u8], &material].concat();
        let mut mark = [0; 32];
        mark.copy_from_slice(digest(&SHA256, &marked).as_ref());
        Self(mark)
    }
}

/// Hides the value, which may be derived from a secret.
impl fmt::Debug for KeyFingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KeyFingerprint")
    }
}

/// The reason why a token is rejected. The error reveals nothing about the token's content.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, thiserror::Error)]
pub enum TokenError {
    /// The text cannot be parsed as a JSON Web Token.
    #[error("{THE_TOKEN} cannot be read")]
    Unreadable,
    /// The token is longer than a node accepts.
    #[error(
        "{THE_TOKEN} is too long: at most {TOKEN_BYTES_MAX} bytes are accepted; have its issuer leave \
         out claims such as groups, which nodes do not read"
    )]
    TooLong,
    /// The token names a key that is not in the node's key set, or names no key.
    #[error("{THE_TOKEN}'s key (kid) is not one that this node trusts")]
    UnknownKey,
    /// The token's header marks an extension as critical (`crit`), and this node supports no extensions.
    #[error("{THE_TOKEN} demands an extension (crit) that this node does not have")]
    Critical,
    /// The token's header names an algorithm that nodes do not verify.
    #[error(
        "{THE_TOKEN}'s algorithm (alg) is not supported: have its issuer sign with RS256, ES256 or \
         EdDSA"
    )]
    UnsupportedAlgorithm,
    /// The algorithm in the token's header differs from the algorithm of its key.
    #[error("{THE_TOKEN}'s algorithm is not that of its key")]
    Algorithm,
    /// The signature does not match the key.
    #[error("{THE_TOKEN}'s signature does not match")]
    Signature,
    /// The token lacks the required claim with this name.
    #[error("{THE_TOKEN} has no claim {0:?}: configure its issuer to include that claim")]
    MissingClaim(&'static str),
    /// The token lacks the configured claim that names the user.
    #[error(
        "{THE_TOKEN} has no text in the claim that names the user (access.oidc_name_claim): \
         configure its issuer to include that claim"
    )]
    MissingName,
    /// The token comes from another issuer.
    #[error(
        "{THE_TOKEN} is from another issuer: its claim \"iss\" must equal the node's \
         access.oidc_issuer or access.token_issuer"
    )]
    Issuer,
    /// The token is meant for another audience.
    #[error(
        "{THE_TOKEN} is for another audience: its claim \"aud\", or access.oidc_audience_claim, \
         must include the node's access.token_audience"
    )]
    Audience,
    /// The token has expired.
    #[error("{THE_TOKEN} has expired: get a new one")]
    Expired,
    /// The token is not valid yet.
    #[error("{THE_TOKEN} is not valid yet")]
    TooEarly,
    /// The token was issued for another purpose.
    #[error("{THE_TOKEN} is an ID, logout or refresh token: send the access token instead")]
    NoAccessToken,
    /// The subject is not a valid name.
    #[error(
        "{THE_TOKEN}'s subject is not a valid name: it is too long, or has a comma, a quote or #"
    )]
    Subject,
}

/// The reason why a key file cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the keys for tokens cannot be used: {0}")]
pub struct TokenKeyFileError(String);

/// The algorithm with which a key signs and verifies tokens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TokenSigningAlgorithm {
    /// An Ed25519 key pair. Nodes hold only the public key.
    EdDsa,
    /// A secret that issuer and nodes share.
    Hs256,
}

struct VerificationKey {
    kid: Option<String>,
    algorithm: Algorithm,
    key: DecodingKey,
    fingerprint: KeyFingerprint,
}

/// The keys by which tokens are verified.
pub struct TokenKeys {
    keys: Vec<VerificationKey>,
    terms: RequiredTokenClaims,
    /// The path of the claim that names the user, or `None` for `sub`.
    name_claim: Option<Vec<String>>,
    /// Whether the issuer is an identity provider, whose names get a prefix.
    is_provider: bool,
    /// Whether the key set from which these keys were read also contains private keys.
    with_private: bool,
    /// Whether anyone can download the set, so that no version of it can have an HS256 secret.
    is_published: bool,
    ignored_keys: Vec<String>,
}

/// Hides the secrets.
impl fmt::Debug for TokenKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<_> = self.keys.iter().map(|key| key.kid.as_deref()).collect();
        f.debug_struct("TokenKeys").field("kids", &names).finish_non_exhaustive()
    }
}

/// The claims of a token that duramen itself issues.
#[derive(Serialize)]
struct Claims {
    sub: String,
    iss: String,
    aud: String,
    exp: u64,
    nbf: u64,
}

/// The fields of a token's header that are needed to verify the token.
#[derive(Deserialize)]
struct UnverifiedJwtHeader {
    alg: String,
    kid: Option<String>,
    crit: Option<IgnoredAny>,
    typ: Option<Value>,
}

/// The claims that are checked in a token from any issuer (RFC 7519, sections 2 and 4.1).
#[derive(Deserialize)]
struct ReceivedJwtClaims {
    sub: Option<String>,
    /// The expiry time in Unix seconds, which may be fractional.
    exp: Option<f64>,
    nbf: Option<f64>,
    /// Declared so that a token with two such claims is rejected.
    #[serde(rename = "aud")]
    _aud: Option<StringOrStringList>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum StringOrStringList {
    One(String),
    Many(Vec<String>),
}

/// The encoded parts of a token, which have not been verified.
struct TokenSegments<'t> {
    header: &'t str,
    claims: &'t str,
    /// The header and the claims, which the signature covers.
    content: &'t str,
    signature: &'t str,
}

impl<'t> TokenSegments<'t> {
    fn of(token: &'t str) -> Result<Self, TokenError> {
        if token.len() > TOKEN_BYTES_MAX {
            return Err(TokenError::TooLong);
        }
        let (content, signature) = token.rsplit_once('.').ok_or(TokenError::Unreadable)?;
        let (header, claims) = content.split_once('.').ok_or(TokenError::Unreadable)?;
        Ok(Self { header, claims, content, signature })
    }

    /// Checks which issuer the token claims to have.
    fn check_issuer(&self, issuer: &str) -> Result<(), TokenError> {
        #[derive(Deserialize)]
        struct IssuerClaim {
            iss: Option<String>,
        }
        let IssuerClaim { iss } = decode_segment(self.claims)?;
        match iss {
            None => Err(TokenError::MissingClaim("iss")),
            Some(iss) if iss == issuer => Ok(()),
            Some(_) => Err(TokenError::Issuer),
        }
    }
}

/// Decodes the header or the claims of a token.
fn decode_segment<T: DeserializeOwned>(text: &str) -> Result<T, TokenError> {
    let bytes = URL_SAFE_NO_PAD.decode(text).map_err(|_| TokenError::Unreadable)?;
    serde_json::from_slice(&bytes).map_err(|_| TokenError::Unreadable)
}

/// Returns whether `text` has the form of a JWT, without verifying it. This tells tokens from passwords, because no
/// password has that form.
pub fn is_token(text: &str) -> bool {
    let head = text.split('.').next().unwrap_or_default();
    text.matches('.').count() == 2 && decode_segment::<UnverifiedJwtHeader>(head).is_ok()
}

fn keys_error(message: impl Into<String>) -> TokenKeyFileError {
    TokenKeyFileError(message.into())
}

impl TokenKeys {
    /// Parses a set of JSON Web Keys (`{"keys": [...]}`). Ed25519, RSA and P-256 keys and HS256 secrets are supported,
    /// and keys of other kinds are ignored.
    ///
    /// # Errors
    /// [`TokenKeyFileError`]: the text is not such a set, or none of its keys can be used.
    pub fn read(text: &str, terms: RequiredTokenClaims) -> Result<Self, TokenKeyFileError> {
        let keys = Self::of_set(read_set(text)?, terms);
        keys.check_usable().map(|()| keys)
    }

    /// Checks that the set has a key that can verify tokens.
    ///
    /// # Errors
    /// Fails with the reason why the first key is ignored.
    pub fn check_usable(&self) -> Result<(), TokenKeyFileError> {
        if !self.keys.is_empty() {
            return Ok(());
        }
        let why = self.ignored_keys.first().map_or("no key has a type (kty)", String::as_str);
        Err(keys_error(format!("none of them can be used to verify tokens: {why}")))
    }

    fn of_set(set: Vec<Jwk>, terms: RequiredTokenClaims) -> Self {
        provider::install();
        let mut own = Self {
            keys: Vec::new(),
            // An OpenID Connect issuer is always such a URL, also if an operator has copied its keys into a file.
            is_provider: terms.issuer.starts_with("https://"),
            terms,
            name_claim: None,
            with_private: set.iter().any(|jwk| jwk.d.is_some()),
            is_published: false,
            ignored_keys: Vec::new(),
        };
        for jwk in set {
            let (algorithm, key) = match jwk.verification_key() {
                Ok(found) => found,
                Err(TokenKeyFileError(reason)) => {
                    own.ignored_keys.push(reason);
                    continue;
                }
            };
            let mark = KeyFingerprint::of(jwk.kid.as_deref().unwrap_or_default(), algorithm, &key);
            own.keys.push(VerificationKey { kid: jwk.kid, algorithm, key, fingerprint: mark });
        }
        own
    }

    /// Returns whether 0.5.0 gives this issuer's accounts other names.
    pub fn has_released_names(&self) -> bool {
        self.is_provider && self.name_claim.is_none()
    }

    /// Returns a message for each key of the set that is not used, with the reason.
    pub fn left_out(&self) -> &[String] {
        &self.ignored_keys
    }

    /// Whether the set also holds private keys, which only the issuer of tokens needs.
    pub fn come_with_private_halves(&self) -> bool {
        self.with_private
    }

    /// Returns whether the set contains an HS256 secret, which can sign tokens as well as verify them.
    pub fn hold_a_secret(&self) -> bool {
        self.keys.iter().any(|key| key.algorithm == Algorithm::HS256)
    }

    /// Whether the set holds this key.
    pub fn hold(&self, key: &KeyFingerprint) -> bool {
        self.keys.iter().any(|known| known.fingerprint == *key)
    }

    /// Returns whether the token names a key that only a newer set could have. This checks no signature.
    pub fn lack_key_of(&self, token: &str) -> bool {
        TokenSegments::of(token)
            .and_then(|segments| decode_segment::<UnverifiedJwtHeader>(segments.header))
            .is_ok_and(|head| {
                self.algorithm_of(&head).is_some() && self.candidates(&head).is_empty()
            })
    }

    /// Verifies a token and returns its subject.
    ///
    /// # Errors
    /// [`TokenError`]: why the token is rejected.
    pub fn verify(&self, token: &str, now: Timestamp) -> Result<VerifiedToken, TokenError> {
        let segments = TokenSegments::of(token)?;
        let head: UnverifiedJwtHeader = decode_segment(segments.header)?;
        if head.crit.is_some() {
            return Err(TokenError::Critical);
        }
        // Check the issuer first. Another issuer's key is unknown too, but that is only a symptom.
        segments.check_issuer(&self.terms.issuer)?;
        let mark = self.signer(&head, segments.content, segments.signature)?;
        let ReceivedJwtClaims { sub, exp, nbf, .. } = decode_segment(segments.claims)?;
        let claims: Value = decode_segment(segments.claims)?;
        oidc::check_is_access_token(head.typ.as_ref(), &claims)?;
        let name = match &self.name_claim {
            None => sub.ok_or(TokenError::MissingClaim("sub"))?,
            Some(path) => oidc::name_at(&claims, path)?,
        };
        let aud = match claims.get(&self.terms.audience_claim).filter(|aud| !aud.is_null()) {
            Some(aud) => {
                StringOrStringList::deserialize(aud).map_err(|_| TokenError::Unreadable)?
            }
            None if self.terms.audience_claim == "aud" => {
                return Err(TokenError::MissingClaim("aud"));
            }
            None => return Err(TokenError::Audience),
        };
        let exp = exp.ok_or(TokenError::MissingClaim("exp"))?;
        let is_for_us = match &aud {
            StringOrStringList::One(one) => self.terms.audiences.contains(one),
            StringOrStringList::Many(many) => {
                many.iter().any(|it| self.terms.audiences.contains(it))
            }
        };
        if !is_for_us {
            return Err(TokenError::Audience);
        }
        let leeway = i64::try_from(self.terms.leeway.as_millis()).unwrap_or(i64::MAX);
        // Convert seconds to milliseconds. The cast saturates, so a huge time cannot overflow.
        let at = |seconds: f64| (seconds * 1000.0) as i64;
        let until = at(exp).saturating_add(leeway);
        if now.0 >= until {
            return Err(TokenError::Expired);
        }
        if nbf.is_some_and(|from| now.0.saturating_add(leeway) < at(from)) {
            return Err(TokenError::TooEarly);
        }
        let prefix = if self.is_provider { PROVIDER_PREFIX } else { "" };
        let subject = format!("{prefix}{name}");
        let has_released_name = self.has_released_names();
        if !is_subject(&subject) || has_released_name && !is_subject(&name) {
            return Err(TokenError::Subject);
        }
        Ok(VerifiedToken {
            subject: subject.into(),
            released_subject: has_released_name.then(|| name.into()),
            until: Timestamp(until),
            key: mark,
        })
    }

    /// Returns the token's algorithm, unless this set can never have a key for it.
    fn algorithm_of(&self, head: &UnverifiedJwtHeader) -> Option<Algorithm> {
        algorithm(&head.alg).filter(|found| !self.is_published || *found != Algorithm::HS256)
    }

    /// Returns the keys whose `kid` matches the token's. If there is no such key, returns the keys without a `kid`.
    /// OpenID Connect lets a provider omit the `kid` from a token although its key has one.
    fn candidates(&self, head: &UnverifiedJwtHeader) -> Vec<&VerificationKey> {
        if self.is_provider && head.kid.is_none() {
            return self.keys.iter().collect();
        }
        let with_kid = |kid: &Option<String>| -> Vec<&VerificationKey> {
            self.keys.iter().filter(|key| key.kid == *kid).collect()
        };
        let keys = with_kid(&head.kid);
        if keys.is_empty() { with_kid(&None) } else { keys }
    }

    /// Verifies a token's signature, and returns the fingerprint of the key that made it.
    fn signer(
        &self,
        head: &UnverifiedJwtHeader,
        content: &str,
        signature: &str,
    ) -> Result<KeyFingerprint, TokenError> {
        let algorithm = self.algorithm_of(head).ok_or(TokenError::UnsupportedAlgorithm)?;
        let mut keys = self.candidates(head);
        if keys.is_empty() {
            return Err(TokenError::UnknownKey);
        }
        keys.retain(|key| key.algorithm == algorithm);
        if keys.is_empty() {
            return Err(TokenError::Algorithm);
        }
        let has_signed = |key: &&&VerificationKey| {
            let verified = crypto::verify(signature, content.as_bytes(), &key.key, key.algorithm);
            verified.is_ok_and(|is_its| is_its)
        };
        keys.iter().find(has_signed).map(|key| key.fingerprint).ok_or(TokenError::Signature)
    }
}

/// The keys that sign tokens. They are secret, and are never printed.
pub struct SigningKeys(Vec<Jwk>);

impl SigningKeys {
    /// Generates a key with this name.
    ///
    /// # Errors
    /// The name is invalid, or the system provides no random numbers.
    pub fn generate(kind: TokenSigningAlgorithm, kid: &str) -> Result<Self, TokenKeyFileError> {
        if !(1..=KID_CHARS_MAX).contains(&kid.chars().count()) || kid.chars().any(char::is_control)
        {
            return Err(keys_error(format!(
                "a key's name (kid) must have 1 to {KID_CHARS_MAX} characters"
            )));
        }
        let mut seed = [0; 32];
        let filled = SystemRandom::new().fill(&mut seed);
        filled.map_err(|_| keys_error("the operating system provides no random numbers"))?;
        let kid = Some(kid.to_owned());
        let usage = None;
        let text = URL_SAFE_NO_PAD.encode(seed);
        let jwk = match kind {
            TokenSigningAlgorithm::Hs256 => Jwk {
                kid,
                kty: "oct".into(),
                alg: Some("HS256".into()),
                usage,
                k: Some(text),
                ..Jwk::default()
            },
            TokenSigningAlgorithm::EdDsa => {
                let pair = Ed25519KeyPair::from_seed_unchecked(&seed);
                let pair = pair.map_err(|_| keys_error("the key cannot be generated"))?;
                let public = URL_SAFE_NO_PAD.encode(pair.public_key());
                Jwk {
                    kid,
                    kty: "OKP".into(),
                    alg: Some("EdDSA".into()),
                    usage,
                    crv: Some("Ed25519".into()),
                    x: Some(public),
                    d: Some(text),
                    ..Jwk::default()
                }
            }
        };
        Ok(Self(vec![jwk]))
    }

    /// Reads the output of [`SigningKeys::text`], or the keys of another issuer. Keys of other kinds are ignored.
    ///
    /// # Errors
    /// Returns a [`TokenKeyFileError`] if the text is not a key set, or has no key of a supported kind.
    pub fn read(text: &str) -> Result<Self, TokenKeyFileError> {
        let mut keys = read_set(text)?;
        keys.retain(|jwk| jwk.algorithm().is_some());
        if keys.is_empty() {
            Err(keys_error("none of them is for Ed25519, RS256, ES256 or HS256"))
        } else {
            Ok(Self(keys))
        }
    }

    /// Combines several key sets into one, keeping the order of the keys.
    ///
    /// # Errors
    /// Fails if two keys have the same name, or if there are more than `KEYS_MAX` keys.
    pub fn merge_sets(sets: Vec<Self>) -> Result<Self, TokenKeyFileError> {
        let all: Vec<Jwk> = sets.into_iter().flat_map(|set| set.0).collect();
        if all.len() > KEYS_MAX {
            return Err(keys_error(format!("a key set must have 1 to {KEYS_MAX} keys")));
        }
        let mut names = BTreeSet::new();
        match all.iter().find(|jwk| jwk.kid.is_some() && !names.insert(&jwk.kid)) {
            Some(jwk) => Err(keys_error(format!("two keys have the name (kid) {}", jwk.name()))),
            None => Ok(Self(all)),
        }
    }

    /// Serializes the whole key set, including its private keys. Only the issuer of tokens should get this text.
    pub fn text(&self) -> String {
        let set = JwkSet { keys: self.0.clone() };
        serde_json::to_string_pretty(&set).expect("texts only")
    }

    /// Serializes the keys that nodes need to verify tokens: public keys and shared secrets.
    pub fn for_nodes(&self) -> String {
        let keys = self.0.iter().cloned().map(|jwk| Jwk { d: None, ..jwk }).collect();
        serde_json::to_string_pretty(&JwkSet { keys }).expect("texts only")
    }
}

/// Issues a token, signed with the last Ed25519 or HS256 key of the set.
///
/// # Errors
/// The key cannot sign, or the subject is not a valid name.
pub fn new_token(
    secret: &SigningKeys,
    subject: &str,
    terms: &RequiredTokenClaims,
    now: Timestamp,
    lifetime: Duration,
) -> Result<String, TokenKeyFileError> {
    provider::install();
    if !is_subject(subject) {
        return Err(keys_error("the subject is not a valid name"));
    }
    let signs = |jwk: &&Jwk| matches!(jwk.algorithm(), Some(Algorithm::EdDSA | Algorithm::HS256));
    let jwk = secret.0.iter().rfind(signs);
    let jwk = jwk.ok_or_else(|| keys_error("only Ed25519 and HS256 keys sign tokens here"))?;
    let (algorithm, key) = match jwk.algorithm() {
        Some(Algorithm::HS256) => {
            let key = EncodingKey::from_secret(&bytes(jwk, jwk.k.as_ref())?);
            (Algorithm::HS256, key.map_err(|error| keys_error(error.to_string()))?)
        }
        _ => (Algorithm::EdDSA, EncodingKey::from_ed_der(&bytes(jwk, jwk.d.as_ref())?)),
    };
    let now = u64::try_from(now.0 / 1000).unwrap_or(0);
    let claims = Claims {
        sub: subject.into(),
        iss: terms.issuer.clone(),
        aud: terms.audiences.first().cloned().unwrap_or_default(),
        exp: now.saturating_add(lifetime.as_secs()),
        nbf: now,
    };
    let header = Header { kid: jwk.kid.clone(), ..Header::new(algorithm) };
    jsonwebtoken::encode(&header, &claims, &key).map_err(|error| keys_error(error.to_string()))
}

#[cfg(test)]
mod tests;
