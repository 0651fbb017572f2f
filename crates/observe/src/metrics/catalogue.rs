//! The table of all metrics of a node, from which the Prometheus exposition, the OTLP metrics and `docs/metrics.md` are
//! generated.
//!
//! Names follow Prometheus' conventions: they use base units, and counters end in `_total`. Labels have low
//! cardinality: an actor is named by its kind (the last segment of its path), never by its path.

/// The type of a metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A value that only increases, from 0 at the start of the node.
    Counter,
    /// A value that goes up and down.
    Gauge,
    /// Counts of values by bucket.
    Histogram,
}

impl Kind {
    /// Returns the type's name in the Prometheus exposition format.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Counter => "counter",
            Self::Gauge => "gauge",
            Self::Histogram => "histogram",
        }
    }
}

/// The definition of a metric.
#[derive(Debug, PartialEq, Eq)]
pub struct Family {
    /// The metric's name.
    pub name: &'static str,
    /// The metric's type.
    pub kind: Kind,
    /// The unit in UCUM notation, as OTLP requires.
    pub unit: &'static str,
    /// The names of the metric's labels.
    pub labels: &'static [&'static str],
    /// The help text.
    pub help: &'static str,
}

macro_rules! catalogue {
    ($($id:ident = $name:literal $kind:ident $unit:literal [$($label:literal),*] $help:literal;)+) => {
        $(
            #[doc = $help]
            pub static $id: Family = Family {
                name: $name,
                kind: Kind::$kind,
                unit: $unit,
                labels: &[$($label),*],
                help: $help,
            };
        )+

        /// All metrics, in the order in which they are exposed.
        pub static CATALOGUE: &[&Family] = &[$(&$id),+];
    };
}

