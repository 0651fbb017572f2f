//! Maps backup errors to exit codes and advice.

use super::report::BackupCheckResult;
use duramen_backup::BackupError;
use duramen_backup::kafka::KafkaFault;
use duramen_commands::{Failure, FailureClass};
use duramen_store::{REISSUE_ADVICE, StoreError};

const DAMAGE_ADVICE: &str = "`duramen backup verify URL --all` shows which backups are intact; \
     make a new one with `duramen backup create URL --full`, and then delete the damaged ones by \
     name";

pub fn backup_failure(error: BackupError) -> Failure {
    let text = error.to_string();
    let (class, advice) = match error {
        BackupError::Node(error) => return error.into(),
        BackupError::Store(error) => return store_failure(error),
        BackupError::Kafka(error) => classify_kafka_error(error.fault),
        BackupError::NotRestorable { .. } => (
            FailureClass::BadInput,
            "restore it into a new node, with --data-dir instead of --into-cluster",
        ),
        BackupError::TopicExists { .. } => (
            FailureClass::Conflict,
            "restore one topic under another name with --as NEW, or delete the existing one first; a client that would \
             create it again must be stopped, or denied: `duramen acl add USER TOPIC create --deny`",
        ),
        BackupError::Schemas { .. } => (
            FailureClass::Conflict,
            "--no-schemas restores the records anyway; their consumers then need the old cluster's registry, or they \
             may decode them with other schemas",
        ),
        BackupError::EarlierBackupsGone { .. } => (
            FailureClass::Io,
            "check that its disk is mounted; to begin there again, pass --start-over",
        ),
        BackupError::NoRoom { .. } => (FailureClass::Io, "free some space on the standby's disk"),
        BackupError::NoBackup { .. } | BackupError::Unknown { .. } => {
            (FailureClass::BadInput, "`duramen backup list URL` shows the complete backups")
        }
        BackupError::Missing { .. } | BackupError::Damaged { .. } => {
            (FailureClass::Io, DAMAGE_ADVICE)
        }
        BackupError::Newer { .. } => (FailureClass::Config, "use the version that made the backup"),
        BackupError::Interrupted { .. } => {
            (FailureClass::Temporary, "try again; `duramen cluster health` lists the problems")
        }
        BackupError::Failed { .. } => return Failure::new(FailureClass::Runtime, text),
    };
    Failure::new(class, text).advice(advice)
}

fn classify_kafka_error(fault: KafkaFault) -> (FailureClass, &'static str) {
    match fault {
        KafkaFault::Unavailable => (
            FailureClass::Unavailable,
            "check that all brokers run, and that this machine reaches their advertised listeners",
        ),
        KafkaFault::Denied => (
            FailureClass::Permission,
            "check the user in --command-config; it needs Read and DescribeConfigs on the topics, and \
             Describe on the groups",
        ),
        KafkaFault::Hidden => (
            FailureClass::Permission,
            "give the user in --command-config Describe on it again. To continue without it, copy \
             to another URL. Or leave a topic out with --exclude-topic: --keep then spares its \
             last copies. A hidden group stops only a copy with --keep",
        ),
        KafkaFault::OutdatedCertificate => (FailureClass::Config, REISSUE_ADVICE),
        KafkaFault::Misconfigured => {
            (FailureClass::Config, "check --from-kafka, and the properties in --command-config")
        }
        KafkaFault::UnknownTopic => (
            FailureClass::BadInput,
            "check --topic and --exclude-topic, and that the user may describe the topics",
        ),
        KafkaFault::TooLarge => (
            FailureClass::Config,
            "raise log.batch_bytes_max and log.record_bytes_max on the nodes, and give the same values with \
             --batch-bytes-max and --record-bytes-max; or leave the topic out with --exclude-topic",
        ),
        KafkaFault::Unsupported => (
            FailureClass::Config,
            "leave the topic out with --exclude-topic, and move it with MirrorMaker; for a header key \
             that is not UTF-8, pass --mask-invalid-header-keys",
        ),
        KafkaFault::Changed => (
            FailureClass::Temporary,
            "stop Kafka's clients, wait until their transactions have ended, and try again; \
             --exclude-topic leaves out a topic that is never idle, such as a vendor's canary",
        ),
        KafkaFault::Replaced => {
            (FailureClass::Temporary, "run the command again: it copies what Kafka has now")
        }
    }
}

fn store_failure(mut error: StoreError) -> Failure {
    let (class, otherwise) = match &error {
        error if error.is_denied() => (FailureClass::Permission, "check the store's permissions"),
        error if error.is_missing_store() => (
            FailureClass::BadInput,
            "check the URL, and that its bucket exists or its disk is mounted",
        ),
        error if error.is_misconfigured() => {
            (FailureClass::Config, "check the store's connection settings")
        }
        error if error.is_unavailable() => (
            FailureClass::Temporary,
            "check that the store can be reached and is healthy, and try again",
        ),
        _ => (FailureClass::Io, "check the store, and try again"),
    };
    let advice = error.take_advice().unwrap_or_else(|| otherwise.into());
    Failure::new(class, error.to_string()).advice(advice)
}

pub fn failure_with_context(what: String, error: BackupError) -> Failure {
    let failure = backup_failure(error);
    let cause = failure.cause.iter().fold(failure.error, |all, cause| format!("{all}: {cause}"));
    Failure { error: what, cause: Some(cause), ..failure }
}

pub(super) fn not_created(error: BackupError) -> Failure {
    failure_with_context("the backup was not finished; earlier ones are unchanged".into(), error)
}

pub(super) fn not_pruned(name: &str, error: BackupError) -> Failure {
    failure_with_context(
        format!("the backup {name} is stored, but older ones were not all deleted"),
        error,
    )
}

/// Fails with the first problem that was found in any of the backups.
pub(super) fn check_all_intact(results: &[BackupCheckResult]) -> Result<(), Failure> {
    let first = results.iter().find_map(|verdict| Some((&verdict.name, verdict.faults.first()?)));
    first.map_or(Ok(()), |(name, fault)| {
        let failure =
            Failure::new(FailureClass::Io, format!("the backup {name} cannot be restored"));
        Err(failure.cause(fault).advice(DAMAGE_ADVICE))
    })
}
