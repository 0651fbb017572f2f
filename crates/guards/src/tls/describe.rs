//! Human-readable descriptions of certificates and revocation lists.

use super::credentials::parse_pem_sections;
use super::files::{TlsError, read};
use super::identity::Identity;
use super::reason::VERSION_1;
use data_encoding::HEXLOWER;
use duramen_model::Timestamp;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::path::Path;
use x509_parser::oid_registry::{
    OID_EC_P256, OID_KEY_TYPE_EC_PUBLIC_KEY, OID_NIST_EC_P384, OID_PKCS1_RSAENCRYPTION,
    OID_SIG_ED25519,
};
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate, X509Version};

/// The content of a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Described {
    /// The certificate's owner, or the reason that it cannot be determined.
    pub identity: Result<Identity, String>,
    /// Whether the certificate may sign other certificates.
    pub is_ca: bool,
    /// The full subject, such as `CN=root`.
    pub subject: String,
    /// The issuer's name.
    pub issuer: String,
    /// The host names, addresses and URIs for which the certificate is valid.
    pub names: Vec<String>,
    /// The extended key usages, `client` and `server`. Empty if the certificate names neither.
    pub usages: Vec<&'static str>,
    /// The start of the validity period.
    pub not_before: Timestamp,
    /// The end of the validity period.
    pub not_after: Timestamp,
    /// The serial number, in hexadecimal.
    pub serial: String,
    /// The raw bytes of the serial number.
    pub serial_bytes: Vec<u8>,
    /// The key's algorithm, with its size or curve.
    pub key: String,
    /// The SHA-256 hash of the whole certificate, in hexadecimal.
    pub fingerprint: String,
}

impl Described {
    /// Returns the certificate's role, such as `node n1`, `client root` or `CA`.
    pub fn role(&self) -> String {
        let Ok(Identity { subject, peer }) = &self.identity else { return "unclear".into() };
        let named = |what: &str, name: &str| format!("{what} {}", name.escape_debug());
        match (self.is_ca, peer, subject) {
            (true, ..) => "CA".into(),
            (_, Some(peer), None) => named("node", peer),
            (_, Some(peer), Some(subject)) => {
                format!("{}, {}", named("node", peer), named("client", subject))
            }
            (_, None, Some(subject)) => named("client", subject),
            (_, None, None) => "nobody".into(),
        }
    }
}

/// An expired CA. Nodes and clients of duramen still trust it; most other programs do not.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExpiredAuthority {
    /// The CA's subject, such as `CN=root`.
    pub subject: String,
    /// The expiry time.
    pub not_after: Timestamp,
    /// Whether the CA signed the local certificate.
    pub has_signed_own: bool,
}

impl fmt::Display for ExpiredAuthority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let subject = self.subject.escape_debug();
        let until = self.not_after.rfc3339();
        write!(
            f,
            "the CA {subject} expired on {until}: curl and others reject what it has signed; make a \
             new one with `duramen tls init --dir NEW`"
        )
    }
}

/// Checks for a defect that makes a certificate unusable for both clients and servers, whichever CA signed it. Returns
/// a description of the defect, or `None` if there is none.
pub fn unfit(certificate: &CertificateDer<'_>) -> Option<String> {
    let (_, read) = X509Certificate::from_der(certificate).ok()?;
    // Self-signed X.509 version 1 certificates are allowed, because they can still serve as a CA.
    let is_unfit = read.version() == X509Version::V1 && read.subject() != read.issuer();
    is_unfit.then(|| format!("it is {VERSION_1}"))
}

/// Reads all certificates from a PEM file, in the order in which they appear.
///
/// # Errors
/// The file cannot be read, or contains no certificate.
pub fn certificates_in(file: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    parse_pem_sections((file, &read(file)?), "a certificate")
}

