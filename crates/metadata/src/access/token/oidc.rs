//! Parses what an OpenID Connect provider publishes: its discovery document, its keys, and the names in its tokens.

use super::jwk::read_set;
use super::{RequiredTokenClaims, TokenError, TokenKeyFileError, TokenKeys, TokenSegments};
use serde::Deserialize;
use serde_json::Value;

/// The prefix of the names of a provider's accounts. Without it, an account that is called `root` would get the
/// permissions of the local administrator.
pub const PROVIDER_PREFIX: &str = "oidc:";
/// The values of `typ`, in a header or among the claims, that mark a token for another purpose than access.
const OTHER_TOKEN_TYPES: [&str; 6] =
    ["id_token+jwt", "logout+jwt", "id", "logout", "refresh", "offline"];
/// The claims that only ID tokens and logout tokens have.
const OTHER_TOKEN_CLAIMS: [&str; 3] = ["at_hash", "c_hash", "events"];
/// The maximum length of a provider's text that an error quotes.
const QUOTED_CHARS_MAX: usize = 200;

/// An identity provider whose tokens a node accepts.
#[derive(Debug, Clone)]
pub struct IdentityProvider {
    /// The claims that its tokens must have. The issuer is the provider's URL.
    pub required_claims: RequiredTokenClaims,
    /// The path of the claim that names the user, with one element for each level of nesting.
    pub name_claim: Vec<String>,
}

/// The fields of a discovery document that a node needs (OpenID Connect Discovery 1.0, section 3).
#[derive(Deserialize)]
struct DiscoveryDocument {
    issuer: String,
    jwks_uri: String,
}

impl IdentityProvider {
    /// Returns the provider's URL.
    pub fn issuer(&self) -> &str {
        &self.required_claims.issuer
    }

    /// Returns the URL of the discovery document.
    pub fn discovery_url(&self) -> String {
        format!("{}/.well-known/openid-configuration", self.issuer().trim_end_matches('/'))
    }

    /// Returns the URL of the key set from a discovery document.
    ///
    /// # Errors
    /// The text is not this issuer's discovery document, or the URL does not use HTTPS.
    pub fn keys_url(&self, document: &str) -> Result<String, String> {
        let Ok(DiscoveryDocument { issuer, jwks_uri }) = serde_json::from_str(document) else {
            return Err("the discovery document is not JSON with issuer and jwks_uri".into());
        };
        let excerpt = |text: &str| text.chars().take(QUOTED_CHARS_MAX).collect::<String>();
        if issuer != self.issuer() {
            return Err(format!(
                "the discovery document names the issuer {:?}, which access.oidc_issuer must equal",
                excerpt(&issuer)
            ));
        }
        if !jwks_uri.starts_with("https://") || !jwks_uri.chars().all(|c| c.is_ascii_graphic()) {
            return Err(format!("the jwks_uri {:?} is not an HTTPS URL", excerpt(&jwks_uri)));
        }
        Ok(jwks_uri)
    }

    /// Parses the provider's key set. Symmetric and private keys are ignored, because anyone can download them and
    /// sign tokens. The result may have no usable key, and then still withdraws all earlier ones.
    ///
    /// # Errors
    /// The text is not a key set.
    pub fn read_keys(&self, text: &str) -> Result<TokenKeys, TokenKeyFileError> {
        let set = read_set(text)?.into_iter();
        let (public, secret): (_, Vec<_>) =
            set.partition(|jwk| jwk.kty != "oct" && jwk.d.is_none());
        let mut keys = TokenKeys::of_set(public, self.required_claims.clone());
        keys.ignored_keys.extend(secret.iter().map(|_| "a key is not public".to_owned()));
        keys.is_provider = true;
        keys.is_published = true;
        if self.name_claim != ["sub"] {
            keys.name_claim = Some(self.name_claim.clone());
        }
        Ok(keys)
    }

    /// Checks that a token claims to come from this provider, without verifying it.
    ///
    /// # Errors
    /// The token cannot be read, or names another issuer.
    pub fn check_issuer(&self, token: &str) -> Result<(), TokenError> {
        TokenSegments::of(token)?.check_issuer(self.issuer())
    }
}

/// Returns the user's name from the claim at `path`.
pub(super) fn name_at(claims: &Value, path: &[String]) -> Result<String, TokenError> {
    let claim = path.iter().try_fold(claims, |object, name| object.get(name));
    match claim.and_then(Value::as_str) {
        None | Some("") => Err(TokenError::MissingName),
        Some(name) => Ok(name.to_owned()),
    }
}

