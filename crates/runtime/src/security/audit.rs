//! Copies this node's audit log to a topic of the cluster while access control is on. An attacker who controls the
//! node's disk can forge the node's files, but not the copies on other nodes. After a crash, a line may be copied
//! twice. Readers can recognise such a duplicate by its line number.

use crate::tree::task;
use duramen_actors::task::blocking;
use duramen_api::control::ControlApi;
use duramen_api::partition::ProduceError;
use duramen_api::topics::TopicError;
use duramen_cluster::route::{AppendPayload, PartitionRouter, RoutedAppendError};
use duramen_guards::RetryPolicy;
use duramen_metadata::access::{AuditEvent, AuditSink, Gate};
use duramen_metadata::cluster::{Command, TopicSettings};
use duramen_model::{AUDIT_TOPIC, Clock, NodeId, Payload, Record, TopicName, with_causes};
use duramen_ops::audit::{AuditLog, AuditLogTailer, end, last_copied_line, set_copied};
use duramen_supervision::Supervisor;
use slog::{Logger, error, warn};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of bytes that are copied at once. Together with the pause after each copy, this keeps a flood of
/// denials from overloading the cluster.
const COPY_BYTES: usize = 64 << 10;
const COPY_EVERY: Duration = Duration::from_millis(200);
/// The backoff between retries.
const RETRY_POLICY: RetryPolicy =
    RetryPolicy::doubling(Duration::from_millis(200), Duration::from_secs(10));
/// The number of consecutive failures after which the next failure is logged.
const LOG_AFTER_FAILURES: u32 = 5;

/// Copies the lines of this node's audit log files to the audit topic.
#[derive(Debug, Clone)]
pub struct AuditLogCopier {
    pub audit: AuditLog,
    pub route: PartitionRouter,
    pub control: Arc<dyn ControlApi>,
    pub gate: Gate,
    pub clock: Arc<dyn Clock>,
    pub logger: Logger,
}

impl AuditLogCopier {
    /// Spawns the task that copies the audit log, as a child of `root`.
    pub fn spawn(self, root: &Supervisor) {
        task::spawn(root, "audit", move || self.clone().follow());
    }

    async fn follow(self) {
        let mut stored = self.audit.stored();
        let mut policies = self.gate.watch();
        let mut tail = None;
        let mut failures = 0;
        loop {
            stored.mark_unchanged();
            policies.mark_unchanged();
            let copied = match self.control.node() {
                // While the policy is unknown, access control may be off, in which case the topic must not be created.
                Some(me) if !self.gate.is_open() && self.gate.waits_for().is_none() => {
                    let step = task::TracedTaskStep::named("CopyAudit");
                    let copied = self.copy(me, &mut tail).await;
                    step.end(copied.is_ok());
                    copied
                }
                _ => Ok(false),
            };
            match copied {
                Ok(true) => {
                    failures = 0;
                    tokio::time::sleep(COPY_EVERY).await;
                }
                Ok(false) => {
                    failures = 0;
                    // `changed` never fails, because `self` holds both senders.
                    tokio::select! {
                        _ = stored.changed() => {}
                        _ = policies.changed() => {}
                    }
                }
                Err(reason) => {
                    if failures == LOG_AFTER_FAILURES {
                        warn!(self.logger, "the audit log is not copied to its topic; its lines \
                            are in the node's own file"; "topic" => AUDIT_TOPIC, "reason" => reason);
                    }
                    tokio::time::sleep(RETRY_POLICY.pause(failures, 0.0)).await;
                    failures = failures.saturating_add(1);
                    // Reset the reader, so that the retry rereads the lines that were not stored in the topic.
                    tail = None;
                }
            }
        }
    }

    /// Copies the next lines of the audit log to the audit topic. Returns `false` if there are no new lines.
    async fn copy(&self, me: NodeId, tail: &mut Option<AuditLogTailer>) -> Result<bool, String> {
        // Use the files on a blocking thread, because the control thread must stay responsive to detect a hung disk.
        let audit = self.audit.clone();
        let reader = tail.take();
        let read = blocking(move || {
            let mut reader =
                reader.unwrap_or_else(|| audit.tail(last_copied_line(audit.directory())));
            reader.read(COPY_BYTES).map(|lines| (reader, lines))
        });
        let (reader, lines) = read.await.map_err(|error| error.to_string())?;
        *tail = Some(reader);
        let Some(last) = lines.last().map(|(number, _)| *number) else {
            return Ok(false);
        };
        let now = self.clock.wall();
        let record = |(_, line): (u64, String)| Record {
            key: Some(Payload::from(me.label().into_bytes())),
            ..Record::of_value(line.into_bytes(), now)
        };
        let records: Vec<Record> = lines.into_iter().map(record).collect();
        match append_in_parts(&records, |part| self.append(part)).await {
            Ok(()) => {}
            Err(RoutedAppendError::Topic(TopicError::UnknownTopic { .. })) => {
                self.make_topic().await?;
                return Err("its topic is new".into());
            }
            Err(error) => return Err(with_causes(&error)),
        }
        let directory = self.audit.directory().to_owned();
        blocking(move || set_copied(&directory, last)).await.map_err(|error| error.to_string())?;
        Ok(true)
    }

    async fn append(&self, records: Vec<Record>) -> Result<(), RoutedAppendError> {
        let payload = AppendPayload::Records(records);
        let pending = self.route.append(AUDIT_TOPIC, None, 0, payload, Some(""), None)?;
        pending.await?;
        Ok(())
    }

