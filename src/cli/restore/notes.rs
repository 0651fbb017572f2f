//! The warnings that an operator sees before a restore: how current the backup is, and which manual steps remain for
//! its topics.

use crate::cli::backup::failure::backup_failure;
use crate::cli::store_flags::note;
use duramen_backup::kafka::{KafkaBackupKind, SCHEMAS_TOPIC};
use duramen_backup::{self as backup, Manifest};
use duramen_client::wire::notes::two_replicas_warning;
use duramen_commands::{Failure, FailureClass};
use duramen_model::{AUDIT_TOPIC, Timestamp, TopicName};
use duramen_store::Store;

/// Warns if there is an unfinished backup that is more recent than `newest`, the newest complete backup.
///
/// # Errors
/// `newest` is a final copy of Kafka. It is no longer known to be final, since Kafka may have received records since.
pub(super) async fn check_later_attempt(store: &Store, newest: &Manifest) -> Result<(), Failure> {
    let is_final = KafkaBackupKind::of(newest) == Some(KafkaBackupKind::Final);
    let later = match backup::unfinished_after(store, &newest.name).await {
        Ok(Some(later)) => later,
        Err(error) if is_final => return Err(backup_failure(error)),
        // A warning is not worth a failure.
        Ok(None) | Err(_) => return Ok(()),
    };
    let attempt = format!("the later backup {later} has failed or is still running");
    let taken = Timestamp(newest.taken_ms).rfc3339();
    if is_final {
        return Err(Failure::new(FailureClass::BadInput, attempt)
            .cause(format!("the final copy lacks whatever Kafka has received since {taken}"))
            .advice(format!(
                "copy with --final until that succeeds, or accept this copy with --backup {}",
                newest.name
            )));
    }
    eprintln!("warning: {attempt}, so an earlier one is restored, taken {taken}");
    Ok(())
}

/// Returns the topics that are restored to a new node, as the pairs of old and new name that [`before_restore`] takes.
pub(super) fn topics_of_new_node(
    manifest: &Manifest,
    chosen: &[TopicName],
    is_forced: bool,
) -> Result<Vec<(TopicName, TopicName)>, Failure> {
    let mut names = chosen.to_vec();
    if names.is_empty() {
        let topics = manifest.snapshot().map(|catalogue| catalogue.topics).unwrap_or_default();
        if topics.contains_key(AUDIT_TOPIC) && KafkaBackupKind::of(manifest).is_some() {
            leave_out(&[taken_name(AUDIT_TOPIC)], is_forced)?;
            names.extend(topics.keys().filter(|name| name.as_str() != AUDIT_TOPIC).cloned());
        } else {
            names.extend(topics.keys().cloned());
        }
    }
    Ok(names.into_iter().map(|name| (name.clone(), name)).collect())
}

/// Explains why a topic that has the name of a built-in one is left out.
pub(super) fn taken_name(topic: &str) -> String {
    format!("{topic} is left out, because the cluster has its own: {}", renaming_advice(topic))
}

/// Fails if topics with records are left out for the given `reasons`, unless the user has accepted that.
pub(super) fn leave_out(reasons: &[String], is_forced: bool) -> Result<(), Failure> {
    if reasons.is_empty() || is_forced {
        reasons.iter().for_each(|reason| note(reason));
        return Ok(());
    }
    Err(Failure::new(FailureClass::BadInput, "not all topics of the backup can be restored")
        .cause(reasons.join("\n"))
        .advice("pass --force to restore the others; nothing was changed"))
}

/// Prints the notes and warnings. `names` holds each topic's name in the backup and after the restore.
///
/// # Errors
/// A topic copied from Kafka would be restored under the name of the audit topic, or the copy is not final.
pub(super) fn before_restore(
    manifest: &Manifest,
    names: &[(TopicName, TopicName)],
    is_rehearsal: bool,
) -> Result<(), Failure> {
    let copy_kind = KafkaBackupKind::of(manifest);
    if copy_kind.is_some()
        && let Some((from, _)) = names.iter().find(|(_, name)| name.as_str() == AUDIT_TOPIC)
    {
        let error = format!("Kafka's topic {from} would become the audit log, {AUDIT_TOPIC}");
        return Err(
            Failure::new(FailureClass::BadInput, error).advice(renaming_advice(from.as_str()))
        );
    }
    if copy_kind == Some(KafkaBackupKind::Preliminary) && !is_rehearsal {
        let error = format!("the backup {} is not marked as a final copy", manifest.name);
        let taken = Timestamp(manifest.taken_ms).rfc3339();
        return Err(Failure::new(FailureClass::BadInput, error)
            .cause(format!("it lacks whatever Kafka has received since {taken}"))
            .advice(
                "for the cut-over, stop Kafka's clients and copy with --final until that succeeds; \
                 to restore this copy all the same, pass --rehearsal",
            ));
    }
    if let Some((_, name)) = names.iter().find(|(from, _)| from.as_str() == SCHEMAS_TOPIC) {
        note(&format!(
            "the registry does not read the topic {name}. Unless that is done, run `duramen schema \
             import --from URL` before the applications start"
        ));
    }
    note_replication(manifest, names);
    Ok(())
}

fn note_replication(manifest: &Manifest, names: &[(TopicName, TopicName)]) {
    let topics = manifest.snapshot().map(|catalogue| catalogue.topics).unwrap_or_default();
    let factors: Vec<(&str, u32)> = names
        .iter()
        .filter_map(|(from, name)| Some((name.as_str(), topics.get(from)?.replication_factor)))
        .collect();
    let single = factors.iter().filter(|(_, factor)| *factor == 1);
    let single: Vec<&str> = single.map(|(name, _)| *name).collect();
    if !single.is_empty() {
        note(&format!(
            "these topics have one replica, until `duramen topic alter NAME --replication-factor 3`: {}",
            single.join(", ")
        ));
    }
    if let Some(warning) = two_replicas_warning(factors) {
        eprintln!("warning: {warning}");
    }
}

fn renaming_advice(topic: &str) -> String {
    format!("restore it into the running cluster with --into-cluster --topic {topic} --as NEW")
}
