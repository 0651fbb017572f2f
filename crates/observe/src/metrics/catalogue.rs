//! The table of all metrics of a node, from which the Prometheus exposition, the OTLP metrics and
//! `docs/reference/metrics.md` are generated.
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
        "Maximum number of files and sockets that the process may have open (ulimit -n).";
    MEMORY_USED = "duramen_memory_used_bytes" Gauge "By" ["pool"]
        "Memory that is charged to a pool of the node's budget (`node.memory_bytes`).";
    MEMORY_LIMIT = "duramen_memory_limit_bytes" Gauge "By" ["pool"]
        "Size of a pool of the node's memory budget.";
    MEMORY_SHORTAGES = "duramen_memory_shortages_total" Counter "{shortage}" ["pool"]
        "Times that the node delayed, reduced or rejected work because a pool of its memory budget was full.";
    LOGS_SHORT = "duramen_logs_short_of_files" Gauge "{log}" []
        "Partition logs that cannot be opened yet because the process has too many open files.";
    LOG_THREADS = "duramen_log_threads" Gauge "{thread}" []
        "Threads in the pool that performs disk I/O for all partition logs.";

    JOURNAL_SYNCS = "duramen_journal_syncs_total" Counter "{sync}" []
        "Disk syncs of the journal, the write-ahead log that a node's partitions share.";
    JOURNAL_APPENDS = "duramen_journal_appends_total" Counter "{append}" []
        "Appends that were made durable by syncing the journal.";
    JOURNAL_WRITTEN = "duramen_journal_written_bytes_total" Counter "By" []
        "Bytes written to the journal.";
    JOURNAL_REUSED = "duramen_journal_reused_files_total" Counter "{file}" []
        "Number of times that the node reused a file of the journal by overwriting it from the beginning.";
    JOURNAL_REPLAYED = "duramen_journal_replayed_entries_total" Counter "{entry}" []
        "Entries that were missing from partition logs after a crash and were recovered from the journal.";
    JOURNAL_LOGS = "duramen_journal_logs" Gauge "{log}" []
        "Partition logs with entries that are synced to the journal but not yet to the log's own segment file.";
    JOURNAL_UNUSABLE = "duramen_journal_unusable" Gauge "1" []
        "1 while the journal has failed or is out of space. In that state, each partition \
         makes its writes durable by syncing its own segment file.";
    SLOW_FLUSHES = "duramen_slow_flushes_total" Counter "{flush}" ["behind"]
        "Disk flushes that took more than 50 ms. The `behind` label names the background work that was running during \
         the flush.";

    LOG_START_OFFSET = "duramen_log_start_offset" Gauge "{record}" ["topic", "partition"]
        "The oldest offset that can be read.";
    LOG_END_OFFSET = "duramen_log_end_offset" Gauge "{record}" ["topic", "partition"]
        "The offset that follows the newest committed record (the high watermark).";
    LOG_STABLE_OFFSET = "duramen_log_stable_offset" Gauge "{record}"
        ["topic", "partition"]
        "The last stable offset, at which read_committed consumers stop. It is the first offset of the oldest open \
         transaction, or the end offset if no transaction is open.";
    LOG_TRANSACTIONS_OPEN = "duramen_log_transactions_open" Gauge "{transaction}"
        ["topic", "partition"]
        "Transactions that have written records to the partition but have no commit or abort marker there yet.";
    LOG_TRANSACTION_AGE = "duramen_log_transaction_age_seconds" Gauge "s"
        ["topic", "partition"]
        "Age of the oldest open transaction in the partition; 0 if there is none.";
    LOG_TRANSACTIONS_ABORTED = "duramen_log_transactions_aborted" Gauge "{transaction}"
        ["topic", "partition"]
        "Aborted transactions whose records are still in the log.";
    LOG_MARKERS = "duramen_log_markers_total" Counter "{marker}"
        ["topic", "partition", "outcome"]
        "Transaction markers written to the partition, by outcome: commit or abort.";
    LOG_SIZE = "duramen_log_size_bytes" Gauge "By" ["topic", "partition"]
        "Bytes stored in all segments of the log.";
    LOG_SEGMENTS = "duramen_log_segments" Gauge "{segment}" ["topic", "partition"]
        "Number of segments in the partition's log.";
    PARTITION_STATE = "duramen_partition_state" Gauge "1" ["topic", "partition", "state"]
        "1 for the present state of the partition, 0 for all other states.";
    APPENDED_RECORDS = "duramen_log_appended_records_total" Counter "{record}"
        ["topic", "partition"]
        "Records appended to the log.";
    APPENDED_BYTES = "duramen_log_appended_bytes_total" Counter "By" ["topic", "partition"]
        "Bytes appended to the log, including the header that is stored with each log entry.";
    RETIRED_SEGMENTS = "duramen_log_retention_removed_segments_total" Counter "{segment}"
        ["topic", "partition"]
        "Segments removed by retention.";
    RETIRED_BYTES = "duramen_log_retention_removed_bytes_total" Counter "By" ["topic", "partition"]
        "Size of the segments removed by retention.";
    COMPACTION_COLD_BYTES = "duramen_compaction_cold_bytes" Gauge "By"
        ["topic", "partition"]
        "Size of the partition's cold files, which hold the records that compaction has kept. Reported only for \
         topics that have cold files or are configured to create them.";
    COMPACTION_DIRTY_BYTES = "duramen_compaction_dirty_bytes" Gauge "By"
        ["topic", "partition"]
        "Bytes in closed segments that no compaction run has read.";
    COMPACTION_RECLAIMED_BYTES = "duramen_compaction_reclaimed_bytes_total" Counter "By"
        ["topic", "partition"]
        "Bytes removed by compaction. This counter does not reset when the node restarts.";
    COMPACTION_REMOVED_RECORDS = "duramen_compaction_removed_records_total" Counter "{record}"
        ["topic", "partition"]
        "Records removed by compaction. This counter does not reset when the node restarts.";
    COMPACTION_PASSES = "duramen_compaction_passes_total" Counter "{pass}"
        ["topic", "partition"]
        "Completed compaction runs.";
    COMPACTION_FAILING = "duramen_compaction_failing" Gauge "1"
        ["topic", "partition"]
        "1 while compaction is stopped by a full disk, a damaged file or another error.";
    TABLE_KEYS = "duramen_table_keys" Gauge "{key}"
        ["topic", "partition"]
        "Keys in this replica's key index. Only tables (topics that support lookups by key) have a key index.";
    TABLE_INDEX_BYTES = "duramen_table_index_bytes" Gauge "By"
        ["topic", "partition"]
        "Memory used by this replica's key index. This memory counts towards the limit `tables.index_bytes_max`.";
    TABLE_INDEX_FAILING = "duramen_table_index_failing" Gauge "1"
        ["topic", "partition"]
        "1 while this replica's key index is unavailable because there is not enough memory for it or a read of the \
         log has failed.";
    DAMAGED_FILES = "duramen_damaged_files" Gauge "{file}" []
        "Files that are known to be damaged. At most 32 files are counted per replica. A replica that failed to start \
         counts as one damaged file.";
    CHECKED_BYTES = "duramen_check_read_bytes_total" Counter "By" []
        "Bytes of stored data that integrity checks have read and found intact.";
    CHECK_FINISHED = "duramen_check_finished_seconds" Gauge "s" []
        "When the background integrity check last finished reading all files, in seconds since 1970. The value is 0 \
         until the first check finishes.";
    TIERING_STORED_BYTES = "duramen_tiering_stored_bytes" Gauge "By" ["topic", "partition"]
        "Total size of the partition's objects, according to this replica's latest listing of the object store.";
    TIERING_PENDING_BYTES = "duramen_tiering_pending_bytes" Gauge "By" ["topic", "partition"]
        "Bytes on the local disk whose upload to the object store has not been confirmed yet. The active segment is \
         included.";
    TIERING_UPLOADED_BYTES = "duramen_tiering_uploaded_bytes_total" Counter "By"
        ["topic", "partition"]
        "Bytes that this replica has uploaded to the object store.";
    TIERING_DOWNLOADED_BYTES = "duramen_tiering_downloaded_bytes_total" Counter "By"
        ["topic", "partition"]
        "Bytes that this replica has fetched from the object store for readers.";
    TIERING_FAILING = "duramen_tiering_failing" Gauge "1" ["topic", "partition"]
        "1 while tiered storage is failing for the partition. Possible causes are that no object store is configured, \
         that the store is failing, or that an object is missing or damaged.";
    PRODUCER_DUPLICATES = "duramen_producer_duplicates_total" Counter "{batch}"
        ["topic", "partition"]
        "Batches that idempotent producers sent again although they were already stored.";
    PRODUCER_REFUSED = "duramen_producer_refused_total" Counter "{batch}" ["topic", "partition"]
        "Batches from idempotent producers that were rejected because they were out of sequence.";

    RAFT_DROPPED = "duramen_raft_dropped_messages_total" Counter "{message}" ["topic", "partition"]
        "Outgoing Raft messages that this replica dropped. Some messages can only be sent after a disk write finishes, \
         and the replica drops them if too many are waiting.";

    FLUSH_DURATION = "duramen_flush_duration_seconds" Histogram "s" ["topic", "partition"]
        "Time to write one or more requests to disk, including the sync.";
    FLUSH_BYTES = "duramen_flush_size_bytes" Histogram "By" ["topic", "partition"]
        "Bytes written by one flush, excluding the header that is stored with each log entry.";
    FLUSH_RECORDS = "duramen_flush_records" Histogram "{record}" ["topic", "partition"]
        "Records written by one flush.";
    FLUSH_FAILURES = "duramen_flush_failures_total" Counter "{flush}" ["topic", "partition"]
        "Failed writes and syncs, including those on a full disk.";

    SHARD_CPU = "duramen_shard_cpu_seconds_total" Counter "s" ["shard"]
        "CPU time used by a shard thread, one of the event-loop threads that serve partitions and connections. The \
         counter resets when the node replaces a hung thread.";
    SHARD_CONNECTIONS = "duramen_shard_connections" Gauge "{connection}" ["shard"]
        "gRPC and Kafka connections that a shard thread serves.";
    SHARD_PARTITIONS = "duramen_shard_partitions" Gauge "{partition}" ["shard"]
        "Partition replicas that run on a shard thread.";
    MAILBOX = "duramen_mailbox_messages" Gauge "{message}" ["actor"]
        "Messages queued for the node's internal components (actors), by kind of actor.";
    MESSAGES = "duramen_actor_messages_total" Counter "{message}" ["actor", "message"]
        "Messages that actors have handled, by kind of actor and type of message.";
    HANDLING = "duramen_actor_handling_seconds_total" Counter "s" ["actor", "message"]
        "Time that actors have spent handling messages, by kind of actor and type of message.";
    RESTARTS = "duramen_actor_restarts_total" Counter "{restart}" ["actor"]
        "Restarts of the node's internal components (actors), by kind of actor.";
    EXITS = "duramen_actor_exits_total" Counter "{exit}" ["actor", "reason"]
        "Normal and abnormal actor exits, by kind of actor and reason.";
    QUARANTINED = "duramen_actors_quarantined" Gauge "{actor}" ["actor"]
        "Actors that are quarantined (taken out of service) until an operator releases them, by kind of actor.";
    CRASH_REPORTS = "duramen_crash_reports_total" Counter "{crash}" ["outcome"]
        "Actor crashes, by what happened to the crash report. The outcome `suppressed` means that no report was \
         written because the same actor had crashed shortly before.";

    REQUESTS = "duramen_requests_total" Counter "{request}" ["protocol", "method", "outcome"]
        "Completed client requests. A streaming read is counted once, as soon as its first response is ready. On a \
         produce stream, each request is counted separately.";
    REQUEST_DURATION = "duramen_request_duration_seconds" Histogram "s" ["protocol", "method"]
        "Duration of client requests. For a streaming read, the duration is the time until the first response is \
         ready.";
    REFUSALS = "duramen_refused_requests_total" Counter "{request}" ["reason"]
        "Writes that a partition rejected. The `reason` label names the limit or the partition state that caused the \
         rejection.";
    CONNECTIONS_OPEN = "duramen_connections_open" Gauge "{connection}" ["protocol"]
        "Open client connections.";
    CONNECTIONS = "duramen_connections_accepted_total" Counter "{connection}" ["protocol"]
        "Accepted client connections.";
    CONNECTIONS_REFUSED = "duramen_connections_refused_total" Counter "{connection}" ["protocol"]
        "New connections that were rejected because the port was at its connection limit and had no idle connection \
         to close.";
    CONNECTIONS_CROWDED = "duramen_connections_crowded_total" Counter "{connection}" ["protocol"]
        "Idle connections closed to make room for new ones.";
    CONNECTIONS_SHORT = "duramen_connections_short_of_files_total" Counter "{connection}"
        ["protocol"]
        "Connections that arrived while the process had too many open files. In each case, the node closed either the \
         new connection or an idle one.";
    CONNECTIONS_FAILED = "duramen_connections_not_accepted_total" Counter "{error}" ["protocol"]
        "Errors that the operating system returned when the node tried to accept a connection.";
    CALLS_OPEN = "duramen_calls_open" Gauge "{call}" []
        "gRPC calls and streams that clients have open. The limit is `rpc.calls_max`.";
    CALLS_REFUSED = "duramen_calls_refused_total" Counter "{call}" []
        "gRPC calls rejected because too many calls were open.";
    HANDSHAKES = "duramen_tls_handshakes_total" Counter "{handshake}" ["protocol", "outcome"]
        "TLS handshakes with clients, by outcome. The outcome `crowded` means that the node dropped an unfinished \
         handshake to make room for newer ones.";
    HANDSHAKES_OPEN = "duramen_tls_handshakes_open" Gauge "{handshake}" ["protocol"]
        "Client TLS handshakes that are in progress.";
    RELOAD_FAILURES = "duramen_tls_reload_failures_total" Counter "{reload}" []
        "Failed attempts to reload certificate files that had changed. After a failure, the node keeps using the \
         previous certificates.";
    CERTIFICATE_EXPIRES = "duramen_tls_certificate_expires_seconds" Gauge "s" []
        "When this node's certificate expires, in seconds since 1970 UTC. The metric is absent if TLS is off.";
    INCOMING_BYTES = "duramen_incoming_bytes" Gauge "By" []
        "Total size of partially received client requests. The limit is `admission.incoming_bytes_max`.";
    INCOMING_REFUSED = "duramen_incoming_refused_total" Counter "{request}" ["protocol", "reason"]
        "Requests that were rejected while the node was still receiving them. Either the request took too long to \
         arrive, or the total size of partially received requests exceeded its limit.";
    QUOTA_REJECTED = "duramen_quota_rejected_total" Counter "{request}" ["protocol", "quota"]
        "Requests rejected because their client was over its quota of requests or bytes per second.";
    QUOTA_THROTTLED = "duramen_quota_throttled_total" Counter "{request}" ["client", "quota"]
        "Requests that a quota rejected or delayed. The `client` label holds the client's user name or address, \
         followed by `/` and its client id if the quota names one. A \
         series expires ten minutes after its last increase. Once there are 100 series, additional clients are summed \
         as `(other)`.";
    USER_BYTES = "duramen_user_record_bytes_total" Counter "By" ["user", "direction"]
        "Bytes of records that a user's clients wrote to this node, or read from it. A series expires ten minutes \
         after its last increase. Once 100 users have series, further ones are summed as `(other)`.";
    USER_REQUESTS = "duramen_user_requests_total" Counter "{request}" ["user"]
        "Requests of a user's clients. The series are limited like those of `duramen_user_record_bytes_total`.";
    USER_ERRORS = "duramen_user_errors_total" Counter "{request}" ["user"]
        "Requests of a user's clients that were invalid, were refused, or failed.";
    RECEIVED = "duramen_network_received_bytes_total" Counter "By" ["protocol"]
        "Bytes received from clients.";
    SENT = "duramen_network_sent_bytes_total" Counter "By" ["protocol"]
        "Bytes sent to clients.";

    DENIED = "duramen_access_denied_total" Counter "{request}" ["protocol", "reason"]
        "Requests that failed authentication or authorization, by reason.";
    FORBIDDEN = "duramen_access_forbidden_total" Counter "{request}" ["protocol", "action"]
        "Requests that were denied because the authenticated client lacked the necessary permission, by action.";
    FAILED_TOKENS = "duramen_access_failed_tokens_total" Counter "{token}" ["protocol"]
        "Invalid tokens and wrong passwords that clients sent.";
    FAILING_SOURCES = "duramen_access_failing_sources" Gauge "{source}" []
        "IPv4 addresses and IPv6 networks that the node is tracking because they sent invalid tokens. The node tracks \
         at most 4096.";
    FORGOTTEN_SOURCES = "duramen_access_forgotten_sources_total" Counter "{source}" []
        "Addresses evicted from the table in which the node tracks senders of invalid tokens. Evictions happen when \
         the table is full.";
    POLICY_GENERATION = "duramen_access_policy_generation" Gauge "1" []
        "Version number (generation) of the cluster's access policy that this node is using.";
    ENFORCED = "duramen_access_enforced" Gauge "1" []
        "1 if access control is on at this node, 0 if every client may do everything.";
    UNUSABLE_FILES = "duramen_access_unusable_files_total" Counter "{read}" []
        "Failed attempts to load either the access policy or the file of token verification keys. If the policy is \
         invalid, the node denies all requests. If the key file is invalid, the node rejects its tokens.";
    PROVIDER_KEYS_AGE = "duramen_access_provider_keys_age_seconds" Gauge "s" []
        "Time since the node last fetched the identity provider's keys, or since it started if it has none. The value \
         is 0 if no provider is configured.";
    AUDIT_LINES = "duramen_audit_lines_total" Counter "{line}" ["outcome"]
        "Audit log lines, by outcome. The outcome `lost` means that a line was dropped because the write failed or \
         too many lines were queued.";

    GOSSIP_REFUSED = "duramen_gossip_refused_total" Counter "{message}" ["reason"]
        "Rejections by the cluster membership protocol (gossip), by reason. The count covers rejected packets, \
         connections and nodes. It also covers responses that were too large to send to an unknown address: the node \
         limits their size to prevent amplification attacks.";

    NODE_INFO = "duramen_node_info" Gauge "1" ["node", "name"]
        "Maps the id of each cluster member to its name; the value is always 1. In every metric, the `node` label \
         holds the id, so `n2` means the node with id 2 even if that node is named n3.";
    NODE_REACHABLE = "duramen_node_reachable" Gauge "1" ["node", "name"]
        "1 if this node can reach the given cluster member, and 0 if it cannot.";
    NODE_MAINTENANCE = "duramen_node_maintenance" Gauge "1" ["node", "name"]
        "1 if the given cluster member is in maintenance, and 0 if it is not.";
    MOVING_PARTITIONS = "duramen_cluster_moving_partitions" Gauge "{partition}" []
        "Partitions in the cluster that are gaining or losing a replica, or waiting for a requested move.";
    LEADERLESS = "duramen_cluster_leaderless_partitions" Gauge "{partition}" []
        "Partitions in the cluster that have no leader, or whose leader cannot reach a majority of the replicas. Each \
         node reports its own view.";
    UNDER_REPLICATED = "duramen_cluster_under_replicated_partitions" Gauge "{partition}" []
        "Partitions in the cluster that have fewer working replicas than they should. Each node reports its own view. \
         A replica does not count as working if it is unreachable, damaged, lagging, still being copied, or unable to \
         store records.";
    TOPIC_LEADERLESS = "duramen_topic_leaderless_partitions" Gauge "{partition}" ["topic"]
        "Leaderless partitions by topic. Topics without leaderless partitions are omitted. The 100 worst-affected \
         topics each have a series, and the rest are summed as `(other)`.";
    TOPIC_UNDER_REPLICATED = "duramen_topic_under_replicated_partitions" Gauge "{partition}" ["topic"]
        "Under-replicated partitions by topic. The 100 worst-affected topics each have a series, and the rest are \
         summed as `(other)`.";
    PEER_FRAMES = "duramen_peer_frames_total" Counter "{frame}" ["node"]
        "Frames (batches of replication messages) sent to another node.";
    PEER_MESSAGES = "duramen_peer_messages_total" Counter "{message}" ["node"]
        "Replication messages sent to another node, summed over all partitions. A message that carries the commit \
         indexes of several partitions counts once.";
    PEER_BYTES = "duramen_peer_sent_bytes_total" Counter "By" ["node"]
        "Bytes of replication traffic sent to another node.";
    PEER_DROPPED = "duramen_peer_dropped_messages_total" Counter "{message}" ["node"]
        "Outgoing messages that this node dropped instead of sending them to another node, because there was no \
         connection or the send queue was full.";
    PEER_CONNECTIONS = "duramen_peer_connections_total" Counter "{connection}" ["node"]
        "Connections established to another node; each one after the first is a reconnection.";
    PEER_QUEUE = "duramen_peer_queue_messages" Gauge "{message}" ["node"]
        "Messages waiting to be sent to another node.";
    PEER_QUEUE_BYTES = "duramen_peer_queue_bytes" Gauge "By" ["node"]
        "Total size of the messages waiting to be sent to another node.";

    MIRROR_LAG = "duramen_mirror_lag_records" Gauge "{record}" ["topic", "partition"]
        "Records in the source partition that the mirror has not copied yet, based on the last end offset that the \
         mirror saw.";
    MIRROR_SILENCE = "duramen_mirror_silence_seconds" Gauge "s" ["topic", "partition"]
        "Time since the mirror last copied a record from the source partition, or 0 if the mirror has caught up.";

    FETCH_SESSIONS = "duramen_kafka_fetch_sessions" Gauge "{session}" []
        "Fetch sessions that Kafka clients have open.";
    FETCH_SESSION_ERRORS = "duramen_kafka_fetch_session_errors_total" Counter "{request}" []
        "Fetch requests that failed with a fetch session error. After this error, the client sends a full fetch \
         request that lists all its partitions.";
    FETCH_CACHED = "duramen_kafka_fetch_cached_partitions" Gauge "{partition}" []
        "Partitions in the fetch cache. This cache keeps each connection's read state between fetch requests, whether \
         or not the client uses a fetch session. The cache holds at most 250000 partitions.";
    FETCH_EVICTIONS = "duramen_kafka_fetch_evictions_total" Counter "{eviction}" []
        "Idle connections whose partitions were evicted from the fetch cache to make room for other connections.";
    FETCH_UNCACHED = "duramen_kafka_fetch_uncached_total" Counter "{request}" []
        "Fetch requests that were served without a fetch session or cached state because the fetch cache was full.";
    FETCH_READS = "duramen_kafka_fetch_partition_reads_total" Counter "{read}" []
        "Number of times that a fetch request checked a partition for records.";
    GROUPS = "duramen_groups" Gauge "{group}" ["state"]
        "Consumer groups that this node coordinates.";
    GROUP_MEMBERS = "duramen_group_members" Gauge "{member}" []
        "Members of the groups that this node coordinates.";
    GROUP_REBALANCES = "duramen_group_rebalances_total" Counter "{rebalance}" []
        "Rebalances of the groups that this node coordinates.";
    GROUP_LAG = "duramen_group_lag_records" Gauge "{record}" ["group", "topic"]
        "Records that a group has yet to read, as reported by the group's coordinator. A node exports at most 1000 \
         series of this metric. If there are more, the node first exports groups that have stopped making progress, \
         then other groups with members, and then the groups that committed most recently.";
    GROUP_UNREAD = "duramen_group_unread_records" Gauge "{record}" ["group", "topic"]
        "Stored records that a group has yet to read. Unlike `duramen_group_lag_records`, this metric also covers \
         partitions in which the group has never committed an offset, and counts all their records as unread. Records \
         that retention has removed are not counted.";
    GROUP_OLDEST_UNREAD = "duramen_group_oldest_unread_seconds" Gauge "s" ["group", "topic"]
        "Age of a group's oldest unread record, based on the record's timestamp. The value is 0 if the group has read \
         every record.";
    GROUPS_OMITTED = "duramen_groups_omitted" Gauge "{group}" []
        "Groups that this node coordinates but omits from the lag metrics, which are limited to 1000 series each.";
    SHARE_IN_FLIGHT = "duramen_share_group_in_flight_records" Gauge "{record}" ["group", "topic"]
        "Records that members of a share group have acquired but not yet acknowledged.";
    SHARE_REDELIVERED = "duramen_share_group_redeliveries_total" Counter "{record}" ["group", "topic"]
        "Number of times that a share group delivered a record again after its first delivery. If another node \
         becomes the group's coordinator, that node continues the count.";
    SHARE_DROPPED = "duramen_share_group_dropped_records_total" Counter "{record}" ["group", "topic"]
        "Records that a share group dropped because they reached the maximum number of delivery attempts. If another \
         node becomes the group's coordinator, that node continues the count.";

    TRANSACTIONS = "duramen_transactions_total" Counter "{transaction}" ["outcome"]
        "Transactions that this node has ended as their coordinator, by outcome: committed, aborted, timed_out, or \
         fenced (by a new producer).";
    TRANSACTIONS_UNFINISHED = "duramen_transactions_unfinished" Gauge "{transaction}" []
        "Transactions coordinated by this node that are still open or are waiting for their commit or abort markers \
         to be written.";
    TRANSACTION_OLDEST = "duramen_transaction_oldest_seconds" Gauge "s" []
        "Age of the oldest unfinished transaction that this node coordinates.";
    TRANSACTIONAL_IDS = "duramen_transactional_ids" Gauge "{id}" []
        "Transactional ids that this node coordinates.";

    QUEUE_MESSAGES = "duramen_queue_messages" Gauge "{message}" ["namespace", "state"]
        "Work queue messages by state: ready, delayed, leased or dead. A node counts only the queue shards \
         (partitions of the work queue) that it leads.";
    QUEUE_READY_FOR = "duramen_queue_ready_seconds" Gauge "s" ["namespace"]
        "How long the next message due for delivery in a work queue namespace has been waiting for a worker.";
    QUEUE_BACKLOG = "duramen_queue_backlog_messages" Gauge "{message}" ["namespace", "queue", "state"]
        "Messages in each queue by state: ready, delayed, leased or dead. A node counts only the queue shards \
         (partitions of the work queue) that it leads, and reports at most 200 queues. If there are more queues, the \
         node selects up to 100 that have the most dead letters, and fills the remaining places with those that have \
         the most messages. An empty queue has no series.";
    QUEUE_BACKLOG_READY_FOR = "duramen_queue_backlog_ready_seconds" Gauge "s" ["namespace", "queue"]
        "How long the next message due for delivery in a queue has been waiting for a worker.";
    QUEUE_BACKLOG_OMITTED = "duramen_queue_backlog_omitted_queues" Gauge "{queue}" []
        "Non-empty queues that this node omits from its per-queue metrics, which are limited to 200 queues.";

    BACKUP_AGE = "duramen_backup_age_seconds" Gauge "s" []
        "Age of the last complete backup that this node took part in. The age is measured from the point in time to \
         which the backup would restore the data. The metric is absent until the first backup completes.";
    BACKUP_HOLDS = "duramen_backup_holds" Gauge "{backup}" []
        "Backups in progress. While a backup is in progress, the node suspends retention and compaction.";

    PLUGIN_REQUESTS = "duramen_plugin_requests_total" Counter "{request}" ["plugin", "outcome"]
        "Produce requests submitted to a plugin, by outcome: the plugin accepted the request, rejected it, or was \
         unavailable.";
    ALERTS = "duramen_alerts" Gauge "{alert}" ["kind"]
        "Active alerts with the severity `page`, which means that an operator must act immediately. The metric also \
         includes four kinds of alert whose severity is only `warning`: `lagging_follower`, `flood`, `restarts` and \
         `dead_letters`.";
    WARNINGS = "duramen_warnings" Gauge "{alert}" ["kind"]
        "Active alerts with the severity `warning`.";
    ALERT_CULPRIT = "duramen_alert_culprit" Gauge "1" ["kind", "node", "name", "topic", "group", "queue"]
        "Identifies each node, topic, group or queue that an active alert is about; the value is always 1. If the \
         alert is about an unreachable or lagging node, the labels `node` and `name` identify that node. For all other \
         alerts, they identify the reporting node. Each kind of alert has at most 100 series, plus one series labelled \
         `(other)` for the rest.";
    DISK_FREE = "duramen_disk_free_bytes" Gauge "By" []
        "Free space on the disk that holds the data directory, including the space reserved by \
         `log.reserve_free_bytes`.";
    TAPS = "duramen_taps_open" Gauge "{tap}" []
        "Open sessions of `duramen tap`, the command that shows messages between the node's components.";
    TAPS_DROPPED = "duramen_tap_dropped_messages_total" Counter "{message}" []
        "Messages omitted from the output of `duramen tap` because the session's buffer was full.";
    LINES_DROPPED = "duramen_logger_dropped_lines_total" Counter "{line}" []
        "Log lines dropped because standard error was read too slowly.";
    UNLOGGED = "duramen_logger_unlogged_messages_total" Counter "{message}" []
        "Messages between the node's internal components (actors) that were not logged because the logging rate limit \
         was exceeded.";
    SPANS_EXPORTED = "duramen_telemetry_exported_spans_total" Counter "{span}" []
        "Spans exported to a collector or a debug file.";
    SPANS_DROPPED = "duramen_telemetry_dropped_spans_total" Counter "{span}" []
        "Spans dropped because the export queue was full or no collector accepted them.";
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
