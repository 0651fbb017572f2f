//! Machine-readable error causes, which let clients distinguish errors that share a status code.

/// Declares [`DetailedReason`] with the code of each variant.
macro_rules! detailed_reasons {
    ($($(#[$doc:meta])* $variant:ident = $code:literal,)+) => {
        /// The specific cause of an error. A call's status carries it in the metadata of `google.rpc.ErrorInfo`, and
        /// the error of a `Produce` stream in a field. It supplements `reason`, whose values are often too coarse.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum DetailedReason {
            $($(#[$doc])* $variant,)+
        }

        impl DetailedReason {
            /// All reasons.
            pub const ALL: &[Self] = &[$(Self::$variant),+];

            /// Returns the reason's name on the wire, which never changes.
            pub const fn code(self) -> &'static str {
                match self {
                    $(Self::$variant => $code,)+
                }
            }
        }
    };
}

detailed_reasons! {
    /// A record's timestamp is outside the limits of its topic.
    InvalidTimestamp = "INVALID_TIMESTAMP",
    /// The partition is not part of the producer's transaction yet.
    NotEnlisted = "NOT_ENLISTED",
    /// The batch arrived after its transaction had ended.
    TransactionEnded = "TRANSACTION_ENDED",
    /// The batch conflicts with another transaction of its producer.
    TransactionConflict = "TRANSACTION_CONFLICT",
    /// A single record exceeds the node's size limit.
    RecordTooLarge = "RECORD_TOO_LARGE",
    /// A plugin rejected the records, or failed.
    Plugin = "PLUGIN",
    /// The records are in the object store, and cannot be read from it now.
    InObjectStore = "IN_OBJECT_STORE",
    /// The topic does not exist.
    UnknownTopic = "UNKNOWN_TOPIC",
    /// The topic was deleted while it was being read.
    TopicDeleted = "TOPIC_DELETED",
    /// A change of settings would delete records, and was not confirmed.
    DeletesRecords = "DELETES_RECORDS",
    /// The client's token was rejected.
    Token = "TOKEN",
    /// The client's password was rejected.
    Password = "PASSWORD",
    /// The client lacks a permission that an ACL can grant.
    MissingPermission = "MISSING_PERMISSION",
    /// The policy denies the request, and adding an ACL would not change that.
    Forbidden = "FORBIDDEN",
    /// The client lacks permission to consume any of the topics that it subscribes to.
    SubscriptionDenied = "SUBSCRIPTION_DENIED",
    /// The ACLs that should be removed are not in the policy.
    UnknownAcl = "UNKNOWN_ACL",
    /// The user does not exist.
    UnknownUser = "UNKNOWN_USER",
    /// The quota does not exist.
    UnknownQuota = "UNKNOWN_QUOTA",
    /// The cluster has committed the change, but the node has not applied it and cannot return the result.
    NotApplied = "NOT_APPLIED",
    /// Access control is on, but a node has not confirmed that it enforces it.
    Unconfirmed = "UNCONFIRMED",
    /// The group does not exist.
    UnknownGroup = "UNKNOWN_GROUP",
    /// The request needs an empty group, but the group has members.
    GroupNotEmpty = "GROUP_NOT_EMPTY",
    /// The work queue has no such namespace.
    UnknownNamespace = "UNKNOWN_NAMESPACE",
    /// A message of the work queue does not exist, is in another queue, or is leased.
    QueueMessage = "QUEUE_MESSAGE",
    /// A shard of the work queue does not respond, and the other shards have no message ready.
    ShardUnavailable = "SHARD_UNAVAILABLE",
    /// The calling node was given up by a recovery.
    NodeGivenUp = "NODE_GIVEN_UP",
    /// A node cannot join, because a member with another data directory has its name.
    NodeNameTaken = "NODE_NAME_TAKEN",
    /// The node has not been able to fetch the key of the client's token from the identity provider.
    ProviderKey = "PROVIDER_KEY",
    /// The change would break a limit of a prefix that the topic's name has.
    PrefixLimit = "PREFIX_LIMIT",
    /// The prefix has no limits.
    UnknownLimit = "UNKNOWN_LIMIT",
}

impl DetailedReason {
    /// The key under which the metadata of `google.rpc.ErrorInfo` carries the detailed reason.
    pub const METADATA_KEY: &str = "detailed_reason";

    /// Returns the reason with this code, or `None` for a code that only a newer node knows.
    pub fn from_code(code: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|reason| reason.code() == code)
    }
}
