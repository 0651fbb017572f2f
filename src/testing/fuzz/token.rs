//! Fuzzes the verification of tokens, and the parsing of key files and of an identity provider's documents.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use duramen_metadata::access::{
    IdentityProvider, RequiredTokenClaims, SigningKeys, TokenError, TokenKeys, VerifiedToken,
    is_subject, new_token,
};
use duramen_model::Timestamp;
use ring::hmac;
use serde_json::Value;
use std::sync::OnceLock;
use std::time::Duration;

const KINDS: u8 = 4;
const NOW: Timestamp = Timestamp(1_700_000_000_000);
const LIFETIME: Duration = Duration::from_secs(3600);
const SECRET: [u8; 32] = *b"a secret that only this file has";
const SIGNED_FOR: &str = "alice";

/// Returns an HS256 and an Ed25519 signing key, which are the same on each call.
fn secret() -> &'static SigningKeys {
    static KEYS: OnceLock<SigningKeys> = OnceLock::new();
    KEYS.get_or_init(|| SigningKeys::read(&keys_text()).expect("a set of keys"))
}

fn keys_text() -> String {
    let k = URL_SAFE_NO_PAD.encode(SECRET);
    // The test key from RFC 8037, appendix A.
    let d = "nWGxne_9WmC6hEr0kuwsxERJxWl7MmkZcDusAxyuf2A";
    let x = "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo";
    format!(
        r#"{{"keys":[{{"kid":"e1","kty":"OKP","alg":"EdDSA","crv":"Ed25519","x":"{x}","d":"{d}"}},
        {{"kid":"k1","kty":"oct","alg":"HS256","k":"{k}"}}]}}"#
    )
}

fn keys() -> &'static TokenKeys {
    static KEYS: OnceLock<TokenKeys> = OnceLock::new();
    KEYS.get_or_init(|| {
        TokenKeys::read(&secret().for_nodes(), RequiredTokenClaims::default())
            .expect("a set of keys")
    })
}

pub(super) fn run(bytes: &[u8]) {
    let Some((kind, bytes)) = super::choice(bytes, KINDS) else { return };
    match kind {
        0 => check_forged_token(bytes),
        1 => check_signed_claims(bytes),
        2 => keys_file(bytes),
        _ => check_provider_document(bytes),
    }
}

fn verified(token: &str) -> Result<VerifiedToken, TokenError> {
    let verified = keys().verify(token, NOW);
    assert_eq!(verified, keys().verify(token, NOW), "results differ for the same token");
    if let Ok(VerifiedToken { subject, until, .. }) = &verified {
        assert!(is_subject(subject), "a name that nobody can have");
        assert!(NOW < *until, "the token has expired");
        assert_eq!(keys().verify(token, *until), Err(TokenError::Expired), "until then");
    }
    verified
}

/// Checks that tokens cannot be forged without a key. An accepted token must name `SIGNED_FOR`, because no token was
/// ever signed for another subject.
fn check_forged_token(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    if let Ok(proven) = verified(text) {
        assert_eq!(&*proven.subject, SIGNED_FOR, "nobody signed that");
    }
}

/// The JWT claims that a node checks. Other claims may hold invalid text, because a node never decodes them.
#[derive(serde::Deserialize)]
struct CheckedJwtClaims {
    sub: Value,
    iss: Value,
    aud: Value,
    exp: Value,
}

