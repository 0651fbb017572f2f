//! Warns of problems that will get worse unless an operator acts: a filling disk, an expiring certificate and overdue
//! backups.

use super::partition::FULL_DISK_ADVICE;
use super::{CERTIFICATE_WARNING_PERIOD, Explanation, NodeDiagnosticSnapshot, Reason};
use duramen_model::{Timestamp, format_duration, format_size};
use std::ops::Range;
use std::time::Duration;

const DAY: Duration = Duration::from_secs(86_400);
/// A certificate's expiry counts as urgent only in the last tenth of its validity period. This avoids false alarms for
/// short-lived certificates, which are renewed automatically, possibly shortly before they expire.
const LAST_SHARE_OF_VALIDITY: u32 = 10;
/// The time for which the free-space measurement must show a full disk before this is reported, because a measurement
/// may be stale. Partitions that cannot write report a full disk immediately.
const FULL_REPORT_DELAY: Duration = Duration::from_secs(20);

/// The disk, certificate and backup state from which early warnings are derived.
#[derive(Debug, Clone, Default)]
pub struct EarlyWarningInputs {
    /// The free disk space in bytes, including the space that the node keeps in reserve.
    pub free_bytes: u64,
    /// The time for which the disk has been too full for appends.
    pub full_for: Option<Duration>,
    /// Whether the disk counts as full because its file system is out of inodes.
    pub lacks_inodes: bool,
    /// The estimated time until the disk is full, at the current rate.
    pub full_in: Option<Duration>,
    /// The validity period of the node's certificate.
    pub certificate: Option<Range<Timestamp>>,
    /// The subject and validity period of the CA on which the node's certificate depends.
    pub ca: Option<(String, Range<Timestamp>)>,
    /// The reason that the node has not applied its changed TLS files.
    pub tls_problem: Option<String>,
    /// The reason that the identity provider's keys are missing or stale.
    pub provider_keys_problem: Option<String>,
    /// The age of the last backup that the node knows of.
    pub backup_age: Option<Duration>,
    /// The time for which a node that expects backups has been running without any.
    pub first_backup_awaited_for: Option<Duration>,
    pub backup_age_max: Duration,
}

/// Returns the early warnings. A warning does not mark the node as unhealthy as long as the node
/// can still serve clients.
pub(super) fn early_warnings(facts: &NodeDiagnosticSnapshot) -> Vec<Explanation> {
    [
        disk(facts),
        clock(facts),
        certificate(facts),
        ca(facts),
        tls_files(facts),
        provider_keys(facts),
        backup(facts),
    ]
    .into_iter()
    .flatten()
    .collect()
}

fn between(earlier: Timestamp, later: Timestamp) -> Duration {
    Duration::from_millis(later.0.saturating_sub(earlier.0).max(0) as u64)
}

/// Reports this node's clock if it is wrong, or may be. A peer whose clock the majority has outvoted reports it itself.
fn clock(facts: &NodeDiagnosticSnapshot) -> Option<Explanation> {
    let mut clocks = facts.cluster.wrong_clocks.iter();
    let (clock, sentence) = clocks.find(|(clock, _)| clock.peer.is_none() || !clock.is_outvoted)?;
    let next = if clock.is_outvoted {
        "the node uses the cluster's time instead, but may reject valid certificates"
    } else {
        "no data expires, and consumer groups, transactions and queues may have to wait"
    };
    Some(Explanation {
        sentence: sentence.clone(),
        next: next.into(),
        advice: "synchronize the clock with NTP; `timedatectl` shows whether that works".into(),
        ..Explanation::blank(facts.tree.path.as_str(), Reason::WrongClock)
    })
}

fn disk(facts: &NodeDiagnosticSnapshot) -> Option<Explanation> {
    let inputs = &facts.early_warning_inputs;
    let path = facts.tree.path.as_str();
    if inputs.lacks_inodes {
        return Some(Explanation {
            sentence: "the disk is full: its file system is out of inodes".into(),
            since: inputs.full_for,
            next: "appends are refused until files can be created again".into(),
            advice: "delete files of other programs, or grow the file system; `df -i` and \
                     `du --inodes` count the inodes"
                .into(),
            ..Explanation::blank(path, Reason::DiskFull)
        });
    }
    let free = format_size(inputs.free_bytes);
    let advice = FULL_DISK_ADVICE.into();
    if let Some(since) = inputs.full_for {
        let full = Explanation {
            sentence: format!(
                "the disk is full: {free} are free, including log.reserve_free_bytes"
            ),
            since: Some(since),
            next: "appends are refused until there is free space".into(),
            advice,
            ..Explanation::blank(path, Reason::DiskFull)
        };
        let is_reported = facts.partitions.iter().any(|known| known.is_full);
        return (since >= FULL_REPORT_DELAY && !is_reported).then_some(full);
    }
    let left = inputs.full_in.filter(|left| *left < DAY)?;
    Some(Explanation {
        sentence: format!(
            "the disk will be full in {} at the present rate: {free} are free",
            format_duration(left)
        ),
        next: "appends are refused from then on".into(),
        advice,
        ..Explanation::blank(path, Reason::DiskFilling)
    })
}

