//! The server's side of a SCRAM exchange (RFC 5802, sections 5 and 7), without channel binding.

use super::SaltedKeys;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use duramen_model::released_texts::THE_PASSWORD;
use std::fmt;

/// The maximum size of a SCRAM message. Longer messages are rejected.
const MESSAGE_BYTES_MAX: usize = 4 << 10;

/// The reason why an exchange failed. The error never quotes the messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ScramError {
    #[error("the SCRAM message cannot be read")]
    Unreadable,
    #[error("this node supports neither channel binding nor mandatory extensions of SCRAM")]
    Unsupported,
    #[error("the authorization id must be empty, or the user's name")]
    OtherIdentity,
    #[error("the SCRAM message belongs to another exchange")]
    OtherExchange,
    #[error("the name or {THE_PASSWORD} is wrong")]
    Wrong,
}

/// A client's first message.
pub struct ClientFirstMessage<'m> {
    /// The user name that the client wants to authenticate as. It is not verified yet.
    pub name: String,
    header: &'m str,
    /// The message without its GS2 header (`client-first-message-bare` in RFC 5802).
    bare: &'m str,
    nonce: &'m str,
}

/// The server's state in a SCRAM exchange, after it has sent its challenge and before the client's proof arrives.
pub struct ScramServerExchange {
    keys: SaltedKeys,
    /// The base64-encoded header of the client's first message. The client's final message must repeat it in `c=`.
    binding: String,
    client_nonce: String,
    nonce: String,
    /// The first two messages, which both sides sign.
    transcript: String,
}

/// Hides the name, which could be a password that was typed into the wrong field.
impl fmt::Debug for ClientFirstMessage<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClientFirstMessage")
    }
}

impl fmt::Debug for ScramServerExchange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ScramServerExchange")
    }
}

impl<'m> ClientFirstMessage<'m> {
    /// Parses a client's first SCRAM message, which has the form `n,[a=NAME],n=NAME,r=NONCE[,EXTENSIONS]`.
    ///
    /// # Errors
    /// Returns a [`ScramError`] if the message is malformed, requires an unsupported feature, or names another
    /// identity.
    pub fn read(message: &'m str) -> Result<Self, ScramError> {
        let mut parts = check_length(message)?.splitn(3, ',');
        let (Some(binding), Some(identity), Some(bare)) =
            (parts.next(), parts.next(), parts.next())
        else {
            return Err(ScramError::Unreadable);
        };
        if binding.starts_with("p=") || bare.starts_with("m=") {
            return Err(ScramError::Unsupported);
        }
        let mut fields = bare.split(',');
        let name = field(fields.next(), "n=")?;
        let nonce = field(fields.next(), "r=")?;
        if !matches!(binding, "n" | "y") || !nonce.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(ScramError::Unreadable);
        }
        if !identity.is_empty() && field(Some(identity), "a=")? != name {
            return Err(ScramError::OtherIdentity);
        }
        let header = &message[..message.len() - bare.len()];
        Ok(Self { name: unescaped(name)?, header, bare, nonce })
    }

    /// Starts the exchange with these keys, and returns it with the server's first message. `server_nonce` must be
    /// printable, and must not contain a comma.
    pub fn challenge(&self, keys: SaltedKeys, server_nonce: &str) -> (ScramServerExchange, String) {
        let nonce = format!("{}{server_nonce}", self.nonce);
        let response =
            format!("r={nonce},s={},i={}", STANDARD.encode(&keys.salt.0), keys.iterations);
        let exchange = ScramServerExchange {
            keys,
            binding: STANDARD.encode(self.header),
            client_nonce: self.nonce.into(),
            nonce,
            transcript: format!("{},{response}", self.bare),
        };
        (exchange, response)
    }
}

impl ScramServerExchange {
    /// Verifies the client's final message, `c=BINDING,r=NONCE[,EXTENSIONS],p=PROOF`, and returns the server's reply.
    ///
    /// # Errors
    /// Returns a [`ScramError`] if the message is malformed, belongs to another exchange, or has a wrong proof.
    pub fn finish(&self, message: &str) -> Result<String, ScramError> {
        let (signed, proof) =
            check_length(message)?.rsplit_once(",p=").ok_or(ScramError::Unreadable)?;
        let proof = STANDARD.decode(proof).map_err(|_| ScramError::Unreadable)?;
        let mut fields = signed.split(',');
        let binding = field(fields.next(), "c=")?;
        let nonce = field(fields.next(), "r=")?;
        // Accept an extra copy of the client's nonce before the combined nonce, because librdkafka before 2.6.1 sends
        // its own nonce twice.
        let before = nonce.strip_suffix(&self.nonce);
        let is_ours = before.is_some_and(|before| before.is_empty() || before == self.client_nonce);
        if binding != self.binding || !is_ours {
            return Err(ScramError::OtherExchange);
        }
        let SaltedKeys { mechanism, stored_key, server_key, .. } = &self.keys;
        let transcript = format!("{},{signed}", self.transcript);
        let signature = mechanism.hmac(&stored_key.0, transcript.as_bytes());
        let client_key: Vec<u8> = proof.iter().zip(&signature).map(|(a, b)| a ^ b).collect();
        if proof.len() != signature.len() || !self.keys.matches_client_key(&client_key) {
            return Err(ScramError::Wrong);
        }
        Ok(format!("v={}", STANDARD.encode(mechanism.hmac(&server_key.0, transcript.as_bytes()))))
    }
}

pub(super) fn check_length(message: &str) -> Result<&str, ScramError> {
    if message.len() > MESSAGE_BYTES_MAX { Err(ScramError::Unreadable) } else { Ok(message) }
}

/// Returns the value of a required, non-empty field with the given key.
pub(super) fn field<'m>(text: Option<&'m str>, key: &str) -> Result<&'m str, ScramError> {
    let value = text.and_then(|text| text.strip_prefix(key));
    value.filter(|value| !value.is_empty()).ok_or(ScramError::Unreadable)
}

/// Unescapes a name, in which `=2C` stands for a comma and `=3D` for an equals sign.
fn unescaped(name: &str) -> Result<String, ScramError> {
    let mut parts = name.split('=');
    let mut plain = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (sign, rest) = match part.split_at_checked(2) {
            Some(("2C", rest)) => (',', rest),
            Some(("3D", rest)) => ('=', rest),
            _ => return Err(ScramError::Unreadable),
        };
        plain.push(sign);
        plain.push_str(rest);
    }
    Ok(plain)
}