    async fn make_topic(&self) -> Result<(), String> {
        let name = TopicName::new(AUDIT_TOPIC).map_err(|error| error.to_string())?;
        let created = self.control.change(Command::CreateTopic {
            name,
            partitions: 1,
            replication_factor: self.control.catalogue().shared_replication_factor(),
            settings: TopicSettings::default(),
        });
        created.await.map(drop).map_err(|error| error.to_string())
    }
}

/// Appends the records in order. Halves the size of the requests for as long as they exceed the leader's limits.
async fn append_in_parts<F: Future<Output = Result<(), RoutedAppendError>>>(
    mut records: &[Record],
    mut append: impl FnMut(Vec<Record>) -> F,
) -> Result<(), RoutedAppendError> {
    let mut count = records.len();
    while !records.is_empty() {
        count = count.min(records.len());
        match append(records[..count].to_vec()).await {
            Ok(()) => records = &records[count..],
            Err(error) if count > 1 && is_too_large(&error) => count /= 2,
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

fn is_too_large(error: &RoutedAppendError) -> bool {
    matches!(error, RoutedAppendError::Produce(ProduceError::TooLarge { .. }))
}

/// Detects a truncated audit log, which ends before the last line that was copied to the topic. Reports the truncation
/// both in the node's log and in the audit log. New lines are then copied even if they reuse copied line numbers.
///
/// Call this before anything is written to the audit log, because new lines could take the missing line numbers and
/// hide the truncation.
pub fn report_truncated_log(audit: &AuditLog, data_dir: &Path, logger: &Logger) {
    let directory = audit.directory();
    let copied = last_copied_line(audit.directory());
    let go_on = |end: u64| {
        if end >= copied {
            return Ok(());
        }
        error!(logger, "the audit log ends before its last copied line: lines were removed, or an \
            older copy was restored; `duramen audit verify --cluster --data-dir {}` compares",
            data_dir.display(); "last_line" => end, "copied_line" => copied);
        audit.record_event(AuditEvent {
            kind: "lost",
            what: format!("lines behind {end} are missing: line {copied} was copied before"),
            ..AuditEvent::default()
        });
        set_copied(directory, end)
    };
    if let Err(error) = end(directory).and_then(go_on) {
        warn!(logger, "cannot check whether the audit log continues its copy";
            "directory" => %directory.display(), "error" => %error);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_model::{SystemClock, Timestamp};
    use duramen_ops::audit;
    use futures_util::FutureExt;
    use slog::o;

    const PATIENCE: Duration = Duration::from_secs(30);

    fn start(data_dir: &Path) -> AuditLog {
        let logger = Logger::root(slog::Discard, o!());
        let audit = AuditLog::new(data_dir, Arc::new(SystemClock::new()), logger.clone());
        report_truncated_log(&audit, data_dir, &logger);
        audit
    }

    fn note(audit: &AuditLog, what: &str) {
        audit.record_event(AuditEvent { kind: "act", what: what.into(), ..AuditEvent::default() });
    }

    fn whats(audit: &AuditLog) -> Vec<String> {
        let mut whats = Vec::new();
        audit::read(audit.directory(), |entry| whats.push(entry.what)).unwrap();
        whats
    }

    #[test]
    fn lines_are_copied_in_requests_that_the_leader_accepts() {
        let records: Vec<_> = (0..11).map(|at| Record::of_value("line", Timestamp(at))).collect();
        let mut stored = Vec::new();
        let copied = append_in_parts(&records, |part| {
            let outcome: Result<(), RoutedAppendError> = if part.len() > 3 {
                Err(ProduceError::too_large(String::new()).into())
            } else {
                stored.extend(part);
                Ok(())
            };
            std::future::ready(outcome)
        });
        copied.now_or_never().unwrap().unwrap();
        assert_eq!(stored, records);
    }

    #[test]
    #[allow(clippy::disallowed_methods, reason = "it cuts the file off")]
    fn a_log_that_was_cut_off_says_so_itself_and_is_copied_from_there_on() {
        let data_dir = tempfile::tempdir().unwrap();
        let first = start(data_dir.path());
        ["a", "b", "c"].iter().for_each(|what| note(&first, what));
        assert!(first.flush(PATIENCE));
        set_copied(first.directory(), 3).unwrap();
        let whole = start(data_dir.path());
        assert!(whole.flush(PATIENCE));
        assert_eq!(whats(&whole), ["a", "b", "c"]);

        let file = audit::files(first.directory()).unwrap().remove(0);
        let text = std::fs::read_to_string(&file).unwrap();
        std::fs::write(&file, text.split_inclusive('\n').take(1).collect::<String>()).unwrap();
        let cut_off = start(data_dir.path());
        note(&cut_off, "d");
        assert!(cut_off.flush(PATIENCE));
        let expected = "lines behind 1 are missing: line 3 was copied before";
        assert_eq!(whats(&cut_off), ["a", expected, "d"]);
        let mut tail = cut_off.tail(last_copied_line(cut_off.directory()));
        let to_copy = tail.read(COPY_BYTES).unwrap();
        assert_eq!(to_copy.iter().map(|(number, _)| *number).collect::<Vec<_>>(), [2, 3]);
        // The truncation is reported only once.
        set_copied(cut_off.directory(), 3).unwrap();
        assert!(start(data_dir.path()).flush(PATIENCE));
        assert_eq!(whats(&cut_off).len(), 3);
    }
}