/// Returns the reason for a certificate that expires soon, and a phrase that says when it expires.
fn expiry(validity: &Range<Timestamp>, now: Timestamp) -> Option<(Reason, String)> {
    let Range { start, end } = *validity;
    let left = between(now, end);
    let is_urgent = left <= DAY.min(between(start, end) / LAST_SHARE_OF_VALIDITY);
    let when = if left.is_zero() {
        "has ended".into()
    } else {
        format!("expires in {}", format_duration(left))
    };
    let reason = if is_urgent { Reason::CertificateExpiring } else { Reason::CertificateDue };
    (left < CERTIFICATE_WARNING_PERIOD).then(|| (reason, format!("{when}, at {}", end.rfc3339())))
}

fn certificate(facts: &NodeDiagnosticSnapshot) -> Option<Explanation> {
    let (reason, when) = expiry(facts.early_warning_inputs.certificate.as_ref()?, facts.wall)?;
    Some(Explanation {
        sentence: format!("the certificate of this node {when}"),
        next: "from then on, clients and other nodes do not connect".into(),
        advice: "replace it: duramen tls node NAME".into(),
        ..Explanation::blank(facts.tree.path.as_str(), reason)
    })
}

fn ca(facts: &NodeDiagnosticSnapshot) -> Option<Explanation> {
    let (subject, validity) = facts.early_warning_inputs.ca.as_ref()?;
    let (reason, when) = expiry(validity, facts.wall)?;
    Some(Explanation {
        sentence: format!("the CA of this node's certificate ({}) {when}", subject.escape_debug()),
        next: "from then on, most clients reject the certificates that it has issued".into(),
        advice: "rotate the CA, beginning with `duramen tls init --dir NEW`".into(),
        ..Explanation::blank(facts.tree.path.as_str(), reason)
    })
}

fn tls_files(facts: &NodeDiagnosticSnapshot) -> Option<Explanation> {
    let problem = facts.early_warning_inputs.tls_problem.as_ref()?;
    Some(Explanation {
        sentence: format!("this node has not applied its changed TLS files: {problem}"),
        next: "the previous ones stay in force, but a restart uses the files as they are".into(),
        advice: "correct the files; `duramen serve --dry-run` checks them".into(),
        ..Explanation::blank(facts.tree.path.as_str(), Reason::CertificateRejected)
    })
}

fn provider_keys(facts: &NodeDiagnosticSnapshot) -> Option<Explanation> {
    let problem = facts.early_warning_inputs.provider_keys_problem.as_ref()?;
    Some(Explanation {
        sentence: format!("this node has no current keys of the identity provider: {problem}"),
        next: "tokens with the provider's newest key do not work".into(),
        advice: "check the provider, access.oidc_issuer and access.oidc_ca_file".into(),
        ..Explanation::blank(facts.tree.path.as_str(), Reason::ProviderKeysStale)
    })
}

fn backup(facts: &NodeDiagnosticSnapshot) -> Option<Explanation> {
    let inputs = &facts.early_warning_inputs;
    let age = inputs.backup_age.or(inputs.first_backup_awaited_for)?;
    let time = format_duration(age);
    let sentence = match inputs.backup_age {
        Some(_) => format!("the last backup that this node took part in is {time} old"),
        None => format!("this node has run for {time}, and has never taken part in a backup"),
    };
    let explanation = Explanation {
        sentence,
        since: Some(age),
        next: "newer records are not backed up".into(),
        advice: "check the job that runs `duramen backup create`; for rarer backups, raise \
             alerts.backup_age_max"
            .into(),
        ..Explanation::blank(facts.tree.path.as_str(), Reason::BackupsStopped)
    };
    (age > inputs.backup_age_max).then_some(explanation)
}
