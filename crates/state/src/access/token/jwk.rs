//! JSON Web Keys (RFC 7517), and which of them can sign tokens.

use super::{TokenKeysError, odd};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::Algorithm;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Keys in one set.
pub(super) const KEYS_MAX: usize = 64;
/// A secret of HS256 has at least as many bytes as its hash.
const SECRET_BYTES: usize = 32;
const KEYS_BYTES_MAX: usize = 64 << 10;
pub(super) const KID_CHARS_MAX: usize = 64;

/// A JSON Web Key.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Jwk {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kid: Option<String>,
    pub kty: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub alg: Option<String>,
    #[serde(rename = "use", skip_serializing_if = "Option::is_none")]
    pub usage: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub crv: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub k: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub x: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub d: Option<String>,
}

impl Jwk {
    /// The algorithm of its signatures; `None` if it is not supported.
    pub fn algorithm(&self) -> Option<Algorithm> {
        if self.usage.as_deref() == Some("enc") {
            return None;
        }
        match (self.kty.as_str(), self.alg.as_deref(), self.crv.as_deref()) {
            ("OKP", None | Some("EdDSA" | "Ed25519"), Some("Ed25519")) => Some(Algorithm::EdDSA),
            ("oct", None | Some("HS256"), _) => Some(Algorithm::HS256),
            _ => None,
        }
    }

    /// Its name, for messages.
    pub fn name(&self) -> String {
        let kid = self.kid.as_deref().unwrap_or("without a name (kid)");
        format!("{:?}", kid.chars().take(KID_CHARS_MAX).collect::<String>())
    }

    /// The algorithm and the key that verify signatures.
    pub fn checks_with(&self) -> Result<(Algorithm, Vec<u8>), TokenKeysError> {
        let odd = |what: &str| odd(format!("key {} {what}", self.name()));
        match self.algorithm() {
            Some(Algorithm::EdDSA) => {
                let public = bytes(self, self.x.as_ref())?;
                let is_whole = public.len() == 32;
                if is_whole {
                    Ok((Algorithm::EdDSA, public))
                } else {
                    Err(odd("does not have 32 bytes"))
                }
            }
            Some(algorithm) => {
                let secret = bytes(self, self.k.as_ref())?;
                if secret.len() < SECRET_BYTES {
                    return Err(odd(&format!("has less than {SECRET_BYTES} bytes")));
                }
                Ok((algorithm, secret))
            }
            None => Err(odd("is neither Ed25519 nor HS256")),
        }
    }
}

/// The algorithm of this name. With Ed25519 keys, `Ed25519` (RFC 9864) is the same as `EdDSA`.
pub(super) fn algorithm(name: &str) -> Option<Algorithm> {
    match name {
        "EdDSA" | "Ed25519" => Some(Algorithm::EdDSA),
        "HS256" => Some(Algorithm::HS256),
        _ => None,
    }
}

#[derive(Serialize)]
pub(super) struct JwkSet {
    pub keys: Vec<Jwk>,
}

pub(super) fn bytes(jwk: &Jwk, text: Option<&String>) -> Result<Vec<u8>, TokenKeysError> {
    let decoded = text.and_then(|text| URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).ok());
    decoded.ok_or_else(|| odd(format!("key {} is incomplete, or not base64url", jwk.name())))
}

/// All keys of a set, also those that cannot be used.
pub(super) fn read_set(text: &str) -> Result<Vec<Jwk>, TokenKeysError> {
    #[derive(Deserialize)]
    struct Set {
        keys: Vec<Value>,
    }
    if text.len() > KEYS_BYTES_MAX {
        return Err(odd(format!("over {KEYS_BYTES_MAX} bytes")));
    }
    // Only the position: serde's own message could quote a secret.
    let Set { keys } = serde_json::from_str(text).map_err(|error| {
        odd(format!("no set of JSON Web Keys (line {}, column {})", error.line(), error.column()))
    })?;
    if keys.is_empty() || keys.len() > KEYS_MAX {
        return Err(odd(format!("a set has 1 to {KEYS_MAX} keys")));
    }
    let keys = keys.into_iter().map(|key| serde_json::from_value(key).ok());
    // A key whose fields have unexpected types is of an unsupported kind.
    Ok(keys.flatten().collect())
}
