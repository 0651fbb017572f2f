// Every path of the library of commit 3a22a1c that is released: the items of `node`, `wire::client`, `log`, `guards` and
// `testing`, and the types that they name. This file only has to compile.

#![allow(unused_imports)]

use duramen::access::{
    Action as _, Actions as _, BrokenPolicy as _, Denied as _, Effect as _, Gate as _, Judge as _,
    Law as _, Laws as _, Membership as _, Policy as _, PolicyError as _, Rule as _,
};
use duramen::actors::addresses::{
    AddressChanges as _, Addresses as _, LocalIdentity as _, Standing as _, Whereabouts as _,
};
use duramen::actors::control::{
    Answered as _, Answering as _, ControlApi as _, ControlError as _, JoinAsked as _, Joined as _,
    Joining as _,
};
use duramen::actors::controller::{
    Control as _, ControlParts as _, DutyOptions as _, Formation as _, FormationOptions as _,
    GroupActs as _, Home as _, PeerCalls as _,
};
use duramen::actors::explain::{
    Explanation as _, GroupFacts as _, OverloadFacts as _, PartitionFacts as _, Reason as _,
    Subject as _,
};
use duramen::actors::gather::GatherOptions as _;
use duramen::actors::groups::{Groups as _, Here as _, Undelivered as _, Wanted as _};
use duramen::actors::handle::PartitionHandle as _;
use duramen::actors::leadership::{Known as _, Leadership as _, Standing as _};
use duramen::actors::log::{Crew as _, Lives as _, LogActor as _, LogPlan as _};
use duramen::actors::observer::{
    Acted as _, Acting as _, Action as _, InHand as _, LogLevels as _, ObserveApi as _,
    ObserveError as _, OpenTap as _, PlaceKind as _, PlaceReport as _, TreeReport as _,
};
use duramen::actors::partition::{
    Ack as _, AckSender as _, LeaderHint as _, PartitionState as _, PartitionStatus as _,
    PendingAck as _, ProduceError as _, ReadError as _, ReplicaProgress as _, ReplicaRole as _,
    SequenceFault as _,
};
use duramen::actors::peers::{Outgoing as _, PeerPost as _};
use duramen::actors::plugins::{
    Attachment as _, Chain as _, Plugin as _, PluginQueue as _, Plugins as _,
};
use duramen::actors::presence::{
    Connections as _, Presence as _, PresenceBoard as _, Present as _, ReportVersion as _,
    Seen as _,
};
use duramen::actors::published::{Phase as _, Published as _, ReplicaView as _};
use duramen::actors::raft::{RaftActor as _, RaftOptions as _, RaftPlan as _};
use duramen::actors::readers::{
    Gone as _, Reader as _, ReaderStatus as _, ReaderWait as _, Readers as _,
};
use duramen::actors::replicator::{
    Outbox as _, OutboxLimits as _, PeerCounters as _, PeerEvents as _, Peers as _,
    PeersParts as _, ReplicatorActor as _, ReplicatorOptions as _, Room as _,
};
use duramen::actors::topics::LocalReplicas as _;
use duramen::api::addresses::{
    AddressChanges as _, Addresses as _, LocalIdentity as _, Standing as _, Whereabouts as _,
};
use duramen::api::control::{
    Answered as _, Answering as _, ControlApi as _, ControlError as _, JoinAsked as _, Joined as _,
    Joining as _,
};
use duramen::api::leadership::{Known as _, Leadership as _, Standing as _};
use duramen::api::observe::{
    Acted as _, Acting as _, Action as _, Explanation as _, InHand as _, LogLevels as _,
    ObserveApi as _, ObserveError as _, OpenTap as _, PlaceKind as _, PlaceReport as _,
    Reason as _, Subject as _, TreeReport as _,
};
use duramen::api::partition::{
    Ack as _, AckSender as _, LeaderHint as _, PartitionState as _, PartitionStatus as _,
    PendingAck as _, ProduceError as _, ReadError as _, ReplicaProgress as _, ReplicaRole as _,
    SequenceFault as _,
};
use duramen::api::plugins::{
    PluginError as _, PluginRequest as _, PluginStatus as _, PluginsApi as _,
};
use duramen::api::presence::{
    Connections as _, Presence as _, PresenceBoard as _, Present as _, ReportVersion as _,
    Seen as _,
};
use duramen::api::readers::{
    Gone as _, Reader as _, ReaderStatus as _, ReaderWait as _, Readers as _,
};
use duramen::api::replicas::{GroupActs as _, Undelivered as _};
use duramen::api::topics::LocalReplicas as _;
use duramen::cluster::{
    Access as _, AccessChange as _, Catalogue as _, Command as _, GroupMembers as _,
    GroupNews as _, Hosted as _, Node as _, NodeSelf as _, NodeState as _, OnBehalf as _,
    Outcome as _, Placement as _, Rejection as _, RejectionKind as _, Replica as _,
    ReplicaState as _, Shards as _, Topic as _, TopicSettings as _,
};
use duramen::frontends::cluster::ClusterView as _;
use duramen::guards::tls::{
    Authority as _, ClientTls as _, Credentials as _, Described as _, ExpectedServer as _,
    ExpiredAuthority as _, Faults as _, Generation as _, Host as _, Identity as _,
    IdentityError as _, IssueError as _, Issued as _, Reloaded as _, RevokedList as _, Side as _,
    Tls as _, TlsError as _, TlsFiles as _, Wanted as _, certificates_in as _, describe as _,
    failed_handshake as _, in_words as _, is_final as _, is_name as _, is_told_by_other as _,
    lists_in as _, revoked_in as _, unfit as _,
};
use duramen::guards::{
    Admission as _, Breaker as _, BreakerOpen as _, BreakerOptions as _, BreakerState as _,
    CircuitBreaker as _, Classify as _, Clock as _, ErrorClass as _, FileClaim as _, Guarded as _,
    GuardedError as _, Limiter as _, ManualClock as _, Marked as _, OpenFiles as _,
    OpeningLog as _, Outcome as _, Permit as _, RetryPolicy as _, SlidingWindow as _,
    SystemClock as _, TokenBucket as _, TokenBucketOptions as _, Turn as _, Usage as _,
    chance_of_machine as _, permanent as _, retry as _, retryable as _,
};
use duramen::log::batch::{
    BatchBuilder as _, BatchError as _, BatchFacts as _, BatchHeader as _, BatchLimits as _,
    Batches as _, Compression as _, HEADER_BYTES as _, HEADERS_MAX as _, PREFIX_BYTES as _,
    Producers as _, Records as _, UnknownCompressionName as _, ValidBatches as _, batches as _,
    producers_of as _, receive as _, records as _, sequence_after as _, stamp as _, validate as _,
    verify_crc as _,
};
use duramen::log::disk::sim::{
    CrashMode as _, DiskCall as _, Errno as _, Fault as _, Operation as _, ReadDamage as _,
    SECTOR_BYTES as _, SimDisk as _, SyncHold as _, SyncHook as _,
};
use duramen::log::disk::{
    Disk as _, DiskFile as _, Map as _, PatientDisk as _, RealDisk as _, SimDisk as _,
};
use duramen::log::frame::{
    FrameFault as _, FrameHeader as _, FrameKind as _, HEADER_BYTES as _, VERSION as _,
    measure as _, verify as _,
};
use duramen::log::inspect::{
    Dump as _, DumpedFrame as _, StoreReport as _, Tail as _, dump as _, verify as _,
};
use duramen::log::producers::{
    BATCHES_KEPT as _, PRODUCERS_MAX as _, ProducerTable as _, ProducersError as _, Verdict as _,
    load as _, read_snapshot_state as _, save as _, save_ahead as _, snapshot_state as _,
};
use duramen::log::stable::{encode as _, read as _, write as _};
use duramen::log::{
    Appended as _, Chunk as _, Entry as _, EntryPayload as _, Log as _, LogError as _,
    LogOptions as _, LogView as _, Placed as _, ReadMode as _, ReadOutcome as _, Recovered as _,
    Removed as _, ResetTo as _, StoredEntry as _, Synced as _, Written as _,
};
use duramen::model::{
    Caller as _, Chance as _, Clock as _, Disposition as _, Durability as _, GroupId as _,
    Header as _, ManualClock as _, Membership as _, NodeId as _, NodeNotFound as _, Offset as _,
    Payload as _, PeerEntry as _, PeerKind as _, PeerMessage as _, PeerPayload as _,
    PeerSnapshot as _, Proof as _, RaftIndex as _, Record as _, ReplicaId as _, SystemClock as _,
    Term as _, Timestamp as _, TopicId as _, TopicName as _, TopicNameError as _,
};
use duramen::node::controller::controller_below as _;
use duramen::node::peers::{
    KnownMembers as _, TellReplicas as _, follow_members as _, replicators_below as _,
};
use duramen::node::{
    ClusterView as _, MirrorPlan as _, Node as _, NodeError as _, Partitions as _, PlantError as _,
    Surroundings as _, Trace as _,
};
use duramen::observe::alerts::{
    Alert as _, Cause as _, Departure as _, Finding as _, PartitionName as _, Quantity as _,
};
use duramen::observe::metrics::catalogue::{Family as _, Kind as _};
use duramen::observe::metrics::{
    Counter as _, Distribution as _, FlushHistograms as _, GossipRefused as _, Histogram as _,
    LogMetrics as _, Metrics as _, Outcome as _, Protocol as _, ProtocolMetrics as _,
    RefusedFor as _, Sample as _, Snapshot as _, Value as _,
};
use duramen::observe::{
    Answer as _, Attention as _, Attribute as _, Begun as _, Call as _, CrashEvent as _,
    CrashReason as _, CrashReport as _, CrashSink as _, Entry as _, Frames as _, Handled as _,
    Hub as _, HubLimits as _, InHand as _, Instruments as _, KindStats as _, Mail as _,
    MailLoad as _, MessageFilter as _, MessageId as _, Mishap as _, Outcome as _, PastExit as _,
    PathId as _, Pattern as _, Reading as _, Receipt as _, Recorder as _, RecorderDump as _,
    Seen as _, SpanKind as _, SpanRecord as _, SpanSink as _, Stamp as _, Tap as _, TapFilter as _,
    TooManyTaps as _, TraceContext as _, Tracer as _, Wait as _, WaitCell as _,
};
use duramen::ops::crash::{CrashCounts as _, CrashStore as _};
use duramen::ops::data_dir::{
    Cluster as _, DataDir as _, DataDirError as _, MirrorOf as _, ReplicaRecord as _, Replicas as _,
};
use duramen::ops::logger::{LevelSpec as _, LogControl as _};
use duramen::ops::settings::fields::{Applies as _, Field as _};
use duramen::ops::settings::list::{
    AccessSettings as _, AdmissionSettings as _, AlertSettings as _, ClusterSettings as _,
    CrashSettings as _, DnsSettings as _, GossipSettings as _, HttpSettings as _,
    KafkaSettings as _, LogSettings as _, LoggerSettings as _, NodeSettings as _,
    PluginSettings as _, QuotaSettings as _, RecorderSettings as _, ReplicatorSettings as _,
    RpcSettings as _, Settings as _, ShutdownSettings as _, SupervisionSettings as _,
    TelemetrySettings as _, TlsSettings as _,
};
use duramen::ops::settings::{
    ByteSize as _, CommandLine as _, GossipKey as _, HostPort as _, KafkaAddr as _, Labels as _,
    Loaded as _, LogFormat as _, Named as _, Origin as _, Url as _, WhenUnavailable as _,
};
use duramen::ops::telemetry::TelemetryError as _;
use duramen::raft::{ChangeError as _, MemberStep as _, Membership as _, MembershipChange as _};
use duramen::supervision::{
    ActorPath as _, ActorRef as _, Admission as _, AskError as _, Backoff as _, Child as _,
    ChildSpec as _, Envelope as _, Environment as _, Escalation as _, Event as _, EventKind as _,
    Exhausted as _, ExitReason as _, Fault as _, Intensity as _, Kind as _, Line as _, Load as _,
    Order as _, PanicTrace as _, Pending as _, Permit as _, Place as _, Receives as _,
    Refused as _, Reply as _, Restart as _, Seat as _, Shard as _, ShardThreads as _, State as _,
    Strategy as _, Supervisor as _, SupervisorSpec as _, Tally as _, TreeError as _,
    TreeHandle as _, TreeStatus as _,
};
use duramen::testing::{
    Chance as _, Cluster as _, Leak as _, Ledger as _, Load as _, LoadPlan as _, Mark as _,
    SEED_VARIABLE as _, Stopped as _, TestNode as _, TestNodeBuilder as _, Violation as _,
    What as _, block_on as _, runtime as _, seed as _, until as _,
};
use duramen::wire::client::{
    Ack as _, Acks as _, Admin as _, Answer as _, Bearer as _, Chunk as _, Chunks as _,
    Client as _, ClientError as _, ClientOptions as _, ClusterChunks as _, ClusterClient as _,
    ClusterOptions as _, ClusterProducer as _, Consistency as _, Delivered as _,
    DequeueStream as _, FetchOptions as _, GroupEvent as _, GroupList as _, GroupMember as _,
    Groups as _, Job as _, JobResult as _, LeaderHint as _, Observer as _, Place as _,
    Position as _, ProducerOptions as _, ProducerSink as _, Queue as _, Receipt as _, Refusal as _,
    Tapped as _, Target as _, TurnedAway as _, WayTold as _, Worker as _, partition_of_key as _,
};
use duramen::wire::pb::duramen::v1::change_access_request::Change as _;
use duramen::wire::pb::duramen::v1::explain_request::Subject as _;
use duramen::wire::pb::duramen::v1::settled_message::Verdict as _;
use duramen::wire::pb::duramen::v1::{
    AccessState as _, Action as _, AffectedPlace as _, Alert as _, AlertsResponse as _,
    AlterTopicRequest as _, ChangeAccessRequest as _, ClusterStatus as _,
    ClusterStatusRequest as _, CommandResponse as _, CreateNamespaceRequest as _,
    CreateTopicRequest as _, DeleteNamespaceRequest as _, DeleteNamespaceResponse as _,
    DeleteTopicRequest as _, DeleteTopicResponse as _, DeliveredMessage as _, DequeueRequest as _,
    DequeueResponse as _, DequeueStreamRequest as _, DescribeQueuesRequest as _,
    DescribeQueuesResponse as _, DescribeResponse as _, DescribeTopicRequest as _, DnsFault as _,
    DnsFaults as _, Durability as _, EnqueueRequest as _, EnqueueResponse as _,
    EnqueuedMessage as _, Envelope as _, Explanation as _, FinishUpgradeRequest as _,
    FinishUpgradeResponse as _, GetAccessRequest as _, GroupDescription as _, GroupMember as _,
    GroupPartition as _, GroupSummary as _, GroupTrouble as _, Leader as _, LeaveNodeRequest as _,
    ListNamespacesRequest as _, ListNamespacesResponse as _, ListPluginsResponse as _,
    ListTopicsRequest as _, ListTopicsResponse as _, LogLevels as _, MessageInHand as _,
    MetadataNode as _, MetadataPartition as _, MetadataResponse as _, MetadataTopic as _,
    Namespace as _, NodeActionResponse as _, NodeStatus as _, Partition as _,
    PartitionPlacement as _, PartitionPosition as _, PeekQueueRequest as _, Place as _,
    PluginStatus as _, PluginText as _, ProducedResult as _, QueueMessage as _, QueueStatus as _,
    RegisterServiceRequest as _, RegisterServiceResponse as _, RemoveNodeRequest as _,
    ReplaceNodeRequest as _, ReplicaPlacement as _, ReplicaProgress as _,
    ResizeNamespaceRequest as _, SettleRequest as _, SettleResponse as _, SettledMessage as _,
    ShardStatus as _, SlowestMessage as _, SweepQueueRequest as _, SweepQueueResponse as _,
    TapRequest as _, TapResponse as _, TestAccessRequest as _, TestAccessResponse as _,
    TopicDescription as _, TopicSettings as _, TransferLeaderRequest as _,
    TransferLeaderResponse as _, TreeResponse as _,
};
use duramen::wire::pb::log::v1::Server as _;
use duramen::wire::peer::PeerProof as _;
