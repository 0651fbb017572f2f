//! A small certificate authority (CA). It creates its own certificate, certificates for nodes and clients, and
//! certificate revocation lists. Keys are ECDSA on P-256.
//!
//! Revocation lists are matched to a CA by its name (RFC 5280, section 6.3.3), so each CA has a unique name.

use super::credentials::parse_pem_sections;
use super::describe::{Described, describe, revoked_in};
use super::files::{TlsError, normalize_pem};
use super::identity::{CLIENT, PEER};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use data_encoding::HEXLOWER;
use duramen_model::Timestamp;
use rcgen::string::Ia5String;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, RevocationReason,
    RevokedCertParams, SanType, SerialNumber,
};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, DnsName};
use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use time::OffsetDateTime;
use x509_parser::prelude::{FromDer, SubjectPublicKeyInfo, X509Certificate, X509Name};
use x509_parser::revocation_list::CertificateRevocationList;

/// The number of seconds by which a certificate or revocation list is backdated, to allow for clock skew.
const BACKDATE_SECONDS: i64 = 3600;
const DAY: i64 = 86_400;
/// The longest validity that Apple's systems accept for a server certificate.
pub const APPLE_DAYS_MAX: u32 = 825;
/// The number of days until a revocation list's next update is due.
const CRL_DAYS: i64 = 3650;
/// The longest common name, in characters (RFC 5280, appendix A, `ub-common-name`).
const COMMON_NAME_MAX: usize = 64;

/// An error in issuing a certificate or a revocation list.
#[derive(Debug, thiserror::Error)]
pub enum IssueError {
    /// One of the input files cannot be used.
    #[error(transparent)]
    Given(#[from] TlsError),
    /// The `rcgen` crate failed to generate the certificate, key or revocation list.
    #[error("it cannot be generated: {0}")]
    Made(#[from] rcgen::Error),
    /// The owner's name is not allowed, because it might not be read back unchanged from the certificate.
    #[error("\"{}\" is not a valid name: expected letters, digits, '.', '_', '-' and '@', at most 64", .0.escape_debug())]
    Name(String),
    /// The certificate belongs to a CA, which a revocation list cannot revoke.
    #[error("{}: it is the certificate of a CA; nothing was changed", .0.display())]
    OfACa(PathBuf),
    /// The certificate cannot be revoked by this CA, because another CA signed it.
    #[error(
        "{}: it was not signed by this CA ({ca}), but by {issuer}; nothing was changed",
        file.display()
    )]
    NotOurs {
        /// The certificate's file.
        file: PathBuf,
        /// The name of this CA.
        ca: String,
        /// The issuer of the certificate.
        issuer: String,
    },
}

/// A certificate with its key, both as PEM.
pub struct Issued {
    /// The certificate.
    pub certificate: String,
    /// The certificate's private key.
    pub key: String,
}

/// Formats the value without the private key.
impl fmt::Debug for Issued {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Issued({} bytes)", self.certificate.len())
    }
}

/// A host for which a certificate is valid.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Host {
    /// An IP address.
    Address(IpAddr),
    /// A host name.
    Name(String),
}

impl std::str::FromStr for Host {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // Strip the trailing dot of a fully qualified name. A certificate cannot contain the dot, and matches the name
        // without it.
        let text = text.strip_suffix('.').unwrap_or(text);
        if let Ok(address) = text.trim_matches(['[', ']']).parse() {
            return Ok(Self::Address(address));
        }
        let name = text.strip_prefix("*.").unwrap_or(text);
        if text.len() <= 253 && !name.ends_with('.') && DnsName::try_from(name).is_ok() {
            Ok(Self::Name(text.to_ascii_lowercase()))
        } else {
            Err("expected a host by name or address, without a port".into())
        }
    }
}

/// The owner of a new certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CertificateOwner {
    /// A node.
    Node {
        /// The node's name.
        name: String,
        /// The hosts at which the node is reachable.
        hosts: Vec<Host>,
        /// Whether the certificate also has the permissions of the client with this name.
        also_client: bool,
    },
    /// A client.
    Client {
        /// The client's name.
        name: String,
    },
}

/// Returns whether `name` is a valid node or client name for a certificate that this CA issues.
pub fn is_name(name: &str) -> bool {
    let allowed = |c: u8| c.is_ascii_alphanumeric() || matches!(c, b'.' | b'_' | b'-' | b'@');
    (1..=64).contains(&name.len()) && name.bytes().all(allowed) && !matches!(name, "." | "..")
}

/// A certificate authority: issues and revokes the certificates of nodes and clients.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificate: CertificateDer<'static>,
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Authority")
    }
}

