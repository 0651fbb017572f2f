//! Shows certificates and revocation lists, and checks whether they can be used.

use super::{Failure, FailureClass, ShowArgs, VerifyArgs};
use crate::support::stdout;
use crate::support::table::align;
use duramen_guards::tls::{
    Credentials, Described, RevokedList, Side, TlsFiles, certificates_in, describe, lists_in, unfit,
};
use duramen_model::{Clock, SystemClock, Timestamp};
use serde::Serialize;
use std::path::{Path, PathBuf};

#[derive(Debug, Serialize)]
struct CertificateSummary {
    file: String,
    role: String,
    subject: String,
    issuer: String,
    names: Vec<String>,
    usages: Vec<&'static str>,
    not_before: String,
    not_after: String,
    key: String,
    serial: String,
    fingerprint: String,
    /// The reason why the certificate cannot be used, if that is apparent from the certificate alone.
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<String>,
}

impl CertificateSummary {
    fn new(file: &Path, read: Described, unusable_reason: Option<String>) -> Self {
        let role = read.role();
        let has_expired = read.not_after <= SystemClock::new().wall();
        let problem = has_expired.then(|| format!("it expired on {}", read.not_after.rfc3339()));
        let Described { subject, issuer, names, usages, key, serial, fingerprint, .. } = read;
        Self {
            file: file.display().to_string(),
            role,
            subject,
            issuer,
            names,
            usages,
            not_before: read.not_before.rfc3339(),
            not_after: read.not_after.rfc3339(),
            key,
            serial,
            fingerprint,
            problem: problem.or(unusable_reason),
        }
    }
}

pub fn show(args: &ShowArgs) -> Result<(), Failure> {
    let path = &args.path;
    let mut shown = Vec::new();
    if path.is_dir() {
        for file in pem_files(path)? {
            // The directory also holds keys and revocation lists, which are skipped.
            let Ok(certificates) = certificates_in(&file) else { continue };
            for certificate in &certificates {
                if let Ok(read) = describe(certificate) {
                    shown.push(CertificateSummary::new(&file, read, unfit(certificate)));
                }
            }
        }
        if shown.is_empty() {
            let error = format!("{} contains no certificate", path.display());
            return Err(Failure::new(FailureClass::BadInput, error)
                .advice("create certificates with `duramen tls init`"));
        }
    } else {
        let certificates = match certificates_in(path) {
            Ok(certificates) => certificates,
            Err(error) => match lists_in(path) {
                Ok(lists) => return show_lists(args, lists),
                Err(_) => return Err(error.into()),
            },
        };
        for certificate in &certificates {
            let read = describe(certificate);
            let read = read.map_err(|error| Failure::new(FailureClass::BadInput, error))?;
            shown.push(CertificateSummary::new(path, read, unfit(certificate)));
        }
    }
    args.output_format
        .print(&shown, |shown| shown.iter().map(as_text).collect::<Vec<_>>().join("\n"))
}

#[derive(Debug, Serialize)]
struct RevocationListSummary {
    file: String,
    role: &'static str,
    issuer: String,
    number: u128,
    revoked: usize,
    next_update: Option<String>,
}

fn show_lists(args: &ShowArgs, lists: Vec<RevokedList>) -> Result<(), Failure> {
    let shown = lists.into_iter().map(|list| RevocationListSummary {
        file: args.path.display().to_string(),
        role: "list of revoked certificates",
        issuer: list.issuer,
        number: list.number,
        revoked: list.serials.len(),
        next_update: list.next_update.map(Timestamp::rfc3339),
    });
    let shown: Vec<RevocationListSummary> = shown.collect();
    args.output_format
        .print(&shown, |shown| shown.iter().map(list_as_text).collect::<Vec<_>>().join("\n"))
}

fn list_as_text(shown: &RevocationListSummary) -> String {
    let row = |name: &str, value: &str| vec![name.to_owned(), value.to_owned()];
    align(&[
        row("file", &shown.file),
        row("is", shown.role),
        row("issuer", &shown.issuer),
        row("number", &shown.number.to_string()),
        row("revoked", &shown.revoked.to_string()),
        row("next update", shown.next_update.as_deref().unwrap_or("no date")),
    ])
}

