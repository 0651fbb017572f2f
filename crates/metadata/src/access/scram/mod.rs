//! SCRAM credentials (RFC 5802, RFC 7677). A password is stored as salted keys, which can verify a password or a
//! client's proof but cannot be used to derive either. Like Kafka, this module uses the bytes of a password unchanged,
//! without SASLprep.

mod client;
mod exchange;

pub use client::ScramClient;
pub use exchange::{ClientFirstMessage, ScramError, ScramServerExchange};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::{digest, hmac, pbkdf2};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::num::NonZeroU32;
use std::ops::RangeInclusive;

/// The range of iteration counts that Kafka and its clients accept.
const ITERATIONS: RangeInclusive<u32> = 4096..=16384;
/// The iteration count with which this module derives keys, including the decoy keys for unknown users. Kafka's tools
/// use the same count, so the count does not distinguish a decoy from a real user whom those tools created.
const ITERATIONS_DEFAULT: u32 = 4096;
/// The length of newly generated salts.
pub const SALT_BYTES: usize = 26;
const SALT_BYTES_MAX: usize = 128;
/// The maximum length of a password.
pub const PASSWORD_BYTES_MAX: usize = 1024;

/// A SCRAM mechanism, by its hash function.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Scram {
    Sha256,
    Sha512,
}

impl Scram {
    pub const ALL: [Self; 2] = [Self::Sha256, Self::Sha512];

    /// Returns the SASL mechanism name.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Sha256 => "SCRAM-SHA-256",
            Self::Sha512 => "SCRAM-SHA-512",
        }
    }

    fn algorithms(self) -> (hmac::Algorithm, pbkdf2::Algorithm) {
        match self {
            Self::Sha256 => (hmac::HMAC_SHA256, pbkdf2::PBKDF2_HMAC_SHA256),
            Self::Sha512 => (hmac::HMAC_SHA512, pbkdf2::PBKDF2_HMAC_SHA512),
        }
    }

    /// Returns the length of this mechanism's hashes and keys.
    fn hash_len(self) -> usize {
        self.algorithms().0.digest_algorithm().output_len()
    }

    fn hash(self, data: &[u8]) -> Vec<u8> {
        digest::digest(self.algorithms().0.digest_algorithm(), data).as_ref().into()
    }

    fn hmac(self, key: &[u8], data: &[u8]) -> Vec<u8> {
        hmac::sign(&hmac::Key::new(self.algorithms().0, key), data).as_ref().into()
    }

    /// Hashes a password. Takes milliseconds of CPU time.
    pub fn salted_password(self, password: &[u8], salt: &[u8], iterations: u32) -> Vec<u8> {
        let mut salted = vec![0; self.hash_len()];
        let iterations = NonZeroU32::new(iterations).unwrap_or(NonZeroU32::MIN);
        pbkdf2::derive(self.algorithms().1, iterations, salt, password, &mut salted);
        salted
    }
}

/// Bytes that are stored as base64, and that `Debug` does not show.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct SecretBytes(pub Vec<u8>);

impl fmt::Debug for SecretBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretBytes")
    }
}

impl TryFrom<String> for SecretBytes {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        STANDARD.decode(text).map(Self).map_err(|_| "not base64")
    }
}

impl From<SecretBytes> for String {
    fn from(bytes: SecretBytes) -> Self {
        STANDARD.encode(bytes.0)
    }
}

/// The stored form of a password for one mechanism.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SaltedKeys {
    pub mechanism: Scram,
    pub iterations: u32,
    salt: SecretBytes,
    stored_key: SecretBytes,
    server_key: SecretBytes,
}

impl SaltedKeys {
    /// Derives the keys of a password. Takes milliseconds of CPU time.
    pub fn of_password(mechanism: Scram, password: &str, salt: &[u8]) -> Self {
        let salted = mechanism.salted_password(password.as_bytes(), salt, ITERATIONS_DEFAULT);
        Self::derive(mechanism, ITERATIONS_DEFAULT, salt, &salted)
    }

    /// Derives the keys from a password that the client has already salted and hashed.
    ///
    /// # Errors
    /// Returns a message that describes the invalid argument.
    pub fn of_salted_password(
        mechanism: Scram,
        iterations: u32,
        salt: &[u8],
        salted: &[u8],
    ) -> Result<Self, String> {
        if salted.len() != mechanism.hash_len() {
            let name = mechanism.name();
            let bytes = mechanism.hash_len();
            return Err(format!("a salted password of {name} must have {bytes} bytes"));
        }
        let keys = Self::derive(mechanism, iterations, salt, salted);
        keys.check().map(|()| keys)
    }

    /// Returns decoy keys for an unknown user, so that a SCRAM exchange does not reveal which users exist. A name
    /// always gets the same salt, which cannot be distinguished from a real salt without knowing `seed`.
    pub fn false_ones(mechanism: Scram, name: &str, seed: &SecretBytes) -> Self {
        let salt = mechanism.hmac(&seed.0, name.as_bytes());
        let no_hash = SecretBytes(vec![0; mechanism.hash_len()]);
        Self {
            mechanism,
            iterations: ITERATIONS_DEFAULT,
            salt: SecretBytes(salt[..SALT_BYTES].into()),
            stored_key: no_hash.clone(),
            server_key: no_hash,
        }
    }

    fn derive(mechanism: Scram, iterations: u32, salt: &[u8], salted: &[u8]) -> Self {
        Self {
            mechanism,
            iterations,
            salt: SecretBytes(salt.into()),
            stored_key: SecretBytes(mechanism.hash(&mechanism.hmac(salted, b"Client Key"))),
            server_key: SecretBytes(mechanism.hmac(salted, b"Server Key")),
        }
    }

    /// Checks that keys to be stored are within the limits. The limits must never change, because stored commands are
    /// validated again whenever the controller's log is replayed.
    ///
    /// # Errors
    /// Returns a message that names the exceeded limit.
    pub fn check(&self) -> Result<(), String> {
        if !ITERATIONS.contains(&self.iterations) {
            return Err(format!(
                "the iteration count must be {} to {}",
                ITERATIONS.start(),
                ITERATIONS.end()
            ));
        }
        if !(1..=SALT_BYTES_MAX).contains(&self.salt.0.len()) {
            return Err(format!("a salt must have 1 to {SALT_BYTES_MAX} bytes"));
        }
        let bytes = self.mechanism.hash_len();
        if self.stored_key.0.len() != bytes || self.server_key.0.len() != bytes {
            return Err(format!("a key of {} must have {bytes} bytes", self.mechanism.name()));
        }
        Ok(())
    }

    /// Returns whether these keys were derived from `password`. Takes milliseconds of CPU time.
    pub fn accept(&self, password: &str) -> bool {
        let Self { mechanism, iterations, salt, .. } = self;
        let salted = mechanism.salted_password(password.as_bytes(), &salt.0, *iterations);
        self.matches_client_key(&mechanism.hmac(&salted, b"Client Key"))
    }

    /// Compares the hash of `client_key` with the stored key in constant time.
    fn matches_client_key(&self, client_key: &[u8]) -> bool {
        let shown = self.mechanism.hash(client_key);
        let stored = &self.stored_key.0;
        let difference = shown.iter().zip(stored).fold(0, |all, (one, other)| all | (one ^ other));
        shown.len() == stored.len() && std::hint::black_box(difference) == 0
    }
}

#[cfg(test)]
mod tests;
