//! Handles sets of certificate revocation lists (CRLs). A CRL is matched to its CA by issuer name. If a CA has several
//! CRLs, the one with the highest CRL number applies.

use super::authority::list_as_pem;
use super::credentials::{Credentials, parse_pem_sections};
use super::describe::{describe, revoked_in};
use super::files::{TlsError, read_if_present};
use base64::prelude::{BASE64_STANDARD_NO_PAD, Engine};
use ring::digest::{SHA256, digest};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::path::Path;

/// A certificate revocation list.
pub(super) type Crl = CertificateRevocationListDer<'static>;

/// A revocation list in the form in which nodes share it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SharedList {
    /// The name of the list's CA. It is followed by a hash of the CA's key if that is known, because a new CA can have the
    /// name of an old one.
    pub authority: String,
    /// The CRL number.
    pub number: u128,
    /// The list as PEM text.
    pub pem: String,
}

/// Returns a text that identifies the CA of a list. Returns `None` if `credentials` know a CA of that name, and it has not
/// signed the list. Such a list would make a verifier reject all of that CA's certificates.
pub(super) fn authority_of(crl: &Crl, credentials: &Credentials) -> Option<String> {
    let (_, list) = x509_parser::parse_x509_crl(crl).ok()?;
    let known = credentials.authorities().iter().chain(&credentials.chain()[1..]);
    let known = known.filter_map(|ca| Some(x509_parser::parse_x509_certificate(ca).ok()?.1));
    let namesakes: Vec<_> =
        known.filter(|ca| ca.subject().as_raw() == list.issuer().as_raw()).collect();
    if namesakes.is_empty() {
        // The list may be that of an intermediate CA, which only clients present.
        return Some(list.issuer().to_string());
    }
    let signer = namesakes.iter().find(|ca| list.verify_signature(ca.public_key()).is_ok())?;
    let key = BASE64_STANDARD_NO_PAD.encode(digest(&SHA256, signer.public_key().raw));
    Some(format!("{} {key}", list.issuer()))
}

/// Returns the lists of `credentials` that other nodes can use, newest first.
pub(super) fn to_share(credentials: &Credentials) -> Vec<SharedList> {
    let shared = credentials.crls().iter().filter_map(|crl| {
        let authority = authority_of(crl, credentials)?;
        Some(SharedList { authority, number: number(crl), pem: list_as_pem(crl) })
    });
    shared.collect()
}

/// Returns those of the `offered` lists that `credentials` can use, and that are newer than their own.
pub(super) fn to_adopt(offered: &[Crl], credentials: &Credentials) -> Vec<Crl> {
    let mut newer = not_superseded(offered, credentials.crls());
    newer.retain(|crl| authority_of(crl, credentials).is_some());
    newer
}

/// Parses the certificate revocation lists in a PEM file, and returns them newest first.
pub(super) fn parse(file: (&Path, &[u8])) -> Result<Vec<Crl>, TlsError> {
    parse_pem_sections(file, "a list of revoked certificates").map(newest_first)
}

/// Reads the revocation lists from an optional file. The result is empty if `file` is `None` or does not exist.
pub(super) fn read_optional(file: Option<&Path>) -> Result<Vec<Crl>, TlsError> {
    let Some(file) = file else { return Ok(Vec::new()) };
    match read_if_present(file)? {
        Some(bytes) => parse((file, &bytes)),
        None => Ok(Vec::new()),
    }
}

/// Sorts revocation lists newest first, because a verifier uses only the first list that it finds for each CA.
pub(super) fn newest_first(mut crls: Vec<Crl>) -> Vec<Crl> {
    crls.sort_by_cached_key(|crl| Reverse(number(crl)));
    crls.dedup();
    crls
}

/// Returns whether any trusted CA has no revocation list, such as a new CA that has not revoked anything. If so,
/// verifiers accept certificates whose revocation status is unknown. If every CA has a list, verifiers reject such
/// certificates.
pub(super) fn has_unlisted_ca(authorities: &[CertificateDer<'_>], crls: &[Crl]) -> bool {
    !subjects(authorities).is_subset(&issuers(crls))
}

/// Returns the revocation lists in `earlier` that are not superseded. A list is superseded if `current` has a list from
/// the same CA that is at least as new.
pub(super) fn not_superseded(earlier: &[Crl], current: &[Crl]) -> Vec<Crl> {
    let is_superseded = |old: &Crl| {
        current.iter().any(|new| issuer(new) == issuer(old) && number(new) >= number(old))
    };
    earlier.iter().filter(|old| !is_superseded(old)).cloned().collect()
}

/// Returns the subject names of these CA certificates, skipping any that cannot be parsed.
pub(super) fn subjects(authorities: &[CertificateDer<'_>]) -> BTreeSet<String> {
    authorities.iter().filter_map(|ca| Some(describe(ca).ok()?.subject)).collect()
}

/// Returns the names of the CAs that issued these revocation lists.
pub(super) fn issuers(crls: &[Crl]) -> BTreeSet<String> {
    crls.iter().map(issuer).collect()
}

/// Returns the issuer of a list, or an empty string if it cannot be parsed. The parse error is reported when a verifier
/// is built from the list.
pub(super) fn issuer(crl: &Crl) -> String {
    revoked_in(crl).map(|list| list.issuer).unwrap_or_default()
}

fn number(crl: &Crl) -> u128 {
    revoked_in(crl).map_or(0, |list| list.number)
}