/// Rejects the other kinds of token that a provider signs. Their audience is a client's id, which can equal ours.
pub(super) fn check_is_access_token(
    header_type: Option<&Value>,
    claims: &Value,
) -> Result<(), TokenError> {
    let is_other = |kind: &str| {
        let subtype = kind.rsplit('/').next().unwrap_or(kind);
        OTHER_TOKEN_TYPES.iter().any(|other| other.eq_ignore_ascii_case(subtype))
    };
    let kinds = [header_type, claims.get("typ"), claims.get("token_use")];
    let has_other_type = kinds.into_iter().flatten().filter_map(Value::as_str).any(is_other);
    if has_other_type || OTHER_TOKEN_CLAIMS.iter().any(|name| claims.get(name).is_some()) {
        return Err(TokenError::NoAccessToken);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::{SigningKeys, TokenSigningAlgorithm, new_token};
    use duramen_model::Timestamp;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use serde_json::json;
    use std::time::Duration;

    const ISSUER: &str = "https://a/";

    fn provider(name_claim: &str) -> IdentityProvider {
        let required_claims = RequiredTokenClaims { issuer: ISSUER.into(), ..Default::default() };
        IdentityProvider { required_claims, name_claim: vec![name_claim.into()] }
    }

    #[test]
    fn published_keys_that_can_sign_are_ignored() {
        let provider = provider("sub");
        let secret = SigningKeys::generate(TokenSigningAlgorithm::Hs256, "k1").unwrap();
        let pair = SigningKeys::generate(TokenSigningAlgorithm::EdDsa, "k2").unwrap();
        assert!(provider.read_keys(&secret.for_nodes()).unwrap().check_usable().is_err());
        assert!(provider.read_keys(&pair.text()).unwrap().check_usable().is_err());
        let both = SigningKeys::merge_sets(vec![secret, pair]).unwrap();
        assert!(!provider.read_keys(&both.for_nodes()).unwrap().hold_a_secret());
    }

    #[test]
    fn a_token_that_no_published_key_could_verify_is_rejected_without_a_fetch() {
        let provider = provider("sub");
        let pair = SigningKeys::generate(TokenSigningAlgorithm::EdDsa, "k1").unwrap();
        let keys = provider.read_keys(&pair.for_nodes()).unwrap();
        let secret = SigningKeys::generate(TokenSigningAlgorithm::Hs256, "k2").unwrap();
        let now = Timestamp(1_700_000_000_000);
        let lifetime = Duration::from_secs(60);
        let token = new_token(&secret, "ada", &provider.required_claims, now, lifetime).unwrap();
        assert!(!keys.lack_key_of(&token));
        assert_eq!(keys.verify(&token, now), Err(TokenError::UnsupportedAlgorithm));
    }

    #[test]
    fn another_claim_can_hold_one_of_several_audiences() {
        let pair = SigningKeys::generate(TokenSigningAlgorithm::EdDsa, "k1").unwrap();
        let now = Timestamp(1_700_000_000_000);
        let verify = |claim: &str, subject: &str| {
            let mut provider = provider("sub");
            let terms = &mut provider.required_claims;
            let token = new_token(&pair, subject, terms, now, Duration::from_secs(60)).unwrap();
            (terms.audience_claim, terms.audiences) =
                (claim.into(), vec!["shop".into(), "pay".into()]);
            provider.read_keys(&pair.for_nodes()).unwrap().verify(&token, now).map(drop)
        };
        assert_eq!(verify("sub", "pay"), Ok(()));
        for (claim, subject) in [("sub", "other"), ("aud", "pay"), ("client_id", "pay")] {
            assert_eq!(verify(claim, subject), Err(TokenError::Audience), "{claim}");
        }
    }

    #[test]
    fn a_large_set_is_read_and_a_token_need_not_name_its_key() {
        let provider = provider("sub");
        let key = |kid: usize| {
            SigningKeys::generate(TokenSigningAlgorithm::EdDsa, &kid.to_string()).unwrap()
        };
        let all = SigningKeys::merge_sets((0..100).map(key).collect()).unwrap();
        let published = [all.for_nodes(), " ".repeat(100 << 10)].concat();
        let keys = provider.read_keys(&published).unwrap();

        let mut signing: Value = serde_json::from_str(&all.text()).unwrap();
        signing["keys"][70].as_object_mut().unwrap().remove("kid").unwrap();
        let nameless = json!({"keys": [signing["keys"][70]]}).to_string();
        let nameless = SigningKeys::read(&nameless).unwrap();
        let now = Timestamp(1_700_000_000_000);
        let lifetime = Duration::from_secs(60);
        let token = new_token(&nameless, "ada", &provider.required_claims, now, lifetime).unwrap();
        assert_eq!(&*keys.verify(&token, now).unwrap().subject, "oidc:ada");
    }

    #[test]
    fn every_name_claim_gets_a_prefix() {
        let key = SigningKeys::generate(TokenSigningAlgorithm::EdDsa, "k1").unwrap();
        let now = Timestamp(1_700_000_000_000);
        let claims = provider("sub").required_claims;
        let token = new_token(&key, "root", &claims, now, Duration::from_secs(60)).unwrap();
        let name_from = |claim: &str| {
            let keys = provider(claim).read_keys(&key.for_nodes()).unwrap();
            keys.verify(&token, now).map(|verified| verified.subject.to_string())
        };
        assert_eq!(name_from("sub").unwrap(), "oidc:root");
        assert_eq!(name_from("aud").unwrap(), "oidc:duramen");
        assert_eq!(name_from("exp"), Err(TokenError::MissingName));
        assert_eq!(name_from("email"), Err(TokenError::MissingName));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(28), ..Default::default() })]

        #[test]
        fn discovery_needs_the_same_issuer_and_https(
            issuer in "https://[ab]/?",
            url in "https?://[a-z/?]{1,9}",
        ) {
            let document = json!({ "issuer": issuer, "jwks_uri": url, "other": [1] }).to_string();
            let is_valid = issuer == ISSUER && url.starts_with("https:");
            prop_assert_eq!(provider("sub").keys_url(&document).ok(), is_valid.then_some(url));
        }

        #[test]
        fn a_nested_claim_is_found_whatever_its_names_contain(
            path in prop::collection::vec("[a-z./:~]{1,9}", 1..4),
        ) {
            let mut claims = json!("ada");
            for name in path.iter().rev() {
                claims = Value::Object([(name.clone(), claims)].into_iter().collect());
            }
            prop_assert_eq!(name_at(&claims, &path).unwrap(), "ada");
            prop_assert_eq!(name_at(&claims, &path[1..]), Err(TokenError::MissingName));
        }
    }
}
