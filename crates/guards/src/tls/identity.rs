//! Determines which client or node a certificate belongs to.
//!
//! A client is named by the URI `duramen://NAME` among a certificate's subject alternative names, and a node by
//! `duramen://peer/NODENAME`. A node's certificate permits calls between nodes, but no client requests unless it also
//! names a client. A certificate with neither URI identifies the client by its common name.

use duramen_model::{Caller, Proof};
use rustls::pki_types::CertificateDer;
use std::sync::Arc;
use x509_parser::prelude::{GeneralName, X509Certificate};

/// The prefix of the URI with which a certificate names a client.
pub(super) const CLIENT: &str = "duramen://";
/// The prefix of the URI with which a certificate names a node.
pub(super) const PEER: &str = "duramen://peer/";
/// The maximum length of a client or node name in a certificate, in bytes.
const NAME_BYTES_MAX: usize = 256;

/// The client and the node that a certificate names in its `duramen://` URIs or its common name.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Identity {
    /// The client name in the certificate, if it has one.
    pub subject: Option<Arc<str>>,
    /// The node name in the certificate, if it has one.
    pub peer: Option<Arc<str>>,
}

/// The reason that a certificate's owner cannot be determined. It says nothing about whether the signature is valid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IdentityError {
    /// The certificate cannot be parsed.
    #[error("its certificate cannot be read: {0}")]
    Unreadable(String),
    /// The certificate has several names of the same kind, such as two client URIs.
    #[error("its certificate has more than one {0}; it is unclear which one counts")]
    Ambiguous(&'static str),
    /// A name is empty, too long, or has control characters that could mislead.
    #[error(
        "its certificate has a {0} that is empty, longer than 256 bytes, or holds control characters"
    )]
    Unsound(&'static str),
}

impl Identity {
    /// Reads the owner of a certificate.
    ///
    /// # Errors
    /// Fails if the certificate cannot be parsed, or if its names are ambiguous or invalid.
    pub fn of(certificate: &CertificateDer<'_>) -> Result<Self, IdentityError> {
        let unreadable =
            |error: &dyn std::fmt::Display| IdentityError::Unreadable(error.to_string());
        let (_, read) =
            x509_parser::parse_x509_certificate(certificate).map_err(|error| unreadable(&error))?;
        Self::of_parsed(&read)
    }

    pub(super) fn of_parsed(certificate: &X509Certificate<'_>) -> Result<Self, IdentityError> {
        let names = certificate
            .subject_alternative_name()
            .map_err(|error| IdentityError::Unreadable(error.to_string()))?;
        let mut clients = Vec::new();
        let mut peers = Vec::new();
        for name in names.iter().flat_map(|names| &names.value.general_names) {
            let GeneralName::URI(uri) = name else { continue };
            if let Some(node) = uri.strip_prefix(PEER) {
                peers.push(node);
            } else if let Some(client) = uri.strip_prefix(CLIENT) {
                clients.push(client);
            }
        }
        let peer = single_name(&peers, "name of a node")?;
        let subject = match single_name(&clients, "name of a client")? {
            None if peer.is_none() => {
                let common = certificate.subject().iter_common_name();
                let common: Result<Vec<&str>, _> = common.map(|name| name.as_str()).collect();
                let common =
                    common.map_err(|error| IdentityError::Unreadable(error.to_string()))?;
                single_name(&common, "common name")?
            }
            named => named,
        };
        Ok(Self { subject, peer })
    }

    /// Converts the identity into a caller that is authenticated by certificate.
    pub fn caller(&self) -> Caller {
        let Self { subject, peer } = self.clone();
        Caller { subject, proof: Proof::Certificate, peer }
    }
}

fn single_name(names: &[&str], what: &'static str) -> Result<Option<Arc<str>>, IdentityError> {
    match names {
        [] => Ok(None),
        [name] => {
            let is_sound =
                (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.chars().any(char::is_control);
            if is_sound { Ok(Some((*name).into())) } else { Err(IdentityError::Unsound(what)) }
        }
        _ => Err(IdentityError::Ambiguous(what)),
    }
}
