//! The settings of a node, each declared once; `declare.rs` explains the syntax. A setting of section `log` is also a
//! topic setting if `cluster/check.rs` in the `metadata` crate accepts its name.

use super::{
    ByteSize, ClientCertificates, CommandLine, GossipKey, HostPort, IssuerUrl, KafkaAddr,
    KafkaListener, Labels, LogFormat, Named, StoreEndpoint, Url, Value, WhenUnavailable,
};
use crate::logger::LevelSpec;
use duramen_model::Durability;
use duramen_store::{Location, Secret};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

settings! {
    Settings {
        /// Directory for all of the node's data. A relative path is resolved against the node's working directory.
        data_dir: PathBuf = "./duramen-data".into();
        /// Allows the node to serve other machines without encryption or authentication. If false, a listen address
        /// that other machines can reach requires TLS certificates (section tls), or gossip.key in the case of the
        /// gossip address.
        insecure_listen: bool = false;
    }

    /// The node's name, labels and threads.
    #[derive(Eq)]
    node: NodeSettings {
        /// Name of the node in commands, logs and certificates. If none, the host name is used.
        name: Option<String> = None;
        /// Labels of the node, such as `rack=a`. Replicas of a partition are placed on different racks if possible.
        labels: Labels = Labels::default();
        /// Number of threads that run the node's partitions and its gRPC and Kafka connections. If none, the node uses
        /// half the number of available CPUs, but at least 1 and at most 8.
        shards: Option<u32> = None, in 1..=64;
        /// Size of the file BALLAST, which reserves space in the data directory. If another program fills the disk, the
        /// node shrinks this file so that it can still delete records and topics. 0 disables the file.
        ballast_bytes: ByteSize = mib(8), in ByteSize(0)..=gib(64);
        /// Memory budget for requests, responses, replication, caches, table indexes and the state of the work queue
        /// and other services. If none, it is 60% of the memory limit of the node's cgroup, or of the machine's memory.
        /// The process needs further memory beyond its budget.
        memory_bytes: Option<ByteSize> = None, in mib(16)..=gib(1 << 14);
    }

    /// The gRPC front end.
    #[derive(Eq)]
    rpc: RpcSettings {
        /// Listen address for gRPC. With port 0, the node picks a free port and writes it to ports.json in the data
        /// directory.
        addr: SocketAddr = local(8400);
        /// Maximum number of open gRPC connections. At the limit, a new connection replaces an idle one, or is refused
        /// if none is idle.
        connections_max: u32 = 1024, in 1..=65_536;
        /// Maximum number of concurrent calls on one gRPC connection.
        streams_max: u32 = 128, in 1..=65_536;
        /// Maximum number of concurrent client calls across all gRPC connections. As an exception, a connection with
        /// fewer than eight open calls may start another even when this limit is reached.
        calls_max: u32 = 1024, in 1..=1_048_576;
        /// Largest gRPC message accepted. Must be at least 64KiB larger than log.batch_bytes_max.
        message_bytes_max: ByteSize = mib(17), in kib(1)..=gib(1);
        /// Maximum number of record batches on one gRPC stream that the node has received but not yet responded to. At
        /// the limit, the node stops reading from the stream.
        outstanding_batches_max: u32 = 16, in 1..=4096;
        /// Forwards appended records to the leader of their partition. If false, a node that is not the leader rejects
        /// them with an error that names the leader.
        forward: bool = true;
        /// Maximum time that a request waits for its response, unless the client sets a shorter deadline.
        request_deadline: Duration = secs(30), in ms(1)..=hours(1);
        /// Time without a call after which a client is asked to close its gRPC connection.
        idle_timeout: Duration = secs(300), in secs(1)..=days(1);
    }

    /// The HTTP front end.
    #[derive(Eq)]
    http: HttpSettings {
        /// Listen address for HTTP. With port 0, the node picks a free port and writes it to ports.json in the data
        /// directory.
        addr: SocketAddr = local(8080);
        /// Largest request body accepted.
        body_bytes_max: ByteSize = mib(16), in kib(1)..=gib(1);
        /// Maximum number of open HTTP connections. At the limit, a new connection replaces an idle one, or is refused
        /// if none is idle.
        connections_max: u32 = 256, in 1..=65_536;
        /// Additional host names, such as a proxy's, by which clients may reach this node. The node only checks the
        /// host name if it has neither TLS nor access control. It always accepts IP addresses, names without a dot,
        /// node.name and its advertised names.
        host_names: Vec<String> = Vec::new();
    }

    /// The Kafka front end.
    #[derive(Eq)]
    kafka: KafkaSettings {
        /// Listen address for Kafka clients; none disables it. With auto, the node uses 127.0.0.1:9092. If that port is
        /// taken, it picks a free one and writes it to ports.json in the data directory.
        addr: KafkaAddr = KafkaAddr::Auto;
        /// Address that this node advertises to Kafka clients. If none, each client is given the address that it
        /// connected to.
        advertised_addr: Option<HostPort> = None, applies OnSighup;
        /// Up to four additional listeners for Kafka clients, each as NAME=ADDRESS or NAME=ADDRESS@ADVERTISED, such as
        /// `outside=0.0.0.0:9094@localhost:19092`. As in Kafka, a client that connects to the listener `outside` is
        /// directed to the `outside` listeners of the other nodes.
        listeners: Vec<KafkaListener> = Vec::new();
        /// Maximum number of open connections from Kafka clients. At the limit, a new connection replaces an idle one,
        /// or is refused if none is idle. With 0, the node chooses between 1024 and 16384, according to its memory and
        /// its limit of open files.
        connections_max: u32 = 0, in 0..=65_536;
        /// Creates a topic when a Kafka client first produces to it. With auto, this is enabled only if kafka.addr and
        /// all listeners are loopback addresses.
        auto_create_topics: Option<bool> = None;
        /// Number of partitions of a topic that a Kafka client creates automatically or without a partition count.
        /// Corresponds to Kafka's num.partitions.
        num_partitions: u32 = 1, in 1..=10_000;
        /// Time that the first rebalance of an empty consumer group (group.protocol=classic) waits for more members to
        /// join. Each new member restarts the wait. Corresponds to Kafka's group.initial.rebalance.delay.ms.
        group_initial_rebalance_delay: Duration = ms(100), in secs(0)..=secs(300);
        /// Time without a heartbeat after which a consumer with group.protocol=consumer is removed from its group. The
        /// heartbeat interval is one ninth of this, and at most 5s. Classic consumers set their own timeout.
        group_session_timeout: Duration = secs(45), in secs(1)..=secs(1800);
        /// Guards against a delayed EndTxn request ending the producer's next transaction, which can happen with
        /// clients that predate KIP-890. If such a client sends EndTxn on a connection that it has not used during the
        /// transaction, the node rejects the first attempt with a retriable error. KafkaJS does not retry, so set this
        /// to false if KafkaJS must be able to commit after reconnecting.
        reject_late_end_txn: bool = true;
        /// Rejects a Kafka client's new value for a topic setting if it is outside the range that Apache Kafka allows.
        /// If false, the node accepts the value and logs a warning.
        reject_out_of_range_configs: bool = false;
        /// Maximum size of a Kafka request. Requests larger than 2MiB share a memory pool of twice this size, and wait
        /// while it is full. Smaller requests have a separate pool of 64MiB. If this setting is at its default and
        /// rpc.message_bytes_max is larger, that value is used instead.
        request_bytes_max: ByteSize = mib(100), in kib(64)..=gib(1);
        /// Allows `duramen fault add` to inject failures into Kafka requests, for testing. Without access control,
        /// anyone who can reach the node can then inject them.
        allow_faults: bool = false;
    }

    /// The DNS front end.
    #[derive(Eq)]
    dns: DnsSettings {
        /// Listen address for DNS queries over UDP and TCP; none disables DNS. With port 0, the node picks a free port
        /// and writes it to ports.json in the data directory.
        addr: Option<SocketAddr> = None;
        /// Optional file with custom DNS records, such as `db.example.net. 10.0.0.7`.
        records: Option<PathBuf> = None, applies OnFileChange;
        /// DNS server to which the node forwards queries for names that it does not serve itself, such as
        /// `10.0.0.1:53`. If none, those queries are refused.
        upstream: Option<SocketAddr> = None;
        /// Forwards queries from any machine to dns.upstream, instead of only those from this machine. Anyone who can
        /// reach dns.addr can then use this node as a resolver.
        open_recursion: bool = false;
        /// Maximum number of queries per second from each remote machine. Further queries are dropped.
        queries_per_second: u32 = 1000, in 1..=1_000_000;
        /// Allows a dns.addr that other machines can reach, although DNS is neither encrypted nor authenticated. The
        /// top-level setting insecure_listen also allows this.
        insecure_listen: bool = false;
    }

    /// TLS certificates. A setting for an individual file takes precedence over the file in `dir`.
    #[derive(Eq)]
    tls: TlsSettings {
        /// Directory with ca.pem, node.pem, node-key.pem and, optionally, crl.pem, as created by `duramen tls init`. If
        /// none, the files can be given individually, with tls.cert_file and the related settings. Configuring
        /// certificates enables TLS on the client ports.
        dir: Option<PathBuf> = None, applies OnFileChange;
        /// Whether clients must present a certificate signed by the CA. With optional, they may authenticate with a
        /// password or a token instead, which requires access.enabled. Nodes must always present a certificate.
        client_certificates: ClientCertificates = ClientCertificates::Required;
        /// Certificate of the trusted CA. If none, ca.pem in tls.dir is used.
        ca_file: Option<PathBuf> = None, applies OnFileChange;
        /// Certificate that the node presents. If none, node.pem in tls.dir is used.
        cert_file: Option<PathBuf> = None, applies OnFileChange;
        /// Private key of tls.cert_file. If none, node-key.pem in tls.dir is used.
        key_file: Option<PathBuf> = None, applies OnFileChange;
        /// Certificate revocation list. If none, crl.pem in tls.dir is used if it exists.
        crl_file: Option<PathBuf> = None, applies OnFileChange;
        /// CA that this node trusts when it connects to other nodes. If none, it trusts the same CA as for clients.
        peer_ca_file: Option<PathBuf> = None, applies OnFileChange;
        /// Certificate that this node presents when it connects to other nodes. If none, it presents the same
        /// certificate as to clients.
        peer_cert_file: Option<PathBuf> = None, applies OnFileChange;
        /// Private key of tls.peer_cert_file.
        peer_key_file: Option<PathBuf> = None, applies OnFileChange;
        /// Time that existing connections may stay open after the node's certificate or its CAs are replaced. A
        /// connection whose certificate is revoked is closed immediately.
        rotation_grace: Duration = secs(30), in ms(100)..=days(1);
    }

    /// Access control.
    #[derive(Eq)]
    access: AccessSettings {
        /// Enforces the cluster's ACLs on this node, even while access control is off for the cluster
        /// (`duramen acl off`). Requests that no ACL permits are denied.
        enabled: bool = false;
        /// Superusers of this node, who may do everything, such as write the first ACLs or repair broken ones. Each
        /// entry is the name of one client; `*` and roles are not accepted.
        admins: Vec<String> = Vec::new();
        /// Name of the client that administers a new cluster. If this node bootstraps a cluster, it turns access
        /// control on and adds an ACL that grants this client all permissions. If none, the new cluster starts with
        /// access control off. Has no effect on an existing cluster.
        first_admin: Option<String> = None;
        /// Model file for a local access policy (access.policy_file), in the format of the Casbin authorization
        /// library. A request to this node must pass both the local policy and the cluster's ACLs. The local policy
        /// cannot distinguish between topics, because the node passes `*` to Casbin in place of the topic name.
        model_file: Option<PathBuf> = None, applies OnFileChange;
        /// Casbin policy file for access.model_file. While either file is unusable, all requests are denied.
        policy_file: Option<PathBuf> = None, applies OnFileChange;
        /// Copies the audit log (denied requests and administrative actions) to the topic `_audit` while access control
        /// is on. The node always writes its local audit files.
        audit_topic: bool = true;
        /// Time after which the node denies all requests if it cannot confirm that it has the cluster's latest ACLs,
        /// for example during a network partition. If none, it keeps using the ACLs that it has.
        // The default is longer than elections and restarts take, but short enough for users who rely on a policy
        // change.
        stale_after: Option<Duration> = Some(secs(10)), in secs(1)..=hours(1);
        /// JSON Web Key Set with the keys that verify the tokens of access.token_issuer (see `duramen token keys`). If
        /// none, no such tokens are accepted.
        token_keys_file: Option<PathBuf> = None, applies OnFileChange;
        /// Issuer (the `iss` claim) of the tokens that access.token_keys_file verifies.
        token_issuer: String = "duramen".into();
        /// Audiences (the `aud` claim), of which an access token must have one.
        token_audience: Vec<String> = vec!["duramen".into()];
        /// Allowed clock skew between a token's issuer and this node.
        token_leeway: Duration = secs(30), in secs(0)..=hours(1);
        /// URL of an OpenID Connect provider, exactly as in its tokens' `iss` claim. The node fetches the provider's
        /// keys, follows their rotation, and accepts its tokens for access.token_audience.
        oidc_issuer: Option<IssuerUrl> = None;
        /// PEM file with the CAs for the certificate of access.oidc_issuer, which is read for each fetch. If none, the
        /// node uses the CAs that this machine trusts.
        oidc_ca_file: Option<PathBuf> = None;
        /// Claim that names the user in the tokens of access.oidc_issuer, with one list element for each level of
        /// nesting. The name gets the prefix `oidc:`.
        oidc_name_claim: Vec<String> = vec!["sub".into()];
        /// Claim that holds the audience in the tokens of access.oidc_issuer. Amazon Cognito's is client_id.
        oidc_audience_claim: String = "aud".into();
    }

    /// The commit log.
    log: LogSettings {
        /// Durability that a record must reach before it is acknowledged. fsync: on stable storage. os: in the
        /// operating system's page cache. interval: like os, with a sync every log.sync_interval.
        durability: Durability = Durability::Fsync;
        /// Time between syncs if log.durability is interval.
        sync_interval: Duration = secs(1), in ms(1)..=hours(1);
        /// Largest record batch. Must be at least 4KiB larger than log.record_bytes_max.
        batch_bytes_max: ByteSize = mib(16), in kib(1)..=gib(1);
        /// Largest record: key, value and headers together.
        record_bytes_max: ByteSize = mib(8), in ByteSize(1)..=gib(1);
        /// Size at which a segment file is closed (rolled). Must be at least 4KiB larger than log.batch_bytes_max.
        segment_bytes_max: ByteSize = mib(256), in kib(64)..=gib(64);
        /// Age at which a segment file is closed (rolled), so that retention can delete it. If none, half of
        /// log.retention_age is used. If both are none, segments are not closed because of their age.
        segment_age_max: Option<Duration> = None, in secs(1)..=days(3650);
        /// Size of a partition's log above which its oldest closed segments are deleted. If none, there is no limit.
        retention_bytes: Option<ByteSize> = None, in kib(1)..=gib(1 << 30);
        /// Retention time: a closed segment is deleted once its newest record is older than this. If none, there is no
        /// limit.
        retention_age: Option<Duration> = None, in secs(1)..=days(36_500);
        /// Minimum free disk space. Below it, writes are rejected and reads continue.
        reserve_free_bytes: ByteSize = mib(16), in ByteSize(0)..=gib(1 << 20);
        /// Maximum disk space for the journal, a shared write-ahead log that lets one sync cover many partitions. With
        /// 0, each partition syncs separately.
        journal_bytes: ByteSize = mib(256), in ByteSize(0)..=gib(8);
        /// Age at which the journal erases its copies of records, so that deleted records do not remain readable there.
        journal_age_max: Duration = secs(600), in secs(1)..=days(365);
        /// Size from which a write to a partition bypasses the journal and gets its own sync. A lower value saves disk
        /// bandwidth, because such data is written once instead of twice, but needs more I/O operations.
        journal_bypass_bytes: ByteSize = kib(256), in kib(4)..=kib(256);
        /// Controls group commit. The node briefly delays a small flush until the number of pending appends reaches
        /// this fraction of the recent peak of concurrent appends, so that one flush covers more of them. Partitions
        /// that share the journal and a shard thread count together. 0 disables the delay.
        gather_fraction: f64 = 0.9, in 0.0..=1.0;
        /// Maximum time that a flush waits for more requests (see log.gather_fraction). While several partitions are
        /// busy, a leader also gathers small requests until its previous write is replicated. 0 disables both waits.
        gather_wait_max: Duration = ms(1), in ms(0)..=ms(100);
        /// Plugins that validate and transform records before they are stored, applied in this order. Usually set per
        /// topic.
        plugins: Vec<String> = Vec::new();
        /// Maximum time that each plugin may take for the records of one request. A plugin that exceeds it is
        /// considered unavailable.
        plugin_deadline: Duration = secs(5), in ms(1)..=hours(1);
        /// Handling of records while a plugin is unavailable. reject: the producer gets a retriable error. skip: the
        /// records are stored without passing through that plugin.
        plugin_unavailable: WhenUnavailable = WhenUnavailable::Reject;
    }

    /// Tables: topics with key_index=true.
    #[derive(Eq)]
    tables: TableSettings {
        /// Maximum memory for the key indexes of all tables on this node. A key takes up to 64 bytes. Above the limit,
        /// the largest index is dropped: reads by key then scan that partition's records, and conditional writes to it
        /// are rejected. While this setting is at its default, the limit is at most 22% of node.memory_bytes.
        index_bytes_max: ByteSize = gib(1), in kib(64)..=gib(1 << 10);
    }

    /// Plugins.
    #[derive(Eq)]
    plugins: PluginSettings {
        /// Plugins that the node starts, restarts and stops, each as `NAME=PROGRAM ARGUMENTS`.
        programs: Named<CommandLine> = Named::default();
        /// Plugins that run as external servers, each as `NAME=HOST:PORT`. The connection is not encrypted.
        servers: Named<HostPort> = Named::default();
        /// Maximum time for a plugin program to print its address after it starts.
        start_timeout: Duration = secs(10), in ms(100)..=hours(1);
        /// Maximum number of restarts of a plugin program within supervision.window. If it exits again, it is taken out
        /// of service.
        restarts_max: u32 = 10, in 0..=1000;
    }

    /// Checks of stored files for corruption.
    #[derive(Eq)]
    check: CheckSettings {
        /// Interval at which the node starts a background check, which reads all of its files to detect corruption. If
        /// none, background checks are disabled.
        interval: Option<Duration> = Some(days(7)), in secs(1)..=days(3650);
        /// Read rate of the background check. The default reads 4.6TiB in a week.
        bytes_per_second: ByteSize = mib(8), in kib(64)..=gib(16);
        /// Read rate of `duramen partition check`, and of the check that follows a read error in a file.
        urgent_bytes_per_second: ByteSize = mib(256), in kib(64)..=gib(16);
    }

    /// Alerts.
    #[derive(Eq)]
    alerts: AlertSettings {
        /// Interval at which the node samples each partition's metrics to detect anomalies. An alert is raised when
        /// seven of the last eight samples are anomalous.
        interval: Duration = secs(2), in ms(50)..=hours(1);
        /// Transfers the leadership of this node's partitions to other nodes while its disk is unusually slow.
        hand_over_leadership: bool = false;
        /// Throttles the client that causes a `flood` alert (unusually heavy writes to a partition). A client is only
        /// throttled if it sends more than half of that partition's traffic.
        throttle_floods: bool = false;
        /// Age of the latest backup above which the node warns. Applies only once the node has taken part in a backup.
        backup_age_max: Duration = hours(26), in secs(1)..=hours(87_600);
        /// Also warns if the node has run for backup_age_max without ever taking part in a backup.
        expect_backups: bool = false;
    }

    /// Gossip between nodes.
    #[derive(Eq)]
    gossip: GossipSettings {
        /// Listen address for gossip about cluster membership, over TCP and UDP. With port 0, the node picks a free
        /// port.
        addr: SocketAddr = local(8401);
        /// Gossip address that this node advertises to other nodes. If none, the listen address is used.
        advertise: Option<SocketAddr> = None;
        /// Gossip addresses of some members of a cluster (seed nodes). A node with an empty data directory joins their
        /// cluster. If neither this list nor gossip.multicast is set, it bootstraps a new cluster.
        join: Vec<HostPort> = Vec::new();
        /// Encryption key for gossip: 32 bytes in base64 or hexadecimal, the same on all nodes. If none, gossip is not
        /// encrypted.
        key: Option<GossipKey> = None;
        /// Maximum number of open gossip connections. At the limit, a new connection replaces the oldest one that has
        /// not finished sending its message.
        connections_max: u32 = 32, in 4..=1024;
        /// Largest message on a gossip connection. 1MiB is enough for a thousand nodes.
        message_bytes_max: ByteSize = mib(1), in kib(64)..=mib(16);
        /// Timeout for a message on a gossip connection.
        message_timeout: Duration = secs(5), in ms(100)..=secs(60);
        /// Multicast group that a node uses to discover other nodes if it knows of none, such as `239.255.84.0:8402`.
        /// If none, multicast discovery is disabled.
        multicast: Option<SocketAddr> = None;
        /// Multicast group for the periodic gossip messages, such as `239.255.84.0:8403`, so that one datagram reaches
        /// all nodes. Must be the same on all nodes. If none, the node gossips with three nodes per round by unicast.
        multicast_rounds: Option<SocketAddr> = None;
    }

    /// Membership, elections and replication.
    #[derive(Eq)]
    cluster: ClusterSettings {
        /// gRPC address that this node advertises to clients and other nodes. If none, the gRPC listen address is used.
        advertise_rpc: Option<HostPort> = None;
        /// Names of the initial nodes of a new cluster. This lets all nodes start with the same gossip.join, which
        /// would otherwise have to be empty on one of them. The first node in the list bootstraps the cluster once it
        /// has found all the others, unless it finds a member of an existing cluster.
        founders: Vec<String> = Vec::new();
        /// Length of a Raft tick, the unit of time for elections and heartbeats.
        tick: Duration = ms(50), in ms(5)..=secs(10);
        /// Election timeout: the number of ticks without a leader before a replica starts an election. Each replica
        /// adds a random delay of up to the same number of ticks.
        election_ticks: u32 = 10, in 3..=1000;
        /// Ticks between two heartbeats of a leader.
        heartbeat_ticks: u32 = 2, in 1..=100;
        /// Time after which a pending read or write counts as a disk stall. The node then steps down as leader of each
        /// Raft group whose other replicas can continue without it.
        disk_stall_after: Duration = secs(5), in ms(100)..=hours(1);
        /// Time after which an unreachable node is removed from the cluster and its replicas are reassigned to other
        /// nodes. If none, only an operator removes nodes.
        remove_dead_after: Option<Duration> = None, in secs(10)..=days(365);
        /// Whether a node that replaces a lost one always has the same name, as in a Kubernetes StatefulSet. If false,
        /// a new node may be the replacement of any unreachable node, so it counts as caught up only once that node is
        /// back or its replicas have been restored.
        stable_names: bool = false;
        /// Default number of replicas per partition, for new topics that do not specify one. If the cluster has fewer
        /// nodes, each node holds one replica until more nodes join.
        replication_factor: u32 = 3, in 1..=7;
        /// Time for which a new cluster keeps a deleted topic, so that it can be undeleted. If none, a deleted topic is
        /// erased at once. Has no effect on an existing cluster, where `duramen cluster deletion-grace` sets it.
        first_deletion_grace: Option<Duration> = None, in secs(1)..=days(365);
    }

    /// The queues of messages to other nodes.
    #[derive(Eq)]
    replicator: ReplicatorSettings {
        /// Maximum total size of the messages queued for one other node. Further messages are dropped and resent later.
        /// Must be at least 64KiB larger than log.batch_bytes_max.
        queue_bytes_max: ByteSize = mib(32), in mib(1)..=gib(1);
        /// Maximum number of messages queued for one other node. Further messages are dropped and resent later.
        queue_messages_max: u32 = 4096, in 16..=1_000_000;
    }

    /// The object store to which tiered topics move their old records.
    #[derive(Eq)]
    store: StoreSettings {
        /// Object store for the old records of topics with local_retention (tiered storage): `s3://BUCKET/PREFIX`, or
        /// an existing directory that all nodes share. Must be the same on all nodes. If none, tiering is disabled.
        /// Backups do not use this setting.
        url: Option<Location> = None;
        /// S3 endpoint, such as `https://s3.example.com`. With `http://`, traffic is not encrypted. If none,
        /// AWS_ENDPOINT_URL is used, or else Amazon S3.
        endpoint: Option<StoreEndpoint> = None;
        /// Region of the bucket. If none, AWS_REGION is used, or else us-east-1.
        region: Option<String> = None;
        /// Puts the bucket name in the host name instead of the path (virtual-hosted style), as some servers require.
        virtual_hosted: bool = false;
        /// PEM file with the CAs that verify the endpoint's certificate. If none, AWS_CA_BUNDLE is used, or else the
        /// system's trusted CAs.
        ca_file: Option<PathBuf> = None;
        /// Access key ID for the bucket. If none, store.access_key_id_file is used, or else AWS_ACCESS_KEY_ID.
        access_key_id: Option<Secret> = None;
        /// File that contains the access key ID.
        access_key_id_file: Option<PathBuf> = None, applies OnFileChange;
        /// Secret access key for the bucket. If none, store.secret_access_key_file is used, or else
        /// AWS_SECRET_ACCESS_KEY.
        secret_access_key: Option<Secret> = None;
        /// File that contains the secret access key.
        secret_access_key_file: Option<PathBuf> = None, applies OnFileChange;
        /// If no keys are set, fetches credentials for the machine's or pod's role from STS, the container credentials
        /// endpoint or the instance metadata service. If false, the node never contacts these services.
        cloud_role: bool = false;
    }

    /// Limits on waiting requests, checked before a request is queued.
    #[derive(Eq)]
    admission: AdmissionSettings {
        /// Maximum number of requests queued for one partition. Further requests are rejected with an overload error.
        messages_max: u32 = 8192, in 1..=1_048_576;
        /// Maximum total size of the requests queued for one partition. Must be at least log.batch_bytes_max.
        bytes_max: ByteSize = mib(64), in kib(1)..=gib(64);
        /// Maximum total size of partially received requests across all clients. Above the limit, the oldest such
        /// request is rejected. Must be at least 64KiB larger than both rpc.message_bytes_max and http.body_bytes_max.
        incoming_bytes_max: ByteSize = mib(18), in mib(1)..=gib(64);
        /// Number of work queue workers that may wait for messages without counting towards rpc.connections_max,
        /// http.connections_max or rpc.calls_max. The gRPC and HTTP ports each get this allowance once a queue
        /// namespace exists. Further workers count as ordinary clients.
        workers_max: u32 = 4096, in 0..=65_536;
    }

    /// Per-client rate limits for appends and reads on this node.
    #[derive(Eq)]
    quota: QuotaSettings {
        /// Maximum number of append and read requests per second for each client on this node. Above the limit, Kafka
        /// clients are throttled, and other clients get an error that says when to retry. If none, there is no limit.
        requests_per_second: Option<u32> = None, in 1..=1_000_000;
        /// Maximum bytes of records per second that each client can append and read on this node. Above the limit,
        /// streaming reads and Kafka clients are throttled, and other requests get an error that says when to retry. If
        /// none, there is no limit.
        bytes_per_second: Option<ByteSize> = None, in kib(1)..=gib(1);
    }

    /// Restarts of failed actors.
    #[derive(Eq)]
    supervision: SupervisionSettings {
        /// Maximum number of restarts of a failed actor (a component of the node, such as a partition) within
        /// supervision.window. If it fails again, it is taken out of service.
        restarts_max: u32 = 3, in 0..=1000;
        /// Time window in which restarts are counted.
        window: Duration = secs(60), in secs(1)..=days(1);
        /// Time without progress after which an actor is considered hung and is replaced.
        hang_after: Duration = secs(10), in ms(100)..=hours(1);
    }

    /// Graceful shutdown.
    #[derive(Eq)]
    shutdown: ShutdownSettings {
        /// Time that in-flight requests are given to finish when the node shuts down. A node with many leaderships first
        /// gets as long to transfer them.
        grace: Duration = secs(10), in secs(0)..=hours(1);
    }

    /// The log on standard error.
    #[derive(Eq)]
    logger: LoggerSettings {
        /// Default log level, followed by overrides for individual actors and message types, as in
        /// `info,partitions/*/log:trace,*/Append:debug`. To set the level of a third-party library, use the path
        /// `library/NAME`, as in `library/h2:debug`.
        spec: LevelSpec = LevelSpec::default(), applies OnSighup;
        /// Format of log lines: text, json or logfmt. With auto, it is text on a terminal and json otherwise.
        format: LogFormat = LogFormat::Auto;
        /// Maximum number of messages between actors that are logged per second at level trace. Further messages are
        /// only counted.
        messages_per_second_max: u32 = 4_000, in 10..=10_000_000;
    }

    /// The history of the messages that each actor has handled.
    #[derive(Eq)]
    recorder: RecorderSettings {
        /// Number of recent messages that are recorded per actor, for crash reports and `duramen tap`.
        messages_max: u32 = 256, in 16..=65_536;
    }

    /// Crash reports, in the data directory.
    #[derive(Eq)]
    crash: CrashSettings {
        /// Maximum number of crash reports to keep. The oldest are deleted first.
        reports_max: u32 = 50, in 1..=10_000;
        /// Maximum total size of the crash reports to keep. The oldest are deleted first.
        bytes_max: ByteSize = mib(16), in mib(1)..=gib(1);
    }

    /// Export of metrics and traces, in addition to `/metrics`.
    telemetry: TelemetrySettings {
        /// OpenTelemetry collector that receives metrics and traces by OTLP over gRPC, such as `http://127.0.0.1:4317`.
        /// If none, nothing is sent.
        otlp_endpoint: Option<Url> = None;
        /// Fraction of requests to trace. A request that already carries a trace context follows the client's sampling
        /// decision instead.
        traces_ratio: f64 = 0.01, in 0.0..=1.0;
        /// Time between two exports of all metrics to the collector or to telemetry.debug_dir.
        metrics_interval: Duration = secs(10), in ms(100)..=hours(1);
        /// Directory to which all metrics and traces are written (`metrics-*.log`, `traces-*.log`), so that they can be
        /// read without a collector. If none, no files are written.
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