impl Authority {
    /// Creates a CA. Its common name is `name` followed by a prefix of its key's hash.
    ///
    /// # Errors
    /// Fails if no key can be generated because the operating system provides no random numbers.
    pub fn new(name: &str, now: Timestamp, days: u32) -> Result<(Self, Issued), IssueError> {
        let key = KeyPair::generate()?;
        let mut params = validity(now, days);
        let digest = ring::digest::digest(&ring::digest::SHA256, key.public_key_raw());
        let own = HEXLOWER.encode(&digest.as_ref()[..4]);
        let name: String = name.chars().take(COMMON_NAME_MAX - own.len() - 1).collect();
        params.distinguished_name.push(DnType::CommonName, format!("{name} {own}"));
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![
            KeyUsagePurpose::KeyCertSign,
            KeyUsagePurpose::CrlSign,
            KeyUsagePurpose::DigitalSignature,
        ];
        let certificate = params.self_signed(&key)?;
        let issued = Issued { certificate: certificate.pem(), key: key.serialize_pem() };
        let certificate = certificate.der().clone();
        Ok((Self { issuer: Issuer::new(params, key), certificate }, issued))
    }

    /// Reads an existing CA from its PEM files.
    ///
    /// # Errors
    /// One of the files cannot be used.
    pub fn read(cert: (&Path, &[u8]), key: (&Path, &[u8])) -> Result<Self, IssueError> {
        let chain: Vec<CertificateDer<'static>> =
            parse_pem_sections(cert, "the certificate of a CA")?;
        let pem = normalize_pem(key.1);
        let pair = KeyPair::from_pem(&String::from_utf8_lossy(&pem)).map_err(|_| {
            TlsError::content(key.0, "it does not hold a private key (PKCS 8) in PEM")
        })?;
        // Search for the certificate that matches the key. During a CA rotation, the file contains both the old and the
        // new CA, in any order.
        for certificate in &chain {
            let (_, parsed) = x509_parser::parse_x509_certificate(certificate)
                .map_err(|error| TlsError::content(cert.0, error))?;
            if *parsed.public_key().subject_public_key.data != *pair.public_key_raw() {
                continue;
            }
            if !parsed.is_ca() {
                return Err(TlsError::content(cert.0, "it is not the certificate of a CA").into());
            }
            let issuer = Issuer::from_ca_cert_der(certificate, pair)?;
            return Ok(Self { issuer, certificate: certificate.clone() });
        }
        let what = format!("it is not the key of {}", cert.0.display());
        Err(TlsError::content(key.0, what).into())
    }

    /// Issues a certificate that is valid for the given number of days, together with its private key.
    ///
    /// # Errors
    /// Fails if the owner's name is not allowed in a certificate.
    pub fn issue(
        &self,
        owner: &CertificateOwner,
        now: Timestamp,
        days: u32,
    ) -> Result<Issued, IssueError> {
        let mut params = validity(now, days);
        let (CertificateOwner::Node { name, .. } | CertificateOwner::Client { name }) = owner;
        if !is_name(name) {
            return Err(IssueError::Name(name.clone()));
        }
        params.distinguished_name.push(DnType::CommonName, name);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;
        let client = format!("{CLIENT}{name}");
        let names = &mut params.subject_alt_names;
        match owner {
            CertificateOwner::Node { name, hosts, also_client } => {
                names.push(SanType::URI(Ia5String::try_from(format!("{PEER}{name}"))?));
                if *also_client {
                    names.push(SanType::URI(Ia5String::try_from(client)?));
                }
                for host in hosts {
                    names.push(match host {
                        Host::Address(address) => SanType::IpAddress(*address),
                        Host::Name(name) => SanType::DnsName(Ia5String::try_from(name.as_str())?),
                    });
                }
                params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
            }
            CertificateOwner::Client { .. } => {
                names.push(SanType::URI(Ia5String::try_from(client)?))
            }
        }
        let key = KeyPair::generate()?;
        let certificate = params.signed_by(&key, &self.issuer)?.pem();
        Ok(Issued { certificate, key: key.serialize_pem() })
    }

