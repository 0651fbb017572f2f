//! Handles sets of certificate revocation lists (CRLs). A CRL is matched to its CA by issuer name. If a CA has several
//! CRLs, the one with the highest CRL number applies.

use super::credentials::parse_pem_sections;
use super::describe::{describe, revoked_in};
use super::files::{TlsError, read_if_present};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::path::Path;

/// A certificate revocation list.
pub(super) type Crl = CertificateRevocationListDer<'static>;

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