/// Parses a certificate into a human-readable description.
///
/// # Errors
/// The bytes are not a certificate.
pub fn describe(certificate: &CertificateDer<'_>) -> Result<Described, String> {
    let (_, read) = X509Certificate::from_der(certificate)
        .map_err(|error| format!("it is not a certificate: {error}"))?;
    let names = read.subject_alternative_name().ok().flatten();
    let names = names.iter().flat_map(|names| &names.value.general_names).map(name).collect();
    let usage = read.extended_key_usage().ok().flatten();
    let usages = usage.map_or_else(Vec::new, |usage| {
        let known = [(usage.value.client_auth, "client"), (usage.value.server_auth, "server")];
        known.into_iter().filter_map(|(is_set, name)| is_set.then_some(name)).collect()
    });
    let digest = ring::digest::digest(&ring::digest::SHA256, certificate);
    Ok(Described {
        identity: Identity::of_parsed(&read).map_err(|error| error.to_string()),
        is_ca: read.is_ca(),
        subject: read.subject().to_string(),
        issuer: read.issuer().to_string(),
        names,
        usages,
        not_before: Timestamp(read.validity().not_before.timestamp() * 1000),
        not_after: Timestamp(read.validity().not_after.timestamp() * 1000),
        serial: HEXLOWER.encode(read.raw_serial()),
        serial_bytes: read.raw_serial().to_vec(),
        key: key(&read),
        fingerprint: HEXLOWER.encode(digest.as_ref()),
    })
}

fn name(name: &GeneralName<'_>) -> String {
    match name {
        GeneralName::DNSName(host) => (*host).to_owned(),
        GeneralName::URI(uri) => (*uri).to_owned(),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
            let v6 = <[u8; 16]>::try_from(*bytes).map(IpAddr::from);
            v4.or(v6).map_or_else(|_| HEXLOWER.encode(bytes), |address| address.to_string())
        }
        other => other.to_string(),
    }
}

fn key(certificate: &X509Certificate<'_>) -> String {
    let info = certificate.public_key();
    let algorithm = &info.algorithm;
    if algorithm.algorithm == OID_PKCS1_RSAENCRYPTION {
        return match info.parsed() {
            Ok(x509_parser::public_key::PublicKey::RSA(key)) => format!("RSA {}", key.key_size()),
            _ => "RSA".into(),
        };
    }
    if algorithm.algorithm == OID_SIG_ED25519 {
        return "Ed25519".into();
    }
    let curve = algorithm.parameters.as_ref().and_then(|parameters| parameters.as_oid().ok());
    match curve {
        Some(curve) if algorithm.algorithm == OID_KEY_TYPE_EC_PUBLIC_KEY => {
            if curve == OID_EC_P256 {
                "ECDSA P-256".into()
            } else if curve == OID_NIST_EC_P384 {
                "ECDSA P-384".into()
            } else {
                format!("ECDSA {curve}")
            }
        }
        _ => algorithm.algorithm.to_string(),
    }
}

/// A list of revoked certificates.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RevokedList {
    /// The CA that signed the list, or an empty string if it is not signed yet.
    pub issuer: String,
    /// The CRL number. Each revocation list that a CA issues has a higher number than the previous one.
    pub number: u128,
    /// The time at which the next update is due, if the list states one.
    pub next_update: Option<Timestamp>,
    /// The revoked serial numbers, and when they were revoked.
    pub serials: BTreeMap<Vec<u8>, Timestamp>,
}

/// Reads all certificate revocation lists from a PEM file, in the order in which they appear.
///
/// # Errors
/// The file cannot be read, or contains no revocation list.
pub fn lists_in(file: &Path) -> Result<Vec<RevokedList>, TlsError> {
    let lists = parse_pem_sections::<CertificateRevocationListDer>(
        (file, &read(file)?),
        "a list of revoked certificates",
    )?;
    let described = lists.iter().map(|list| revoked_in(list));
    described.map(|list| list.map_err(|error| TlsError::content(file, error))).collect()
}

/// Reads a revocation list.
///
/// # Errors
/// The bytes are not a revocation list.
pub fn revoked_in(list: &[u8]) -> Result<RevokedList, String> {
    let (_, read) = x509_parser::parse_x509_crl(list)
        .map_err(|error| format!("it is not a list of revoked certificates: {error}"))?;
    // CRL numbers have up to 20 bytes. Numbers longer than 16 bytes saturate to `u128::MAX`.
    let number = |digits: Vec<u32>| {
        digits.iter().rev().try_fold(0_u128, |number, digit| {
            Some(number.checked_mul(1 << 32)? + u128::from(*digit))
        })
    };
    let digits = read.crl_number().map(|number| number.to_u32_digits());
    let at = |time: x509_parser::time::ASN1Time| Timestamp(time.timestamp() * 1000);
    Ok(RevokedList {
        issuer: read.issuer().to_string(),
        number: digits.map_or(0, |digits| number(digits).unwrap_or(u128::MAX)),
        next_update: read.next_update().map(at),
        serials: read
            .iter_revoked_certificates()
            .map(|revoked| (revoked.raw_serial().to_vec(), at(revoked.revocation_date)))
            .collect(),
    })
}
