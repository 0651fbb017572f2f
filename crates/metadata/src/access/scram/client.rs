//! The client side of a SCRAM exchange, for authenticating to Apache Kafka.

use super::exchange::{check_length, field};
use super::{ITERATIONS, Scram, ScramError};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;

/// The maximum iteration count that the client accepts from a server. Without a limit, a server could make hashing the
/// password take minutes.
const ITERATIONS_MAX: u32 = 1 << 20;

/// The state of a SCRAM client that has sent its first message and awaits the server's challenge.
pub struct ScramClient {
    mechanism: Scram,
    nonce: String,
    /// The client's first message without its GS2 header, which RFC 5802 calls `client-first-message-bare`.
    bare: String,
}

impl ScramClient {
    /// Starts an exchange, and returns it with the client's first message. `nonce` must be random and printable, and
    /// must not contain a comma.
    pub fn begin(mechanism: Scram, name: &str, nonce: String) -> (Self, String) {
        let bare = format!("n={},r={nonce}", name.replace('=', "=3D").replace(',', "=2C"));
        let first = format!("n,,{bare}");
        (Self { mechanism, nonce, bare }, first)
    }

    /// Computes the client's final message from `challenge`, the server's first message. Also returns the reply that
    /// the server must send to prove that it has the keys derived from the password.
    ///
    /// # Errors
    /// The server's first message cannot be read, or asks for too few or too many iterations.
    pub fn prove(&self, password: &str, challenge: &str) -> Result<(String, String), ScramError> {
        let mut fields = check_length(challenge)?.split(',');
        let nonce = field(fields.next(), "r=")?;
        let salt = field(fields.next(), "s=")?;
        let salt = STANDARD.decode(salt).map_err(|_| ScramError::Unreadable)?;
        let iterations = field(fields.next(), "i=")?.parse().ok();
        let iterations =
            iterations.filter(|it| (*ITERATIONS.start()..=ITERATIONS_MAX).contains(it));
        if !nonce.starts_with(&self.nonce) {
            return Err(ScramError::OtherExchange);
        }
        let scram = self.mechanism;
        let salted = scram.salted_password(
            password.as_bytes(),
            &salt,
            iterations.ok_or(ScramError::Unreadable)?,
        );
        let signed = format!("c=biws,r={nonce}");
        let transcript = format!("{},{challenge},{signed}", self.bare);
        let client_key = scram.hmac(&salted, b"Client Key");
        let signature = scram.hmac(&scram.hash(&client_key), transcript.as_bytes());
        let proof: Vec<u8> = client_key.iter().zip(signature).map(|(a, b)| a ^ b).collect();
        let expected = scram.hmac(&scram.hmac(&salted, b"Server Key"), transcript.as_bytes());
        Ok((
            format!("{signed},p={}", STANDARD.encode(proof)),
            format!("v={}", STANDARD.encode(expected)),
        ))
    }
}