catalogue! {
    BUILD_INFO = "duramen_build_info" Gauge "1" ["version", "commit"]
        "Always 1; the labels are the version and the commit of the binary.";
    START_TIME = "process_start_time_seconds" Gauge "s" []
        "When the node started, in seconds since 1970 UTC.";
    RESIDENT_MEMORY = "process_resident_memory_bytes" Gauge "By" []
        "Physical memory that the process uses (RSS).";
    CPU_SECONDS = "process_cpu_seconds_total" Counter "s" []
        "CPU time that the process has used, in user and system mode.";
    OPEN_FDS = "process_open_fds" Gauge "{file}" []
        "Open files and sockets of the process.";
    MAX_FDS = "process_max_fds" Gauge "{file}" []
        "Limit of open files and sockets of the process (ulimit -n).";
    LOGS_SHORT = "duramen_logs_short_of_files" Gauge "{log}" []
        "Logs that wait to be opened because the process has too many open files.";
    LOG_THREADS = "duramen_log_threads" Gauge "{thread}" []
        "Threads that do the disk work of all logs.";

    JOURNAL_SYNCS = "duramen_journal_syncs_total" Counter "{sync}" []
        "Syncs of the journal.";
    JOURNAL_APPENDS = "duramen_journal_appends_total" Counter "{append}" []
        "Appends that syncs of the journal made durable.";
    JOURNAL_WRITTEN = "duramen_journal_written_bytes_total" Counter "By" []
        "Bytes written to the journal.";
    JOURNAL_REUSED = "duramen_journal_reused_files_total" Counter "{file}" []
        "Times that a file of the journal was written again from its start.";
    JOURNAL_REPLAYED = "duramen_journal_replayed_entries_total" Counter "{entry}" []
        "Entries that logs lacked after a crash, and took from the journal.";
    JOURNAL_LOGS = "duramen_journal_logs" Gauge "{log}" []
        "Logs with entries that are durable only in the journal.";
    JOURNAL_UNUSABLE = "duramen_journal_unusable" Gauge "1" []
        "1 while logs sync by themselves because the journal has failed or has no room.";
    SLOW_FLUSHES = "duramen_slow_flushes_total" Counter "{flush}" ["behind"]
        "Flushes of records that took more than 50 ms, by the background work that ran meanwhile.";

    LOG_START_OFFSET = "duramen_log_start_offset" Gauge "{record}" ["topic", "partition"]
        "The oldest offset that can be read.";
    LOG_END_OFFSET = "duramen_log_end_offset" Gauge "{record}" ["topic", "partition"]
        "One past the newest committed record.";
    LOG_STABLE_OFFSET = "duramen_log_stable_offset" Gauge "{record}"
        ["topic", "partition"]
        "The last stable offset, where read_committed readers stop: the start of the oldest open \
         transaction, or else the log's end.";
    LOG_TRANSACTIONS_OPEN = "duramen_log_transactions_open" Gauge "{transaction}"
        ["topic", "partition"]
        "Transactions that have records in the partition and no marker yet.";
    LOG_TRANSACTION_AGE = "duramen_log_transaction_age_seconds" Gauge "s"
        ["topic", "partition"]
        "Age of the oldest open transaction in the partition; 0 if there is none.";
    LOG_TRANSACTIONS_ABORTED = "duramen_log_transactions_aborted" Gauge "{transaction}"
        ["topic", "partition"]
        "Aborted transactions whose records are still in the log.";
    LOG_MARKERS = "duramen_log_markers_total" Counter "{marker}"
        ["topic", "partition", "outcome"]
        "Markers that ended transactions in the partition, by outcome: commit or abort.";
    LOG_SIZE = "duramen_log_size_bytes" Gauge "By" ["topic", "partition"]
        "Bytes stored in all segments of the log.";
    LOG_SEGMENTS = "duramen_log_segments" Gauge "{segment}" ["topic", "partition"]
        "Segments of the log.";
    PARTITION_STATE = "duramen_partition_state" Gauge "1" ["topic", "partition", "state"]
        "1 for the present state of the partition, 0 for all other states.";
    APPENDED_RECORDS = "duramen_log_appended_records_total" Counter "{record}"
        ["topic", "partition"]
        "Records appended to the log.";
    APPENDED_BYTES = "duramen_log_appended_bytes_total" Counter "By" ["topic", "partition"]
        "Bytes appended to the log, frame headers included.";
    RETIRED_SEGMENTS = "duramen_log_retention_removed_segments_total" Counter "{segment}"
        ["topic", "partition"]
        "Segments removed by retention.";
    RETIRED_BYTES = "duramen_log_retention_removed_bytes_total" Counter "By" ["topic", "partition"]
        "Size of the segments removed by retention.";
    COMPACTION_COLD_BYTES = "duramen_compaction_cold_bytes" Gauge "By"
        ["topic", "partition"]
        "Bytes in cold files, which compaction writes; only for topics that have or make them.";
    COMPACTION_DIRTY_BYTES = "duramen_compaction_dirty_bytes" Gauge "By"
        ["topic", "partition"]
        "Bytes in closed segments that no compaction run has read.";
    COMPACTION_RECLAIMED_BYTES = "duramen_compaction_reclaimed_bytes_total" Counter "By"
        ["topic", "partition"]
        "Bytes removed by compaction, including before the node started.";
    COMPACTION_REMOVED_RECORDS = "duramen_compaction_removed_records_total" Counter "{record}"
        ["topic", "partition"]
        "Records removed by compaction, including before the node started.";
    COMPACTION_PASSES = "duramen_compaction_passes_total" Counter "{pass}"
        ["topic", "partition"]
        "Completed compaction runs.";
    COMPACTION_FAILING = "duramen_compaction_failing" Gauge "1"
        ["topic", "partition"]
        "1 while compaction is stopped by a full disk, a damaged file or another error.";
    TABLE_KEYS = "duramen_table_keys" Gauge "{key}"
        ["topic", "partition"]
        "Keys in the index of a table's replica.";
    TABLE_INDEX_BYTES = "duramen_table_index_bytes" Gauge "By"
        ["topic", "partition"]
        "Memory used by the index of a table's replica, which counts towards \
         tables.index_bytes_max.";
    TABLE_INDEX_FAILING = "duramen_table_index_failing" Gauge "1"
        ["topic", "partition"]
        "1 while a table's replica has no index, because memory is lacking or a read has failed.";
    DAMAGED_FILES = "duramen_damaged_files" Gauge "{file}" []
        "Files that are known to be damaged, up to 32 for each replica. A replica whose start \
         failed counts as one.";
    CHECKED_BYTES = "duramen_check_read_bytes_total" Counter "By" []
        "Bytes that checks of files have read and found intact.";
    CHECK_FINISHED = "duramen_check_finished_seconds" Gauge "s" []
        "When the background check last finished reading all files, in seconds since 1970; 0 if \
         it never has.";
    TIERING_STORED_BYTES = "duramen_tiering_stored_bytes" Gauge "By" ["topic", "partition"]
        "Size of the partition's objects in the object store, as this replica last listed them.";
    TIERING_PENDING_BYTES = "duramen_tiering_pending_bytes" Gauge "By" ["topic", "partition"]
        "Local bytes that the object store is not known to have, including the open segment.";
    TIERING_UPLOADED_BYTES = "duramen_tiering_uploaded_bytes_total" Counter "By"
        ["topic", "partition"]
        "Bytes that this replica has uploaded to the object store.";
    TIERING_DOWNLOADED_BYTES = "duramen_tiering_downloaded_bytes_total" Counter "By"
        ["topic", "partition"]
        "Bytes that this replica has fetched from the object store for readers.";
    TIERING_FAILING = "duramen_tiering_failing" Gauge "1" ["topic", "partition"]
        "1 while the object store is not configured or fails, or an object is missing or damaged.";
    PRODUCER_DUPLICATES = "duramen_producer_duplicates_total" Counter "{batch}"
        ["topic", "partition"]
        "Batches that idempotent producers sent again although they were already stored.";
    PRODUCER_REFUSED = "duramen_producer_refused_total" Counter "{batch}" ["topic", "partition"]
        "Batches that were rejected because they were not the next ones of their idempotent \
         producer.";

    RAFT_DROPPED = "duramen_raft_dropped_messages_total" Counter "{message}" ["topic", "partition"]
        "Messages to other replicas that were dropped because too many waited for the disk.";

    FLUSH_DURATION = "duramen_flush_duration_seconds" Histogram "s" ["topic", "partition"]
        "Time to write one or more requests to disk, including the sync.";
    FLUSH_BYTES = "duramen_flush_size_bytes" Histogram "By" ["topic", "partition"]
        "Bytes written by one flush, without frame headers.";
    FLUSH_RECORDS = "duramen_flush_records" Histogram "{record}" ["topic", "partition"]
        "Records written by one flush.";
    FLUSH_FAILURES = "duramen_flush_failures_total" Counter "{flush}" ["topic", "partition"]
        "Failed writes and syncs, including those on a full disk.";

    SHARD_CPU = "duramen_shard_cpu_seconds_total" Counter "s" ["shard"]
        "CPU time of a shard thread. It starts at 0 again when a hung thread is replaced.";
    SHARD_CONNECTIONS = "duramen_shard_connections" Gauge "{connection}" ["shard"]
        "gRPC and Kafka connections that a shard thread serves.";
    SHARD_PARTITIONS = "duramen_shard_partitions" Gauge "{partition}" ["shard"]
        "Replicas of partitions whose actors run on a shard thread.";
    MAILBOX = "duramen_mailbox_messages" Gauge "{message}" ["actor"]
        "Messages that wait in the mailboxes of actors of this kind.";
    MESSAGES = "duramen_actor_messages_total" Counter "{message}" ["actor", "message"]
        "Messages handled by actors of this kind.";
    HANDLING = "duramen_actor_handling_seconds_total" Counter "s" ["actor", "message"]
        "Time that actors of this kind spent handling messages.";
    RESTARTS = "duramen_actor_restarts_total" Counter "{restart}" ["actor"]
        "Restarts of actors of this kind.";
    EXITS = "duramen_actor_exits_total" Counter "{exit}" ["actor", "reason"]
        "Exits of actors of this kind, normal and abnormal.";
    QUARANTINED = "duramen_actors_quarantined" Gauge "{actor}" ["actor"]
        "Actors of this kind that are quarantined until an operator releases them.";
    CRASH_REPORTS = "duramen_crash_reports_total" Counter "{crash}" ["outcome"]
        "Crashes, by the outcome of their reports; suppressed means that the same actor had \
         crashed just before.";

    REQUESTS = "duramen_requests_total" Counter "{request}" ["protocol", "method", "outcome"]
        "Finished requests of clients. A reading stream counts once, when its first response is \
         ready; on a produce stream each request counts.";
    REQUEST_DURATION = "duramen_request_duration_seconds" Histogram "s" ["protocol", "method"]
        "Duration of requests; for a reading stream, the time until its first response is ready.";
    REFUSALS = "duramen_refused_requests_total" Counter "{request}" ["reason"]
        "Appends that a partition rejected, by the limit that was reached or the state of the \
         partition.";
    CONNECTIONS_OPEN = "duramen_connections_open" Gauge "{connection}" ["protocol"]
        "Open connections of clients.";
    CONNECTIONS = "duramen_connections_accepted_total" Counter "{connection}" ["protocol"]
        "Accepted connections of clients.";
    CONNECTIONS_REFUSED = "duramen_connections_refused_total" Counter "{connection}" ["protocol"]
        "Connections closed at once because the limit was reached and no other connection was \
         idle.";
    CONNECTIONS_CROWDED = "duramen_connections_crowded_total" Counter "{connection}" ["protocol"]
        "Idle connections closed to make room for new ones.";
    CONNECTIONS_SHORT = "duramen_connections_short_of_files_total" Counter "{connection}"
        ["protocol"]
        "New connections that were closed, or replaced an idle one, because the process had too \
         many open files.";
    CONNECTIONS_FAILED = "duramen_connections_not_accepted_total" Counter "{error}" ["protocol"]
        "Errors of the operating system when accepting a connection.";
    CALLS_OPEN = "duramen_calls_open" Gauge "{call}" []
        "Open gRPC calls and streams of clients; rpc.calls_max limits them.";
    CALLS_REFUSED = "duramen_calls_refused_total" Counter "{call}" []
        "gRPC calls rejected because too many calls were open.";
    CONNECTIONS_GAVE_WAY = "duramen_connections_gave_way_total" Counter "{connection}" []
        "No longer used, always 0.";
    HANDSHAKES = "duramen_tls_handshakes_total" Counter "{handshake}" ["protocol", "outcome"]
        "TLS handshakes of clients, by outcome; crowded means that newer handshakes replaced it.";
    HANDSHAKES_OPEN = "duramen_tls_handshakes_open" Gauge "{handshake}" ["protocol"]
        "TLS handshakes of clients in progress.";
    RELOAD_FAILURES = "duramen_tls_reload_failures_total" Counter "{reload}" []
        "Changed certificate files that could not be used; the node kept the previous ones.";
    CERTIFICATE_EXPIRES = "duramen_tls_certificate_expires_seconds" Gauge "s" []
        "When this node's certificate expires, in seconds since 1970 UTC; missing without TLS.";
    INCOMING_BYTES = "duramen_incoming_bytes" Gauge "By" []
        "Bytes of clients' requests that have not arrived completely; \
         admission.incoming_bytes_max limits them.";
    INCOMING_REFUSED = "duramen_incoming_refused_total" Counter "{request}" ["protocol", "reason"]
        "Requests rejected before they had arrived completely, because all such requests together \
         were too large or this one took too long.";
    QUOTA_REJECTED = "duramen_quota_rejected_total" Counter "{request}" ["protocol", "quota"]
        "Requests rejected because their client was over its quota of requests or bytes per second.";
    QUOTA_THROTTLED = "duramen_quota_throttled_total" Counter "{request}" ["client", "quota"]
        "Requests rejected or delayed by a quota, by the client's user or address. A series \
         expires ten minutes after the last such request; beyond 100 series, clients are summed as \
         `(other)`.";
    RECEIVED = "duramen_network_received_bytes_total" Counter "By" ["protocol"]
        "Bytes received from clients.";
    SENT = "duramen_network_sent_bytes_total" Counter "By" ["protocol"]
        "Bytes sent to clients.";

    DENIED = "duramen_access_denied_total" Counter "{request}" ["protocol", "reason"]
        "Requests denied by authentication or access control, by reason.";
    FORBIDDEN = "duramen_access_forbidden_total" Counter "{request}" ["protocol", "action"]
        "Requests of authenticated clients without the necessary permission, by action.";
    FAILED_TOKENS = "duramen_access_failed_tokens_total" Counter "{token}" ["protocol"]
        "Invalid tokens and wrong passwords that clients sent.";
    FAILING_SOURCES = "duramen_access_failing_sources" Gauge "{source}" []
        "Sources of invalid tokens that the node remembers, at most 4096: IPv4 addresses and IPv6 \
         networks.";
    FORGOTTEN_SOURCES = "duramen_access_forgotten_sources_total" Counter "{source}" []
        "Sources of invalid tokens that were forgotten early because there were too many.";
    POLICY_GENERATION = "duramen_access_policy_generation" Gauge "1" []
        "Generation of the cluster's policy that this node uses.";
    ENFORCED = "duramen_access_enforced" Gauge "1" []
        "1 if access control is on at this node, 0 if every client may do everything.";
    UNUSABLE_FILES = "duramen_access_unusable_files_total" Counter "{read}" []
        "Access control files that could not be used. With an invalid policy the node denies all \
         requests, with invalid keys it rejects all tokens.";
    AUDIT_LINES = "duramen_audit_lines_total" Counter "{line}" ["outcome"]
        "Lines of the audit log, by outcome; lost means that they could not be written or too \
         many were waiting.";

    GOSSIP_REFUSED = "duramen_gossip_refused_total" Counter "{message}" ["reason"]
        "Gossip packets, connections and nodes that were rejected, and responses that were not \
         sent.";

    NODE_INFO = "duramen_node_info" Gauge "1" ["node", "name"]
        "Always 1, for each member of the cluster. The label `node` of all metrics is the node id: \
         `n2` is node 2, whose `name` may be n3.";
    NODE_REACHABLE = "duramen_node_reachable" Gauge "1" ["node", "name"]
        "For each member of the cluster: 1 if this node reaches it, else 0.";
    LEADERLESS = "duramen_cluster_leaderless_partitions" Gauge "{partition}" []
        "Partitions of the whole cluster without a leader that has a majority, as this node sees them.";
    UNDER_REPLICATED = "duramen_cluster_under_replicated_partitions" Gauge "{partition}" []
        "Partitions of the whole cluster with fewer working replicas than they should have, as \
         this node sees them. A replica does not work while it is unreachable, being copied or \
         damaged, or cannot store records.";
    TOPIC_LEADERLESS = "duramen_topic_leaderless_partitions" Gauge "{partition}" ["topic"]
        "The leaderless partitions by topic. Only topics that have some are listed: the 100 with the \
         most, and the rest summed as `(other)`.";
    TOPIC_UNDER_REPLICATED = "duramen_topic_under_replicated_partitions" Gauge "{partition}" ["topic"]
        "Under-replicated partitions by topic: the 100 topics with the most, and the rest summed \
         as `(other)`.";
    PEER_FRAMES = "duramen_peer_frames_total" Counter "{frame}" ["node"]
        "Frames sent to another node.";
    PEER_MESSAGES = "duramen_peer_messages_total" Counter "{message}" ["node"]
        "Messages between replicas sent to another node, for all partitions. A list of commits counts as \
         one.";
    PEER_BYTES = "duramen_peer_sent_bytes_total" Counter "By" ["node"]
        "Bytes of the frames sent to another node.";
    PEER_DROPPED = "duramen_peer_dropped_messages_total" Counter "{message}" ["node"]
        "Messages to another node that were dropped, because there was no connection or too many \
         were waiting.";
    PEER_CONNECTIONS = "duramen_peer_connections_total" Counter "{connection}" ["node"]
        "Connections established to another node; each one after the first is a reconnection.";
    PEER_QUEUE = "duramen_peer_queue_messages" Gauge "{message}" ["node"]
        "Messages that wait to be sent to another node.";
    PEER_QUEUE_BYTES = "duramen_peer_queue_bytes" Gauge "By" ["node"]
        "Bytes of messages that wait to be sent to another node.";

    MIRROR_LAG = "duramen_mirror_lag_records" Gauge "{record}" ["topic", "partition"]
        "Records of the source that a mirror has not copied yet, as far as it knows.";
    MIRROR_SILENCE = "duramen_mirror_silence_seconds" Gauge "s" ["topic", "partition"]
        "Time since a mirror that lacks records last copied one; 0 if it lacks none.";

    FETCH_SESSIONS = "duramen_kafka_fetch_sessions" Gauge "{session}" []
        "Open fetch sessions of Kafka's clients.";
    FETCH_SESSION_ERRORS = "duramen_kafka_fetch_session_errors_total" Counter "{request}" []
        "Fetches that did not continue their session; the client then lists all its partitions again.";
    FETCH_CACHED = "duramen_kafka_fetch_cached_partitions" Gauge "{partition}" []
        "Partitions for which connections hold memory between their fetches, with or without a session. At most 250000.";
    FETCH_EVICTIONS = "duramen_kafka_fetch_evictions_total" Counter "{eviction}" []
        "Idle connections that lost their cached partitions to make room for others.";
    FETCH_UNCACHED = "duramen_kafka_fetch_uncached_total" Counter "{request}" []
        "Fetches that were served without a session or caching because there was no room.";
    FETCH_READS = "duramen_kafka_fetch_partition_reads_total" Counter "{read}" []
        "Times that a fetch checked a partition.";
    GROUPS = "duramen_groups" Gauge "{group}" ["state"]
        "Consumer groups that this node coordinates.";
    GROUP_MEMBERS = "duramen_group_members" Gauge "{member}" []
        "Members of the groups that this node coordinates.";
    GROUP_REBALANCES = "duramen_group_rebalances_total" Counter "{rebalance}" []
        "Rebalances of the groups that this node coordinates.";
    GROUP_LAG = "duramen_group_lag_records" Gauge "{record}" ["group", "topic"]
        "Records that a group has yet to read, from the node that coordinates it. A node shows at most 1000 series: first of stuck groups, then of groups with members, then of those that committed last.";
    GROUP_UNREAD = "duramen_group_unread_records" Gauge "{record}" ["group", "topic"]
        "As duramen_group_lag_records, but partitions without a committed offset count with all \
         their records, and records that retention has removed do not.";
    GROUP_OLDEST_UNREAD = "duramen_group_oldest_unread_seconds" Gauge "s" ["group", "topic"]
        "Age of the oldest record that a group has yet to read, by its timestamp; 0 if it has read all.";
    GROUPS_OMITTED = "duramen_groups_omitted" Gauge "{group}" []
        "Groups that this node coordinates, and that have no lag series because of the limit of \
         1000 series.";
    SHARE_IN_FLIGHT = "duramen_share_group_in_flight_records" Gauge "{record}" ["group", "topic"]
        "Records that members of a share group have locked.";
    SHARE_REDELIVERED = "duramen_share_group_redeliveries_total" Counter "{record}" ["group", "topic"]
        "Deliveries of a share group that were not a record's first. The count moves with the group's coordinator.";
    SHARE_DROPPED = "duramen_share_group_dropped_records_total" Counter "{record}" ["group", "topic"]
        "Records that a share group has dropped at its delivery limit. The count moves with the \
         group's coordinator.";

    TRANSACTIONS = "duramen_transactions_total" Counter "{transaction}" ["outcome"]
        "Transactions that this node has decided as their coordinator: committed, aborted, timed_out, or fenced by a new producer.";
    TRANSACTIONS_UNFINISHED = "duramen_transactions_unfinished" Gauge "{transaction}" []
        "Transactions that this node coordinates, and that are open or wait for markers.";
    TRANSACTION_OLDEST = "duramen_transaction_oldest_seconds" Gauge "s" []
        "Age of the oldest unfinished transaction that this node coordinates.";
    TRANSACTIONAL_IDS = "duramen_transactional_ids" Gauge "{id}" []
        "Transactional ids that this node coordinates.";

    QUEUE_MESSAGES = "duramen_queue_messages" Gauge "{message}" ["namespace", "state"]
        "Messages of the work queue that are ready, delayed, leased or dead, in the shards that this node leads.";
    QUEUE_READY_FOR = "duramen_queue_ready_seconds" Gauge "s" ["namespace"]
        "How long the next message of the work queue has been ready.";
    QUEUE_BACKLOG = "duramen_queue_backlog_messages" Gauge "{message}" ["namespace", "queue", "state"]
        "Messages of one queue that are ready, delayed, leased or dead, in the shards that this node leads. A node names at most 200 queues: up to 100 with the most dead letters, then the fullest. An empty queue has no series.";
    QUEUE_BACKLOG_READY_FOR = "duramen_queue_backlog_ready_seconds" Gauge "s" ["namespace", "queue"]
        "How long the next message of one queue has been ready.";
    QUEUE_BACKLOG_OMITTED = "duramen_queue_backlog_omitted_queues" Gauge "{queue}" []
        "Queues with messages that this node does not name in its metrics.";

    BACKUP_AGE = "duramen_backup_age_seconds" Gauge "s" []
        "Time since the point in time captured by the last complete backup that this node took \
         part in; missing before the first.";
    BACKUP_HOLDS = "duramen_backup_holds" Gauge "{backup}" []
        "Running backups. While there is one, the node removes and compacts no records.";

    PLUGIN_REQUESTS = "duramen_plugin_requests_total" Counter "{request}" ["plugin", "outcome"]
        "Produce requests that a plugin accepted or rejected, or for which it was unavailable.";
    ALERTS = "duramen_alerts" Gauge "{alert}" ["kind"]
        "Active alerts of severity page, and the warnings lagging_follower, flood, restarts and dead_letters.";
    WARNINGS = "duramen_warnings" Gauge "{alert}" ["kind"]
        "Active alerts of severity warning.";
    ALERT_CULPRIT = "duramen_alert_culprit" Gauge "1" ["kind", "node", "name", "topic", "group", "queue"]
        "Always 1, for each node, topic, group or queue that an active alert is about. `node` and \
         `name` are those of the member that is lost or behind, and otherwise of this node. Each kind \
         has at most 100 series, and one more with `(other)` for the rest.";
    DISK_FREE = "duramen_disk_free_bytes" Gauge "By" []
        "Free space on the disk of the data directory, including the reserve.";
    TAPS = "duramen_taps_open" Gauge "{tap}" []
        "Open taps.";
    TAPS_DROPPED = "duramen_tap_dropped_messages_total" Counter "{message}" []
        "Messages dropped because a tap's queue was full.";
    LINES_DROPPED = "duramen_logger_dropped_lines_total" Counter "{line}" []
        "Log lines dropped because standard error was read too slowly.";
    UNLOGGED = "duramen_logger_unlogged_messages_total" Counter "{message}" []
        "Messages between actors that were not logged because there were too many per second.";
    SPANS_EXPORTED = "duramen_telemetry_exported_spans_total" Counter "{span}" []
        "Spans exported to a collector or a debug file.";
    SPANS_DROPPED = "duramen_telemetry_dropped_spans_total" Counter "{span}" []
        "Spans dropped because the queue was full or no collector accepted them.";
    EXPORT_FAILURES = "duramen_telemetry_export_failures_total" Counter "{export}" []
        "Failed exports of spans or metrics.";
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    #[test]
    fn names_keep_to_the_conventions() {
        let mut seen = HashSet::new();
        for family in CATALOGUE {
            let Family { name, kind, unit, labels, help } = family;
            assert!(seen.insert(name), "{name} is there twice");
            assert!(name.starts_with("duramen_") || name.starts_with("process_"), "{name}");
            assert!(name.bytes().all(|c| c.is_ascii_lowercase() || c == b'_'), "{name}");
            assert_eq!(name.ends_with("_total"), *kind == Kind::Counter, "{name}");
            let bare = name.trim_end_matches("_total");
            assert_eq!(bare.ends_with("_seconds"), *unit == "s", "{name} is in {unit}");
            assert_eq!(bare.ends_with("_bytes"), *unit == "By", "{name} is in {unit}");
            for reserved in ["_count", "_sum", "_bucket", "_milliseconds", "_info"] {
                let is_info = reserved == "_info" && *unit == "1";
                assert!(is_info || !bare.ends_with(reserved), "{name}");
            }
            assert!(labels.iter().all(|label| !["le", "quantile", "path"].contains(label)));
            assert!(help.ends_with('.') && !help.contains('|'), "{name}: {help}");
        }
    }
}