/// Signs arbitrary claims with a valid key, and checks that the subject, issuer, audience and expiry are still
/// validated.
fn check_signed_claims(bytes: &[u8]) {
    let header = r#"{"alg":"HS256","typ":"JWT","kid":"k1"}"#;
    let encode = |bytes: &[u8]| URL_SAFE_NO_PAD.encode(bytes);
    let content = format!("{}.{}", encode(header.as_bytes()), encode(bytes));
    let key = hmac::Key::new(hmac::HMAC_SHA256, &SECRET);
    let token = format!("{content}.{}", encode(hmac::sign(&key, content.as_bytes()).as_ref()));
    let Ok(VerifiedToken { subject, until, .. }) = verified(&token) else { return };
    let CheckedJwtClaims { sub, iss, aud, exp } =
        serde_json::from_slice(bytes).expect("they are claims");
    let terms = RequiredTokenClaims::default();
    assert_eq!(sub.as_str(), Some(&*subject), "the name that it has");
    assert_eq!(iss.as_str(), Some(terms.issuer.as_str()), "of the issuer");
    let is_for_us = |one: &Value| one.as_str() == Some(terms.audiences[0].as_str());
    let one_of_many = || aud.as_array().is_some_and(|many| many.iter().any(is_for_us));
    assert!(is_for_us(&aud) || one_of_many(), "for the audience");
    let expires = (exp.as_f64().expect("a number of seconds") * 1000.0) as i64;
    assert_eq!(until.0, expires.saturating_add(30_000), "and no longer");
}

fn keys_file(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    let read = TokenKeys::read(text, RequiredTokenClaims::default());
    let again = TokenKeys::read(text, RequiredTokenClaims::default());
    let summary = |read: Result<TokenKeys, _>| {
        read.map(|keys| format!("{keys:?}")).map_err(|error| format!("{error}"))
    };
    let first_summary = summary(read);
    assert_eq!(first_summary, summary(again), "results differ for the same keys");
    if let Ok(secret) = SigningKeys::read(text) {
        let again = SigningKeys::read(&secret.text()).expect("written by us");
        assert_eq!(again.text(), secret.text(), "written and read again");
        // Nodes must never receive the private half of a key.
        let private = |text: &str| text.contains("\"d\":");
        assert!(!private(&secret.for_nodes()), "nodes have public halves only");
        let _ = new_token(&secret, SIGNED_FOR, &RequiredTokenClaims::default(), NOW, LIFETIME);
    }
}

/// Checks that no response of a provider makes a node use plain HTTP, or trust a key with which anyone can sign.
fn check_provider_document(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    let required_claims = RequiredTokenClaims::default();
    let provider = IdentityProvider { required_claims, name_claim: vec!["sub".into()] };
    if let Ok(url) = provider.keys_url(text) {
        assert!(url.starts_with("https://"), "keys would be fetched without TLS");
    }
    if let Ok(keys) = provider.read_keys(text) {
        assert!(!keys.hold_a_secret() && !keys.come_with_private_halves(), "a key can sign");
    }
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let terms = RequiredTokenClaims::default();
    let token = |keys: &SigningKeys| {
        new_token(keys, SIGNED_FOR, &terms, NOW, LIFETIME).expect("a key and a name")
    };
    let set: Value = serde_json::from_str(&keys_text()).expect("JSON");
    let edwards = serde_json::json!({ "keys": [set["keys"][0]] }).to_string();
    let edwards = token(&SigningKeys::read(&edwards).expect("a key"));
    let none = URL_SAFE_NO_PAD.encode(r#"{"alg":"none","kid":"k1"}"#);
    let claims = |exp: u64, sub: &str| {
        format!(r#"{{"sub":"{sub}","iss":"duramen","aud":"duramen","exp":{exp}}}"#)
    };
    let texts = [
        (0, token(secret())),
        (0, edwards.clone()),
        (0, format!("{none}.{}.", edwards.split('.').nth(1).expect("three parts"))),
        (1, claims(1_700_000_100, "alice")),
        (1, claims(1_600_000_000, "alice")),
        (1, claims(u64::MAX, "role:w")),
        (1, r#"{"sub":"a","iss":["duramen"],"aud":["duramen"],"exp":1.8e9,"nbf":1}"#.to_owned()),
        (2, keys_text()),
        (2, secret().for_nodes()),
        (3, r#"{"issuer":"duramen","jwks_uri":"https://login.example.net/keys"}"#.to_owned()),
        (3, secret().for_nodes()),
    ];
    texts.map(|(kind, text)| super::of_kind(kind, text)).to_vec()
}
