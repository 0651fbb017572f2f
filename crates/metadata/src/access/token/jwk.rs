//! JSON Web Keys (RFC 7517), and which of them can verify tokens.
//!
//! The `Jwk` of `jsonwebtoken` is not used. It drops a key's private part, does not know the algorithm name `Ed25519`,
//! and rejects padded base64.

use super::{TokenKeyFileError, keys_error};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::{Algorithm, DecodingKey};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The maximum number of keys in one set.
pub(super) const KEYS_MAX: usize = 256;
/// The minimum length of an HS256 secret, in bytes. It equals the length of a SHA-256 hash.
const SECRET_BYTES: usize = 32;
/// The RSA modulus sizes that ring supports for verification.
const MODULUS_BYTES: std::ops::RangeInclusive<usize> = 256..=1024;
const EXPONENT_BYTES_MAX: usize = 4;
/// Some providers keep their old keys in the set, each with its certificate.
const KEYS_BYTES_MAX: usize = 256 << 10;
pub(super) const KID_CHARS_MAX: usize = 64;

/// A JSON Web Key.
#[derive(Clone, Default, Serialize, Deserialize)]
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
    pub y: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub n: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub e: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub d: Option<String>,
}

impl Jwk {
    /// Returns the key's signature algorithm, or `None` if it is not supported.
    pub fn algorithm(&self) -> Option<Algorithm> {
        if self.usage.as_deref() == Some("enc") {
            return None;
        }
        match (self.kty.as_str(), self.alg.as_deref(), self.crv.as_deref()) {
            ("OKP", None | Some("EdDSA" | "Ed25519"), Some("Ed25519")) => Some(Algorithm::EdDSA),
            ("oct", None | Some("HS256"), _) => Some(Algorithm::HS256),
            ("RSA", None | Some("RS256"), _) => Some(Algorithm::RS256),
            ("EC", None | Some("ES256"), Some("P-256")) => Some(Algorithm::ES256),
            _ => None,
        }
    }

    /// Returns the key's quoted name for error messages.
    pub fn name(&self) -> String {
        let kid = self.kid.as_deref().unwrap_or("without a name (kid)");
        format!("{:?}", kid.chars().take(KID_CHARS_MAX).collect::<String>())
    }

    /// Returns the algorithm and the key with which signatures are verified.
    pub fn verification_key(&self) -> Result<(Algorithm, DecodingKey), TokenKeyFileError> {
        let invalid_key = |what: &str| keys_error(format!("key {} {what}", self.name()));
        match self.algorithm() {
            Some(Algorithm::EdDSA) => {
                let public = bytes(self, self.x.as_ref())?;
                let is_whole = public.len() == 32;
                if is_whole {
                    Ok((Algorithm::EdDSA, DecodingKey::from_ed_der(&public)))
                } else {
                    Err(invalid_key("does not have 32 bytes"))
                }
            }
            Some(Algorithm::ES256) => {
                let x = bytes(self, self.x.as_ref())?;
                let y = bytes(self, self.y.as_ref())?;
                if x.len() != 32 || y.len() != 32 {
                    return Err(invalid_key("does not have two coordinates of 32 bytes"));
                }
                // Encode the public key as an uncompressed point: the byte 4, then x and y (SEC 1, section 2.3.3).
                Ok((Algorithm::ES256, DecodingKey::from_ec_der(&[vec![4], x, y].concat())))
            }
            Some(Algorithm::RS256) => {
                let n = bytes(self, self.n.as_ref())?;
                let e = bytes(self, self.e.as_ref())?;
                let n = without_leading_zeros(&n);
                let e = without_leading_zeros(&e);
                if !MODULUS_BYTES.contains(&n.len()) || !(1..=EXPONENT_BYTES_MAX).contains(&e.len())
                {
                    return Err(invalid_key("is not an RSA key of 2048 to 8192 bits"));
                }
                Ok((Algorithm::RS256, DecodingKey::from_rsa_raw_components(n, e)))
            }
            Some(algorithm) => {
                let secret = bytes(self, self.k.as_ref())?;
                match DecodingKey::from_secret(&secret) {
                    Ok(key) if secret.len() >= SECRET_BYTES => Ok((algorithm, key)),
                    _ => Err(invalid_key(&format!("has less than {SECRET_BYTES} bytes"))),
                }
            }
            None => Err(invalid_key("is not for Ed25519, RS256, ES256 or HS256")),
        }
    }
}

/// Parses the name of an algorithm. With Ed25519 keys, `Ed25519` (RFC 9864) is equivalent to `EdDSA`.
pub(super) fn algorithm(name: &str) -> Option<Algorithm> {
    match name {
        "EdDSA" | "Ed25519" => Some(Algorithm::EdDSA),
        "HS256" => Some(Algorithm::HS256),
        "RS256" => Some(Algorithm::RS256),
        "ES256" => Some(Algorithm::ES256),
        _ => None,
    }
}

fn without_leading_zeros(number: &[u8]) -> &[u8] {
    &number[number.iter().take_while(|byte| **byte == 0).count()..]
}

#[derive(Serialize)]
pub(super) struct JwkSet {
    pub keys: Vec<Jwk>,
}

pub(super) fn bytes(jwk: &Jwk, text: Option<&String>) -> Result<Vec<u8>, TokenKeyFileError> {
    let decoded = text.and_then(|text| URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).ok());
    decoded.ok_or_else(|| keys_error(format!("key {} is incomplete, or not base64url", jwk.name())))
}

/// Parses all keys of a set, including keys that cannot be used.
pub(super) fn read_set(text: &str) -> Result<Vec<Jwk>, TokenKeyFileError> {
    #[derive(Deserialize)]
    struct RawJwkSet {
        keys: Vec<Value>,
    }
    if text.len() > KEYS_BYTES_MAX {
        return Err(keys_error(format!("over {KEYS_BYTES_MAX} bytes")));
    }
    // Report only the position, because serde's own message could quote a secret.
    let RawJwkSet { keys } = serde_json::from_str(text).map_err(|error| {
        keys_error(format!(
            "not a set of JSON Web Keys (line {}, column {})",
            error.line(),
            error.column()
        ))
    })?;
    if keys.is_empty() || keys.len() > KEYS_MAX {
        return Err(keys_error(format!("a key set must have 1 to {KEYS_MAX} keys")));
    }
    let keys = keys.into_iter().map(|key| serde_json::from_value(key).ok());
    // Skip keys whose fields have unexpected types, and treat them as an unsupported kind of key.
    Ok(keys.flatten().collect())
}