fn as_text(shown: &CertificateSummary) -> String {
    let usages = if shown.usages.is_empty() { "any".into() } else { shown.usages.join(", ") };
    let row = |name: &str, value: &str| vec![name.to_owned(), value.to_owned()];
    let mut rows = vec![
        row("file", &shown.file),
        row("is", &shown.role),
        row("subject", &shown.subject),
        row("issuer", &shown.issuer),
        row("names", &shown.names.join(" ")),
        row("usage", &usages),
        row("valid", &format!("{} to {}", shown.not_before, shown.not_after)),
        row("key", &shown.key),
        row("serial", &shown.serial),
        row("sha256", &shown.fingerprint),
    ];
    rows.extend(shown.problem.iter().map(|problem| row("problem", problem)));
    align(&rows)
}

fn pem_files(dir: &Path) -> Result<Vec<PathBuf>, Failure> {
    let failed = |error| Failure::io(format!("cannot list {}", dir.display()), &error);
    let mut files = Vec::new();
    for entry in std::fs::read_dir(dir).map_err(failed)? {
        let path = entry.map_err(failed)?.path();
        if path.extension().is_some_and(|extension| extension == "pem") {
            files.push(path);
        }
    }
    files.sort_unstable();
    Ok(files)
}

/// Returns a message for each expired CA that signed this certificate. The certificate is invalid once its CA has
/// expired.
fn expired(files: &TlsFiles, loaded: &Credentials, now: Timestamp) -> Vec<String> {
    let expired = loaded.expired_authorities(now).into_iter().filter(|ca| ca.has_signed_own);
    expired.map(|ca| format!("{}: {ca}", files.ca.display())).collect()
}

pub fn verify(args: &VerifyArgs) -> Result<(), Failure> {
    let dir = &args.dir;
    // Check a node's certificate as both server and client, because a node also opens connections to other nodes.
    let mut holders =
        vec![("node", &[Side::Server, Side::Client][..]), ("client", &[Side::Client])];
    holders.retain(|(stem, _)| dir.join(format!("{stem}.pem")).exists());
    if holders.is_empty() {
        let error = format!("{} contains neither node.pem nor client.pem", dir.display());
        return Err(Failure::new(FailureClass::Config, error)
            .advice("create certificates with `duramen tls init`"));
    }
    let now = SystemClock::new().wall();
    let mut problems = Vec::new();
    let mut text = String::new();
    for (stem, sides) in holders {
        let files = TlsFiles::in_dir(dir, stem);
        let loaded = match files.load() {
            Ok(loaded) => loaded,
            Err(error) => {
                problems.push(error.to_string());
                continue;
            }
        };
        let mut found: Vec<String> = loaded
            .faults(now, sides)
            .into_iter()
            .map(|problem| format!("{}: {problem}", files.cert.display()))
            .chain(files.open_key())
            .chain(expired(&files, &loaded, now))
            .collect();
        if found.is_empty() {
            let read = loaded.chain().first().map(describe);
            let until = read.and_then(Result::ok).map(|read| (read.role(), read.not_after));
            let (role, until) =
                until.map_or_else(Default::default, |(role, until)| (role, until.rfc3339()));
            text += &format!("{}: good: {role}, until {until}\n", files.cert.display());
        }
        // Several certificates can share a file, such as that of the CA. Report a problem in such a file only once.
        found.retain(|problem| !problems.contains(problem));
        problems.extend(found);
    }
    stdout::write_text(&text)?;
    match &problems[..] {
        [] => Ok(()),
        problems => Err(Failure::new(FailureClass::Config, "certificates or keys cannot be used")
            .cause(problems.join("; "))
            .advice(
                "`duramen tls show` prints the certificates; `duramen tls node` and `duramen tls \
                 client` create new ones",
            )),
    }
}
