//! Names that 0.3.0 documented, kept so that its users' programs still compile. Nothing in duramen uses them.
//!
//! Rust cannot warn about a re-export. Traits, enums and tuple structs are re-exported all the same, because a type alias
//! cannot name a trait, import a variant or act as a constructor.

pub(crate) mod root {
    use std::sync::Arc;

    #[doc(hidden)]
    #[deprecated = "use `ClientInvalidRequestStats`"]
    pub type InvalidRequests = crate::ClientInvalidRequestStats;

    #[doc(hidden)]
    #[deprecated = "use `MailboxLengthCounter`"]
    pub type Mailbox = crate::MailboxLengthCounter;

    #[doc(hidden)]
    #[deprecated = "use `MailboxDepthGuard`"]
    pub type Posted = crate::MailboxDepthGuard;

    #[doc(hidden)]
    #[deprecated = "use `CurrentActorMessage`"]
    pub type Scope = crate::CurrentActorMessage;

    #[doc(hidden)]
    #[deprecated = "use `CurrentActorMessageGuard`"]
    pub type ScopeGuard = crate::CurrentActorMessageGuard;

    impl crate::MailboxLengthCounter {
        #[doc(hidden)]
        #[deprecated = "use `for_new_incarnation`"]
        pub fn of_new_life(recorder: &Arc<crate::Recorder>) -> Arc<Self> {
            Self::for_new_incarnation(recorder)
        }
    }

    impl crate::MailboxDepthGuard {
        #[doc(hidden)]
        #[deprecated = "use `dequeue`"]
        pub fn leave(self) -> Arc<crate::MailboxLengthCounter> {
            self.dequeue()
        }
    }
}

pub(crate) mod alerts {
    use crate::alerts as current;
    use duramen_model::NodeId;

    #[doc(hidden)]
    #[deprecated = "use `ReplicaMetricBaselines`"]
    pub type PartitionWatch = current::ReplicaMetricBaselines;

    #[doc(hidden)]
    #[deprecated = "use `AnnouncedNodeShutdowns`"]
    pub type PlannedStops = current::AnnouncedNodeShutdowns;

    #[doc(hidden)]
    #[deprecated = "use `ReplicaCounterSample`"]
    pub type Sample = current::ReplicaCounterSample;

    #[doc(hidden)]
    #[deprecated = "use `FreeDiskSpaceHistory`"]
    pub type SpaceTrend = current::FreeDiskSpaceHistory;

    #[doc(hidden)]
    #[deprecated = "use `AlertSymptomTracker`"]
    pub type Symptoms = current::AlertSymptomTracker;

    impl current::AnnouncedNodeShutdowns {
        #[doc(hidden)]
        #[deprecated = "use `explains_lag`"]
        pub fn excuses(&self, node: NodeId) -> bool {
            self.explains_lag(node)
        }
    }
}

pub(crate) mod metrics {
    use crate::metrics as current;
    use crate::metrics::catalogue::Family;

    #[doc(hidden)]
    pub use current::MetricsSource as Measure;

    #[doc(hidden)]
    #[deprecated = "use `LabeledCounters`"]
    pub type Tally = current::LabeledCounters;

    impl current::LabeledCounters {
        #[doc(hidden)]
        #[deprecated = "use `increment`"]
        pub fn one(
            &self,
            family: &'static Family,
            protocol: &current::Protocol,
            label: &'static str,
        ) {
            self.increment(family, protocol, label);
        }
    }
}
