//! Human-readable, actionable descriptions of TLS handshake failures.

use rustls::{AlertDescription, CertificateError, Error, PeerIncompatible, PeerMisbehaved};
use std::io;

/// Describes the error that ended a handshake.
pub fn failed_handshake(error: &io::Error) -> String {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>());
    match inner {
        Some(inner) => in_words(inner),
        None if error.kind() == io::ErrorKind::UnexpectedEof => {
            "it closed the connection during the handshake".into()
        }
        None => error.to_string(),
    }
}

/// Describes a rustls error. In the returned text, "it" refers to the peer.
pub fn in_words(error: &Error) -> String {
    match error {
        Error::NoCertificatesPresented => "it presented no certificate".into(),
        Error::InvalidCertificate(reason) => certificate(reason),
        Error::InvalidMessage(_) => "it sent data that is not TLS".into(),
        Error::PeerIncompatible(
            PeerIncompatible::Tls12NotOffered
            | PeerIncompatible::Tls12NotOfferedOrEnabled
            | PeerIncompatible::SupportedVersionsExtensionRequired
            // Clients of TLS 1.2 and 1.3 send the signature algorithms extension, so its absence means an older
            // version.
            | PeerIncompatible::SignatureAlgorithmsExtensionRequired
            | PeerIncompatible::ServerDoesNotSupportTls12Or13,
        ) => "it speaks neither TLS 1.3 nor 1.2".into(),
        Error::PeerIncompatible(reason) => {
            format!("it has no TLS parameters in common with this side ({reason:?})")
        }
        Error::NoApplicationProtocol => {
            "it requested a protocol that this port does not serve".into()
        }
        Error::AlertReceived(alert) => alert_received(*alert),
        Error::PeerMisbehaved(PeerMisbehaved::IllegalMiddleboxChangeCipherSpec) => {
            "it sent data that is not TLS".into()
        }
        other => other.to_string(),
    }
}

/// Returns whether a TLS error is permanent, because one end rejects the other's certificate or protocol. Returns
/// `false` for errors that a retry might overcome, whether they arise at either end or on the network.
pub fn is_final(error: &Error) -> bool {
    use AlertDescription as A;
    matches!(
        error,
        Error::AlertReceived(
            A::AccessDenied
                | A::BadCertificate
                | A::CertificateExpired
                | A::CertificateRequired
                | A::CertificateRevoked
                | A::CertificateUnknown
                | A::HandshakeFailure
                | A::InsufficientSecurity
                | A::NoApplicationProtocol
                | A::NoCertificate
                | A::ProtocolVersion
                | A::UnknownCA
                | A::UnrecognisedName
                | A::UnsupportedCertificate
        ) | Error::InvalidCertificate(_)
            | Error::InvalidMessage(_)
            | Error::NoApplicationProtocol
            | Error::NoCertificatesPresented
            | Error::PeerIncompatible(_)
    )
}

fn certificate(reason: &CertificateError) -> String {
    use CertificateError as C;
    match reason {
        C::Expired | C::ExpiredContext { .. } => "its certificate has expired".into(),
        C::NotValidYet | C::NotValidYetContext { .. } => "its certificate is not valid yet".into(),
        C::Revoked => "its certificate is revoked".into(),
        C::UnknownIssuer => "its certificate is from a CA that is not trusted here".into(),
        C::BadSignature => "its certificate was not signed by the CA that it names".into(),
        C::UnknownRevocationStatus => "no revocation list covers the CA of its certificate".into(),
        C::NotValidForName => "its certificate is for another host".into(),
        C::NotValidForNameContext { expected, presented } => {
            let hosts: Vec<&str> = presented.iter().filter_map(|name| host(name)).collect();
            let for_whom = if hosts.is_empty() { "no host".to_owned() } else { hosts.join(", ") };
            format!("its certificate is not for {} but for {for_whom}", expected.to_str())
        }
        C::InvalidPurpose | C::InvalidPurposeContext { .. } => {
            "its certificate is not for this side of a connection (extended key usage)".into()
        }
        // The error is matched by its text, because rustls does not export its type.
        C::Other(inner) if inner.to_string() == "UnsupportedCertVersion" => {
            format!("its certificate is {VERSION_1}")
        }
        other => format!("its certificate is not valid: {other}"),
    }
}

/// The error text for an X.509 version 1 certificate, which `openssl x509 -req` creates unless it is given extensions.
/// The text includes the remedy.
pub(super) const VERSION_1: &str = "of X.509 version 1, which is rejected: sign it again with `openssl x509 -req -extfile FILE …`, \
     where FILE has the line extendedKeyUsage=clientAuth (of a node: clientAuth,serverAuth, and \
     subjectAltName=…)";

/// Extracts the host from a name as rustls formats it, such as `DnsName("localhost")`.
fn host(presented: &str) -> Option<&str> {
    let dns = presented.strip_prefix("DnsName(\"").and_then(|rest| rest.strip_suffix("\")"));
    let ip = presented.strip_prefix("IpAddress(").and_then(|rest| rest.strip_suffix(')'));
    dns.or(ip)
}

/// The prefix for describing a TLS alert with which the peer refused the connection. Only descriptions of the peer's
/// alerts may start with it, because `is_told_by_other` matches on it.
const PEER_REFUSED_PREFIX: &str = "it refuses the connection";
/// The prefix for describing any other TLS alert from the peer. `is_told_by_other` matches on this prefix too.
const PEER_ABORTED_PREFIX: &str = "it ended the handshake";

/// Returns whether a description from [`in_words`] describes a TLS alert that the peer sent, rather than an error found
/// locally. The check has to use the text, because the HTTP/2 layer preserves only an error's message.
pub fn is_told_by_other(description: &str) -> bool {
    description.starts_with(PEER_REFUSED_PREFIX) || description.starts_with(PEER_ABORTED_PREFIX)
}

/// Describes an error that the peer reported.
fn alert_received(alert: AlertDescription) -> String {
    use AlertDescription as A;
    let reason = match alert {
        A::CertificateRequired => "no certificate was presented to it",
        A::CertificateExpired => "the certificate presented to it has expired, or is not valid yet",
        A::CertificateRevoked => "the certificate presented to it is revoked",
        A::UnknownCA => "the certificate presented to it is from a CA that it does not trust",
        A::BadCertificate | A::CertificateUnknown | A::UnsupportedCertificate => {
            "the certificate presented to it is not one that it accepts"
        }
        A::ProtocolVersion => "it speaks neither TLS 1.3 nor 1.2",
        other => return format!("{PEER_ABORTED_PREFIX} ({other:?})"),
    };
    format!("{PEER_REFUSED_PREFIX}: {reason}")
}
