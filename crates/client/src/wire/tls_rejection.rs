//! Inspects TLS and HTTP/2 errors to detect a permanent TLS failure between a client and a node. Unlike a lost
//! connection, such a failure cannot be fixed by retrying.

use duramen_guards::tls::{in_words, is_final, is_told_by_other};
use h2::Reason;
use std::error::Error;
use std::io;

/// The prefix that identifies the text of [`TlsRejection::Shown`]. No other error starts with it.
const MARK: &str = "TLS: ";

/// A permanent TLS failure between a client and a node.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TlsRejection {
    /// The port requires TLS, and the client does not use it.
    #[error("the port requires TLS, but this client does not use it")]
    NeedsTls,
    /// The client uses TLS, and the port does not.
    #[error("the port does not speak TLS, but this client uses it")]
    NoTls,
    /// One side of the connection rejected something that the other side presented, such as its certificate.
    #[error("{MARK}{0}")]
    Shown(String),
}

impl TlsRejection {
    /// Returns the permanent failure that a rustls error indicates, or `None` if a retry may succeed.
    pub fn by(error: &rustls::Error) -> Option<Self> {
        match error {
            rustls::Error::InvalidMessage(_) => Some(Self::NoTls),
            error => is_final(error).then(|| Self::Shown(in_words(error))),
        }
    }

    /// Returns whether the node rejected this client, as opposed to the client rejecting the node.
    pub fn is_the_nodes_word(&self) -> bool {
        matches!(self, Self::Shown(reason) if is_told_by_other(reason))
    }

    /// Rewrites a read error so that its text names the TLS failure, because the HTTP/2 layer keeps only an error's
    /// text. An error that looks like `NoTls` is left unchanged. On an established connection both ends use TLS, so
    /// invalid bytes mean that data was corrupted in transit.
    pub fn told(error: io::Error) -> io::Error {
        match Self::found_in(&error) {
            Some(found @ Self::Shown(_)) => io::Error::new(error.kind(), found),
            _ => error,
        }
    }

    /// Looks for a TLS failure in an error and its sources.
    pub fn found_in(error: &(dyn Error + 'static)) -> Option<Self> {
        let mut next = Some(error);
        while let Some(error) = next {
            if let Some(found) = Self::from_single_error(error) {
                return Some(found);
            }
            next = error.source();
        }
        None
    }

    fn from_single_error(error: &(dyn Error + 'static)) -> Option<Self> {
        if let Some(found) = error.downcast_ref::<Self>() {
            return Some(found.clone());
        }
        if let Some(error) = error.downcast_ref::<h2::Error>() {
            return match error.reason() {
                Some(Reason::INADEQUATE_SECURITY) => Some(Self::NeedsTls),
                _ => Self::of_io(error.get_io()?),
            };
        }
        if let Some(error) = error.downcast_ref::<rustls::Error>() {
            return Self::by(error);
        }
        Self::of_io(error.downcast_ref()?)
    }

    /// Looks for a TLS failure inside an I/O error. This needs special handling, because `io::Error::source` skips the
    /// directly wrapped error.
    fn of_io(error: &io::Error) -> Option<Self> {
        let inner = error.get_ref()?;
        if let Some(found) = inner.downcast_ref::<Self>() {
            return Some(found.clone());
        }
        match inner.downcast_ref() {
            Some(error) => Self::by(error),
            None => Some(Self::Shown(inner.to_string().strip_prefix(MARK)?.to_owned())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustls::AlertDescription as Alert;

    fn within_io(error: impl Into<Box<dyn Error + Send + Sync>>) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, error)
    }

    #[test]
    fn only_permanent_tls_failures_are_rejections() {
        let revoked = rustls::Error::AlertReceived(Alert::CertificateRevoked);
        let found = TlsRejection::found_in(&within_io(revoked)).unwrap();
        assert!(found.to_string().contains("presented to it is revoked"), "{found}");
        let untrusted = rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer);
        assert!(TlsRejection::found_in(&within_io(untrusted)).is_some());
        let plain = rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType);
        assert_eq!(TlsRejection::found_in(&within_io(plain)), Some(TlsRejection::NoTls));
        assert_eq!(
            TlsRejection::found_in(&within_io(TlsRejection::NoTls)),
            Some(TlsRejection::NoTls)
        );
        let asked = h2::Error::from(Reason::INADEQUATE_SECURITY);
        assert_eq!(TlsRejection::found_in(&asked), Some(TlsRejection::NeedsTls));

        let passing = [
            Alert::CloseNotify,
            Alert::UserCanceled,
            Alert::InternalError,
            Alert::BadRecordMac,
            Alert::DecodeError,
        ];
        for alert in passing {
            let error = rustls::Error::AlertReceived(alert);
            assert_eq!(TlsRejection::found_in(&within_io(error)), None, "{alert:?}");
        }
        let text = TlsRejection::told(within_io(rustls::Error::AlertReceived(Alert::UnknownCA)));
        let found = TlsRejection::found_in(&within_io(text.to_string())).unwrap();
        assert!(found.to_string().contains("a CA that it does not trust"), "{found}");
        let spoilt = rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType);
        let spoilt = TlsRejection::told(within_io(spoilt)).to_string();
        assert_eq!(
            TlsRejection::found_in(&within_io(spoilt)),
            None,
            "in the midst of a connection"
        );
        let reset = io::Error::from(io::ErrorKind::ConnectionReset);
        assert_eq!(TlsRejection::found_in(&reset), None);
        let eof = io::Error::new(io::ErrorKind::UnexpectedEof, "tls handshake eof");
        assert_eq!(TlsRejection::found_in(&eof), None);
        assert_eq!(TlsRejection::found_in(&h2::Error::from(Reason::REFUSED_STREAM)), None);
    }

    #[test]
    fn a_rejection_by_the_node_differs_from_one_by_the_client() {
        use rustls::{CertificateError as C, Error as E};
        for alert in [Alert::UnknownCA, Alert::AccessDenied, Alert::CertificateRevoked] {
            assert!(TlsRejection::by(&E::AlertReceived(alert)).unwrap().is_the_nodes_word());
        }
        for reason in [C::UnknownIssuer, C::NotValidForName, C::Expired, C::Revoked] {
            assert!(!TlsRejection::by(&E::InvalidCertificate(reason)).unwrap().is_the_nodes_word());
        }
        assert!(!TlsRejection::NeedsTls.is_the_nodes_word());
    }
}
