//! Whether clients of a TLS port need a certificate.

use super::value::Value;

/// The values of `tls.client_certificates`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientCertificates {
    /// A client without a certificate fails the handshake.
    Required,
    /// A client without a certificate authenticates with a password or a token.
    Optional,
}

impl Value for ClientCertificates {
    const EXPECTED: &'static str = "required or optional";

    fn read(text: &str) -> Option<Self> {
        [Self::Required, Self::Optional].into_iter().find(|value| value.show() == text)
    }

    fn show(&self) -> String {
        match self {
            Self::Required => "required".into(),
            Self::Optional => "optional".into(),
        }
    }
}