    /// Revokes `certificates`, and returns the new content of the revocation list file as PEM. `before` holds the
    /// existing files. This CA's new list keeps all entries of its earlier lists, and is followed by the unchanged
    /// lists of other CAs.
    ///
    /// # Errors
    /// A file has unexpected content, or a certificate was not issued by this CA.
    pub fn revoke(
        &self,
        before: &[(&Path, &[u8])],
        certificates: &[(&Path, &[u8])],
        now: Timestamp,
    ) -> Result<(String, Vec<Described>), IssueError> {
        let (_, own) = x509_parser::parse_x509_certificate(&self.certificate)
            .map_err(|error| TlsError::content(Path::new("ca.pem"), error))?;
        let mut lists = ExistingRevocationLists::default();
        for file in before {
            lists.read(*file, &own)?;
        }
        let ExistingRevocationLists { mut revoked, number, others } = lists;
        let mut added = Vec::new();
        for file in certificates {
            let chain: Vec<CertificateDer<'static>> = parse_pem_sections(*file, "a certificate")?;
            let described = describe(&chain[0]).map_err(|what| TlsError::content(file.0, what))?;
            let path = file.0.to_owned();
            if described.is_ca {
                return Err(IssueError::OfACa(path));
            }
            let is_own = X509Certificate::from_der(&chain[0]).is_ok_and(|(_, read)| {
                is_signed_by(&own, read.issuer(), |key| read.verify_signature(Some(key)).is_ok())
            });
            if !is_own {
                let ca = own.subject().to_string();
                let issuer = described.issuer;
                return Err(IssueError::NotOurs { file: path, ca, issuer });
            }
            revoked.entry(described.serial_bytes.clone()).or_insert(now);
            added.push(described);
        }
        let at = |time: Timestamp| datetime_from_unix(time.0.div_euclid(1000));
        let params = CertificateRevocationListParams {
            this_update: datetime_from_unix(now.0.div_euclid(1000) - BACKDATE_SECONDS),
            next_update: datetime_from_unix(now.0.div_euclid(1000) + CRL_DAYS * DAY),
            crl_number: SerialNumber::from_slice(&serial(number.saturating_add(1))),
            issuing_distribution_point: None,
            revoked_certs: revoked
                .into_iter()
                .map(|(serial, time)| RevokedCertParams {
                    serial_number: SerialNumber::from_slice(&serial),
                    revocation_time: at(time),
                    reason_code: Some(RevocationReason::Unspecified),
                    invalidity_date: None,
                })
                .collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let mut pem = params.signed_by(&self.issuer)?.pem()?;
        for (_, list) in others.into_values() {
            pem.push_str(&list_as_pem(&list));
        }
        Ok((pem, added))
    }
}

/// The content of the existing revocation lists.
#[derive(Default)]
struct ExistingRevocationLists {
    /// The serial numbers of the certificates that this CA has revoked, each with the time of its revocation.
    revoked: BTreeMap<Vec<u8>, Timestamp>,
    /// The highest CRL number among this CA's revocation lists.
    number: u128,
    /// Maps the name of each other CA to the CRL number and content of its newest revocation list.
    others: BTreeMap<String, (u128, CertificateRevocationListDer<'static>)>,
}

impl ExistingRevocationLists {
    fn read(&mut self, file: (&Path, &[u8]), own: &X509Certificate<'_>) -> Result<(), IssueError> {
        let what = "a list of revoked certificates";
        for list in parse_pem_sections::<CertificateRevocationListDer<'static>>(file, what)? {
            let read = revoked_in(&list).map_err(|what| TlsError::content(file.0, what))?;
            let (_, parsed) = CertificateRevocationList::from_der(&list)
                .map_err(|error| TlsError::content(file.0, error))?;
            let verified = |key: &SubjectPublicKeyInfo<'_>| parsed.verify_signature(key).is_ok();
            if is_signed_by(own, parsed.issuer(), verified) {
                self.number = self.number.max(read.number);
                self.revoked.extend(read.serials);
            } else if parsed.issuer().as_raw() == own.subject().as_raw() {
                let what = format!(
                    "it holds a revocation list of another CA of the same name ({}), and nodes \
                     cannot tell them apart; remove that list",
                    read.issuer
                );
                return Err(TlsError::content(file.0, what).into());
            } else {
                let newest = self.others.entry(read.issuer).or_insert((read.number, list.clone()));
                if newest.0 < read.number {
                    *newest = (read.number, list);
                }
            }
        }
        Ok(())
    }
}

fn is_signed_by(
    ca: &X509Certificate<'_>,
    issuer: &X509Name<'_>,
    verified: impl FnOnce(&SubjectPublicKeyInfo<'_>) -> bool,
) -> bool {
    ca.subject().as_raw() == issuer.as_raw() && verified(ca.public_key())
}

/// Encodes a number as big-endian bytes without leading zeros, as in certificates and revocation lists.
fn serial(number: u128) -> Vec<u8> {
    let bytes = number.to_be_bytes();
    let first = bytes.iter().position(|byte| *byte != 0).unwrap_or(bytes.len() - 1);
    bytes[first..].to_vec()
}

pub(super) fn list_as_pem(list: &[u8]) -> String {
    let text = STANDARD.encode(list);
    let mut pem = String::from("-----BEGIN X509 CRL-----\n");
    for line in text.as_bytes().chunks(64) {
        pem.extend(line.iter().map(|byte| char::from(*byte)));
        pem.push('\n');
    }
    pem + "-----END X509 CRL-----\n"
}

fn datetime_from_unix(seconds: i64) -> OffsetDateTime {
    OffsetDateTime::from_unix_timestamp(seconds).unwrap_or(OffsetDateTime::UNIX_EPOCH)
}

fn validity(now: Timestamp, days: u32) -> CertificateParams {
    let now = now.0.div_euclid(1000);
    let mut params = CertificateParams::default();
    params.distinguished_name.remove(DnType::CommonName);
    params.not_before = datetime_from_unix(now - BACKDATE_SECONDS);
    let mut not_after = now + i64::from(days) * DAY;
    if days == APPLE_DAYS_MAX {
        // The backdated hour counts towards Apple's limit, and so does the last second.
        not_after -= BACKDATE_SECONDS + 1;
    }
    params.not_after = datetime_from_unix(not_after);
    params
}
