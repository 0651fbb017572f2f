//! The settings of a node, each declared once; `declare.rs` explains the syntax. A setting of section `log` is also a
//! topic setting if `cluster/check.rs` in the `metadata` crate accepts its name.

use super::{
    ByteSize, ClientCertificates, CommandLine, GossipKey, HostPort, KafkaAddr, KafkaListener,
    Labels, LogFormat, PluginsByName, SettingValue, StoreEndpoint, UnavailablePluginPolicy, Url,
};
use crate::logger::LevelSpec;
use duramen_model::Durability;
use duramen_store::{Location, Secret};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

settings! {
    Settings {
        /// The directory for everything that the node stores. A relative path begins where the node is started.
        data_dir: PathBuf = "./duramen-data".into();
        /// Allows addresses that other machines can reach although there are no certificates (section tls) or, for
        /// gossip, no gossip.key. Nothing is then encrypted, and clients are not authenticated.
        insecure_listen: bool = false;
    }

    /// The node's name, labels and threads.
    #[derive(Eq)]
    node: NodeSettings {
        /// The node's name in commands, logs and certificates; none: the host's name.
        name: Option<String> = None;
        /// Labels of the node, such as `rack=a`. Replicas of a partition are placed on different racks if possible.
        labels: Labels = Labels::default();
        /// Threads that share the node's partitions and its gRPC and Kafka connections; none: half of the processors
        /// that the process may use, from 1 to 8.
        shards: Option<u32> = None, in 1..=64;
        /// Size of the file BALLAST in the data directory. If another program fills the disk, the node shrinks that
        /// file in order to delete records and topics; 0: no such file.
        ballast_bytes: ByteSize = mib(8), in ByteSize(0)..=gib(64);
    }

    /// The gRPC front end.
    #[derive(Eq)]
    rpc: RpcSettings {
        /// The address on which the node serves gRPC. Port 0 takes a free one and writes it to ports.json in the data
        /// directory.
        addr: SocketAddr = local(8400);
        /// gRPC connections that may be open at once. At the limit a new one closes an idle one; if none is idle, the
        /// new one is refused.
        connections_max: u32 = 1024, in 1..=65_536;
        /// Calls that may be open at once on one gRPC connection.
        streams_max: u32 = 128, in 1..=65_536;
        /// Calls of clients that may be open at once on all gRPC connections. At the limit a connection may still
        /// have eight.
        calls_max: u32 = 1024, in 1..=1_048_576;
        /// Largest gRPC message accepted. Must be at least 64KiB larger than log.batch_bytes_max.
        message_bytes_max: ByteSize = mib(17), in kib(1)..=gib(1);
        /// Batches on one stream that may wait for their answer before the node stops reading from the stream.
        outstanding_batches_max: u32 = 16, in 1..=4096;
        /// Forwards records that clients append to the node that leads their partition; false: rejects them and names
        /// that node.
        forward: bool = true;
        /// Longest time that a request waits for its answer, unless the client sets a shorter one.
        request_deadline: Duration = secs(30), in ms(1)..=hours(1);
        /// Time without a call after which a client is asked to close its gRPC connection.
        idle_timeout: Duration = secs(300), in secs(1)..=days(1);
    }

    /// The HTTP front end.
    #[derive(Eq)]
    http: HttpSettings {
        /// The address on which the node serves HTTP. Port 0 takes a free one and writes it to ports.json in the data
        /// directory.
        addr: SocketAddr = local(8080);
        /// Largest request body accepted.
        body_bytes_max: ByteSize = mib(16), in kib(1)..=gib(1);
        /// HTTP connections that may be open at once. At the limit a new one closes an idle one; if none is idle, the
        /// new one is refused.
        connections_max: u32 = 256, in 1..=65_536;
        /// Further names by which browsers may reach this node while it has neither TLS nor access control, such as
        /// that of a proxy. Addresses, names without a dot, node.name and advertised names always work.
        host_names: Vec<String> = Vec::new();
    }

    /// The port for Kafka's clients.
    #[derive(Eq)]
    kafka: KafkaSettings {
        /// The address on which the node serves Kafka's clients; none: nowhere. auto: 127.0.0.1:9092, or a free port if
        /// that one is taken, which is written to ports.json in the data directory.
        addr: KafkaAddr = KafkaAddr::Auto;
        /// The address at which Kafka's clients reach this node; none: the one that each client used.
        advertised_addr: Option<HostPort> = None, applies OnSighup;
        /// Up to four further addresses for Kafka's clients, each as NAME=ADDRESS or NAME=ADDRESS@ADVERTISED, such as
        /// `outside=0.0.0.0:9094@localhost:19092`. A client gets the address of each node's listener with that name.
        listeners: Vec<KafkaListener> = Vec::new();
        /// Connections of Kafka's clients that may be open at once. At the limit a new one closes an idle one; if none
        /// is idle, the new one is refused.
        connections_max: u32 = 1024, in 1..=65_536;
        /// Creates a topic when a Kafka client first produces to it. auto: only if kafka.addr and all listeners are
        /// loopback addresses.
        auto_create_topics: Option<bool> = None;
        /// Partitions of a topic that a Kafka client creates by using it, or without saying how many. Kafka's
        /// num.partitions.
        num_partitions: u32 = 1, in 1..=10_000;
        /// An empty classic group waits until no further member has joined for so long, before it assigns partitions.
        /// Kafka's group.initial.rebalance.delay.ms.
        group_initial_rebalance_delay: Duration = ms(100), in secs(0)..=secs(300);
        /// A consumer with group.protocol=consumer is removed from its group after so long without a heartbeat. It sends
        /// one nine times as often, and at least every 5s. Classic consumers choose their own.
        group_session_timeout: Duration = secs(45), in secs(1)..=secs(1800);
        /// Has an older client repeat an EndTxn that comes on a connection which it has not used in the transaction.
        /// false: KafkaJS commits after a lost connection, but a delayed EndTxn can end the next transaction, as in Kafka.
        reject_late_end_txn: bool = true;
        /// Largest request of a Kafka client. All requests together take at most twice as much memory, or 64MiB;
        /// further ones wait. While this has its default, a larger rpc.message_bytes_max raises it.
        request_bytes_max: ByteSize = mib(100), in kib(64)..=gib(1);
        /// Lets `duramen fault add` make requests of Kafka's clients fail, for tests. Without access control, everyone
        /// who reaches the node can then do so.
        allow_faults: bool = false;
    }

    /// The DNS front end.
    #[derive(Eq)]
    dns: DnsSettings {
        /// The address on which the node answers DNS queries, by UDP and TCP; none: nowhere. Port 0 takes a free one
        /// and writes it to ports.json in the data directory.
        addr: Option<SocketAddr> = None;
        /// The file with records of your own, such as `db.example.net. 10.0.0.7`; none: there are none.
        records: Option<PathBuf> = None, applies OnFileChange;
        /// The DNS server that is asked for all other names, such as `10.0.0.1:53`; none: they are refused.
        upstream: Option<SocketAddr> = None;
        /// Asks dns.upstream for clients on other machines too. Everyone who reaches dns.addr can then use this node
        /// as a resolver.
        open_recursion: bool = false;
        /// Queries that each other machine can send in a second. Further ones get no answer.
        queries_per_second: u32 = 1000, in 1..=1_000_000;
        /// Allows an address that other machines can reach, although DNS is neither encrypted nor authenticated. The
        /// setting insecure_listen allows it too.
        insecure_listen: bool = false;
    }

    /// TLS certificates. A file that is set by itself takes precedence over the one in `dir`.
    #[derive(Eq)]
    tls: TlsSettings {
        /// The directory with ca.pem, node.pem, node-key.pem and, optionally, crl.pem, as `duramen tls init` makes
        /// them; none: only the files named below. With certificates the ports for clients are encrypted.
        dir: Option<PathBuf> = None, applies OnFileChange;
        /// Whether clients must present a certificate of the CA. optional: they may sign in with a password or a token
        /// instead; this needs access.enabled. Nodes always need their certificates.
        client_certificates: ClientCertificates = ClientCertificates::Required;
        /// The CA whose certificates are trusted; none: ca.pem in tls.dir.
        ca_file: Option<PathBuf> = None, applies OnFileChange;
        /// The certificate that the node presents; none: node.pem in tls.dir.
        cert_file: Option<PathBuf> = None, applies OnFileChange;
        /// The private key of tls.cert_file; none: node-key.pem in tls.dir.
        key_file: Option<PathBuf> = None, applies OnFileChange;
        /// The list of revoked certificates; none: crl.pem in tls.dir, if it exists.
        crl_file: Option<PathBuf> = None, applies OnFileChange;
        /// The CA that is trusted when this node connects to others; none: the same as for clients.
        peer_ca_file: Option<PathBuf> = None, applies OnFileChange;
        /// The certificate that the node presents when it connects to others; none: the same as for clients.
        peer_cert_file: Option<PathBuf> = None, applies OnFileChange;
        /// The private key of tls.peer_cert_file.
        peer_key_file: Option<PathBuf> = None, applies OnFileChange;
        /// How long connections may stay open after the node's certificate or its CAs were replaced. A connection
        /// whose certificate was revoked is closed at once.
        rotation_grace: Duration = secs(30), in ms(100)..=days(1);
    }

    /// Access control.
    #[derive(Eq)]
    access: AccessSettings {
        /// Denies what the cluster's policy does not permit, even while the cluster has access control off (`duramen
        /// acl off`).
        enabled: bool = false;
        /// Subjects that may do everything on this node, for example to write the first policy or repair a broken
        /// one. Each is the name of one client; `*` and roles are not accepted.
        admins: Vec<String> = Vec::new();
        /// A cluster that this node founds begins with access control on (`duramen acl on`), and with a rule that
        /// permits this client everything; none: it begins with access control off. It changes no existing cluster.
        first_admin: Option<String> = None;
        /// A casbin model. With access.policy_file it applies on this node in addition to the cluster's policy; the
        /// object of every request is `*`.
        model_file: Option<PathBuf> = None, applies OnFileChange;
        /// The casbin policy for access.model_file. While one of the two files cannot be used, everything is denied.
        policy_file: Option<PathBuf> = None, applies OnFileChange;
        /// Copies the audit log (denied requests and administrative acts) to the topic `_audit` while access control
        /// is on. The node's own audit files are written in any case.
        audit_topic: bool = true;
        /// If the node cannot confirm for this long that it has the cluster's newest policy, for example because it
        /// is cut off, it denies all requests; none: it continues with the policy that it has.
        // The default is longer than elections and restarts take, but short enough for users who rely on a policy
        // change.
        stale_after: Option<Duration> = Some(secs(10)), in secs(1)..=hours(1);
        /// The keys that verify tokens, as a JSON Web Key Set (`duramen token keys`); none: no tokens are accepted.
        token_keys_file: Option<PathBuf> = None, applies OnFileChange;
        /// The issuer that tokens must have.
        token_issuer: String = "duramen".into();
        /// The audience that tokens must have.
        token_audience: String = "duramen".into();
        /// How far the clocks of a token's issuer and of this node may differ.
        token_leeway: Duration = secs(30), in secs(0)..=hours(1);
    }

    /// The commit log.
    log: LogSettings {
        /// Where a record must be before it is acknowledged. fsync: on stable storage. os: in the operating system's
        /// memory. interval: as os, with a sync every log.sync_interval.
        durability: Durability = Durability::Fsync;
        /// Time between syncs if log.durability is interval.
        sync_interval: Duration = secs(1), in ms(1)..=hours(1);
        /// Largest record batch. Must be at least 4KiB larger than log.record_bytes_max.
        batch_bytes_max: ByteSize = mib(16), in kib(1)..=gib(1);
        /// Largest record: key, value and headers together.
        record_bytes_max: ByteSize = mib(8), in ByteSize(1)..=gib(1);
        /// A segment file is closed at this size. Must be at least 4KiB larger than log.batch_bytes_max.
        segment_bytes_max: ByteSize = mib(256), in kib(64)..=gib(64);
        /// A segment file is closed at this age, because only closed ones can be removed; none: half of
        /// log.retention_age, or no limit if that is none too.
        segment_age_max: Option<Duration> = None, in secs(1)..=days(3650);
        /// The oldest closed segments of a partition are removed while its log is larger than this; none: no limit.
        retention_bytes: Option<ByteSize> = None, in kib(1)..=gib(1 << 30);
        /// Closed segments are removed when their newest record is older than this; none: no limit.
        retention_age: Option<Duration> = None, in secs(1)..=days(36_500);
        /// Writes are rejected while less disk space than this is free. Reads continue.
        reserve_free_bytes: ByteSize = mib(16), in ByteSize(0)..=gib(1 << 20);
        /// The most disk space for the journal, in which one sync serves many partitions; 0: each syncs by itself.
        journal_bytes: ByteSize = mib(256), in ByteSize(0)..=gib(8);
        /// The journal erases its copies of records at this age, so that deleted records do not stay readable there.
        journal_age_max: Duration = secs(600), in secs(1)..=days(365);
        /// Before a small flush the node waits for this share of the usual number of requests, so that one flush
        /// serves more of them; 0: it never waits.
        gather_fraction: f64 = 0.9, in 0.0..=1.0;
        /// Longest wait for log.gather_fraction.
        gather_wait_max: Duration = ms(1), in ms(0)..=ms(100);
        /// The plugins that check and change records before they are stored, in this order. Usually set for one topic.
        plugins: Vec<String> = Vec::new();
        /// How long each plugin may take for the records of one request. After that it counts as unavailable.
        plugin_deadline: Duration = secs(5), in ms(1)..=hours(1);
        /// What happens to records while a plugin is unavailable. reject: the producer gets an error that it can retry.
        /// skip: they are stored without that plugin.
        plugin_unavailable: UnavailablePluginPolicy = UnavailablePluginPolicy::Reject;
    }

    /// Tables: topics with key_index=true.
    #[derive(Eq)]
    tables: TableSettings {
        /// Memory for the indexes of all tables on this node; a key takes up to 64 bytes. Beyond it the largest index is
        /// given up: reads of its partition search the records, and conditional writes are rejected.
        index_bytes_max: ByteSize = gib(1), in kib(64)..=gib(1 << 10);
    }

    /// Plugins.
    #[derive(Eq)]
    plugins: PluginSettings {
        /// Plugins that the node starts, restarts and stops, each as `NAME=PROGRAM ARGUMENTS`.
        programs: PluginsByName<CommandLine> = PluginsByName::default();
        /// Plugins that something else runs, each as `NAME=HOST:PORT`. The connection is not encrypted.
        servers: PluginsByName<HostPort> = PluginsByName::default();
        /// How long a program may take to print its address.
        start_timeout: Duration = secs(10), in ms(100)..=hours(1);
        /// How often a program is restarted within supervision.window. If it ends once more, it is taken out of service.
        restarts_max: u32 = 10, in 0..=1000;
    }

    /// Checks of stored files for damage.
    #[derive(Eq)]
    check: CheckSettings {
        /// How often the node begins to read all its files in the background; none: never.
        interval: Option<Duration> = Some(days(7)), in secs(1)..=days(3650);
        /// How fast the background check reads. The default reads 4.6TiB in a week.
        bytes_per_second: ByteSize = mib(8), in kib(64)..=gib(16);
        /// How fast `duramen partition check` reads, and the check of a file in which a reader has met an error.
        urgent_bytes_per_second: ByteSize = mib(256), in kib(64)..=gib(16);
    }

    /// Alerts.
    #[derive(Eq)]
    alerts: AlertSettings {
        /// Time between two measurements of each partition. Seven unusual ones out of eight raise an alert.
        interval: Duration = secs(2), in ms(50)..=hours(1);
        /// While the disk of this node is unusually slow, other nodes lead its partitions.
        hand_over_leadership: bool = false;
        /// While one client floods a partition, that client is slowed down.
        throttle_floods: bool = false;
        /// Once the node has taken part in a backup, it warns when the last one is older than this.
        backup_age_max: Duration = hours(26), in secs(1)..=hours(87_600);
    }

    /// Gossip between nodes.
    #[derive(Eq)]
    gossip: GossipSettings {
        /// The address on which the node exchanges gossip about the cluster's members, by TCP and UDP. Port 0 takes a
        /// free one.
        addr: SocketAddr = local(8401);
        /// The gossip address that other nodes should use; none: the one on which this node listens.
        advertise: Option<SocketAddr> = None;
        /// Gossip addresses of some members of a cluster. A node with an empty data directory joins them; if it has
        /// neither this list nor gossip.multicast, it founds a cluster.
        join: Vec<HostPort> = Vec::new();
        /// The key that encrypts gossip: 32 bytes as base64 or hexadecimal, the same on all nodes; none: gossip is
        /// not encrypted.
        key: Option<GossipKey> = None;
        /// Gossip connections that may be open at once. At the limit a new one closes the oldest that has not
        /// finished its message.
        connections_max: u32 = 32, in 4..=1024;
        /// Largest message on a gossip connection. 1MiB is enough for a thousand nodes.
        message_bytes_max: ByteSize = mib(1), in kib(64)..=mib(16);
        /// Longest time that a message on a gossip connection may take.
        message_timeout: Duration = secs(5), in ms(100)..=secs(60);
        /// The multicast group in which a node that knows no others looks for them, such as `239.255.84.0:8402`;
        /// none: it does not look.
        multicast: Option<SocketAddr> = None;
        /// The multicast group to which each round of gossip goes as one datagram, such as `239.255.84.0:8403`, the
        /// same on all nodes; none: a round goes to three nodes.
        multicast_rounds: Option<SocketAddr> = None;
    }

    /// Membership, elections and replication.
    #[derive(Eq)]
    cluster: ClusterSettings {
        /// The address at which clients and other nodes reach this one; none: the one on which it serves gRPC.
        advertise_rpc: Option<HostPort> = None;
        /// Names of the nodes that start a new cluster, so that all nodes can have the same gossip.join. The first of
        /// them founds the cluster when it sees all the others, and no member of an existing cluster.
        founders: Vec<String> = Vec::new();
        /// The unit of time of elections and heartbeats.
        tick: Duration = ms(50), in ms(5)..=secs(10);
        /// Ticks without a leader before a replica starts an election. Each replica adds up to as many again, at
        /// random.
        election_ticks: u32 = 10, in 3..=1000;
        /// Ticks between two heartbeats of a leader.
        heartbeat_ticks: u32 = 2, in 1..=100;
        /// Once a write or sync has been pending for this long, the node gives up every leadership that other nodes
        /// can take without it.
        disk_stall_after: Duration = secs(5), in ms(100)..=hours(1);
        /// A node that was away for this long is removed from the cluster, and other nodes get its replicas; none:
        /// only an operator removes nodes.
        remove_dead_after: Option<Duration> = None, in secs(10)..=days(365);
        /// Replicas of each partition of a new topic, unless the request that creates it says how many. With fewer
        /// nodes, each has one until more nodes join.
        replication_factor: u32 = 3, in 1..=7;
    }

    /// The queues of messages to other nodes.
    #[derive(Eq)]
    replicator: ReplicatorSettings {
        /// Bytes of messages that may wait for one other node. Further ones are dropped and sent again later. Must be
        /// at least 64KiB larger than log.batch_bytes_max.
        queue_bytes_max: ByteSize = mib(32), in mib(1)..=gib(1);
        /// Messages that may wait for one other node. Further ones are dropped and sent again later.
        queue_messages_max: u32 = 4096, in 16..=1_000_000;
    }

    /// The object store to which tiered topics move their old records.
    #[derive(Eq)]
    store: StoreSettings {
        /// Where topics with local_retention keep their old records: `s3://BUCKET/PREFIX`, or an existing directory
        /// that all nodes share. It must be the same on all nodes; none: no tiering. Backups do not use it.
        url: Option<Location> = None;
        /// The server of the bucket, such as `https://s3.example.com`. With `http://`, nothing is encrypted; none:
        /// AWS_ENDPOINT_URL, or else Amazon's.
        endpoint: Option<StoreEndpoint> = None;
        /// The region of the bucket; none: AWS_REGION, or else us-east-1.
        region: Option<String> = None;
        /// Names the bucket in the host and not in the path, as some servers demand.
        virtual_hosted: bool = false;
        /// The CAs of the server's certificate, in PEM; none: AWS_CA_BUNDLE, or else those that this machine trusts.
        ca_file: Option<PathBuf> = None;
        /// The id of the key for the bucket; none: store.access_key_id_file, or else AWS_ACCESS_KEY_ID.
        access_key_id: Option<Secret> = None;
        /// A file with the id of the key.
        access_key_id_file: Option<PathBuf> = None;
        /// The secret key for the bucket; none: store.secret_access_key_file, or else AWS_SECRET_ACCESS_KEY.
        secret_access_key: Option<Secret> = None;
        /// A file with the secret key.
        secret_access_key_file: Option<PathBuf> = None;
        /// Without keys, gets those of the machine's or pod's role from STS, the container's credentials endpoint or
        /// the cloud's metadata address. Otherwise the node never asks them.
        cloud_role: bool = false;
    }

    /// Limits on waiting requests, checked before a request is queued.
    #[derive(Eq)]
    admission: AdmissionSettings {
        /// Requests that may wait for one partition. Further ones are rejected as overload.
        messages_max: u32 = 8192, in 1..=1_048_576;
        /// Bytes of requests that may wait for one partition. Must be at least log.batch_bytes_max.
        bytes_max: ByteSize = mib(64), in kib(1)..=gib(64);
        /// Bytes of incomplete requests of all clients together. Above the limit the oldest is rejected. Must be at
        /// least 64KiB larger than rpc.message_bytes_max and http.body_bytes_max.
        incoming_bytes_max: ByteSize = mib(18), in mib(1)..=gib(64);
        /// Workers of the queue that may wait at the gRPC port, and as many at the HTTP port. Once a namespace exists,
        /// their connections and calls come on top of connections_max and rpc.calls_max.
        workers_max: u32 = 4096, in 0..=65_536;
    }

    /// What each client can append and read at this node in a second.
    #[derive(Eq)]
    quota: QuotaSettings {
        /// Requests to append or read records that each client can make at this node in a second; none: no limit.
        /// Further ones are rejected with the time to wait. Kafka's clients are slowed down instead.
        requests_per_second: Option<u32> = None, in 1..=1_000_000;
        /// Bytes of records that each client can append and read at this node in a second; none: no limit. Beyond
        /// that, requests are rejected with the time to wait. Open reads and Kafka's clients are slowed down instead.
        bytes_per_second: Option<ByteSize> = None, in kib(1)..=gib(1);
    }

    /// Restarts of failed parts.
    #[derive(Eq)]
    supervision: SupervisionSettings {
        /// How often a failed part of the node, such as a partition, is restarted within supervision.window. If it
        /// fails once more, it is taken out of service.
        restarts_max: u32 = 3, in 0..=1000;
        /// The time over which restarts are counted.
        window: Duration = secs(60), in secs(1)..=days(1);
        /// A part that makes no progress for this long counts as hung and is replaced.
        hang_after: Duration = secs(10), in ms(100)..=hours(1);
    }

    /// How the node stops.
    #[derive(Eq)]
    shutdown: ShutdownSettings {
        /// How long open requests may take to finish when the node stops.
        grace: Duration = secs(10), in secs(0)..=hours(1);
    }

    /// The log on standard error.
    #[derive(Eq)]
    logger: LoggerSettings {
        /// The log level, then levels for single actors and their messages, as in
        /// `info,partitions/*/log:trace,*/Append:debug`. Libraries are actors below library, as in
        /// `library/h2:debug`.
        spec: LevelSpec = LevelSpec::default(), applies OnSighup;
        /// The format of log lines: text, json or logfmt; auto: text on a terminal, json otherwise.
        format: LogFormat = LogFormat::Auto;
        /// Messages between actors that are logged per second at level trace. Further ones are only counted.
        messages_per_second_max: u32 = 4_000, in 10..=10_000_000;
    }

    /// The record of handled messages.
    #[derive(Eq)]
    recorder: RecorderSettings {
        /// Messages that are remembered of each actor, for crash reports and `duramen tap`.
        messages_max: u32 = 256, in 16..=65_536;
    }

    /// Crash reports, in the data directory.
    #[derive(Eq)]
    crash: CrashSettings {
        /// Crash reports that are kept. The oldest are removed first.
        reports_max: u32 = 50, in 1..=10_000;
        /// Bytes of crash reports that are kept. The oldest are removed first.
        bytes_max: ByteSize = mib(16), in mib(1)..=gib(1);
    }

    /// The export of metrics and traces, besides `/metrics`.
    telemetry: TelemetrySettings {
        /// The OpenTelemetry collector that receives metrics and traces by OTLP over gRPC, such as
        /// `http://127.0.0.1:4317`; none: nothing is sent.
        otlp_endpoint: Option<Url> = None;
        /// Share of the requests without a trace context that are traced. For the others the client decides.
        traces_ratio: f64 = 0.01, in 0.0..=1.0;
        /// Time between two exports of all metrics to the collector or to telemetry.debug_dir.
        metrics_interval: Duration = secs(10), in ms(100)..=hours(1);
        /// The directory for files with all metrics and traces (`metrics-*.log`, `traces-*.log`), to read them
        /// without a collector; none: no files.
        debug_dir: Option<PathBuf> = None;
    }
}

fn local(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

const fn secs(count: u64) -> Duration {
    Duration::from_secs(count)
}

const fn hours(count: u64) -> Duration {
    secs(count * 3600)
}

const fn days(count: u64) -> Duration {
    hours(count * 24)
}

const fn kib(count: u64) -> ByteSize {
    ByteSize(count << 10)
}

const fn mib(count: u64) -> ByteSize {
    kib(count << 10)
}

const fn gib(count: u64) -> ByteSize {
    mib(count << 10)
}
