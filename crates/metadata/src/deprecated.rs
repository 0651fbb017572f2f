//! Names that earlier releases documented, kept so that users' programs still compile. Nothing in duramen uses them.
//!
//! Enums have type aliases here, because rustdoc would show even a hidden re-export in `duramen::cluster`.

pub(crate) mod cluster {
    use crate::cluster as current;
    use duramen_model::{Feature, Offset, TopicName, released_texts};

    #[doc(hidden)]
    #[deprecated = "use `ForwardedCommandResponse`"]
    pub type Answer = current::ForwardedCommandResponse;

    #[doc(hidden)]
    #[deprecated = "use `BalanceParameters`"]
    pub type Balance = current::BalanceParameters;

    #[doc(hidden)]
    #[deprecated = "use `RecordReplayOutcome`"]
    pub type Folded = current::RecordReplayOutcome;

    #[doc(hidden)]
    #[deprecated = "use `NodeLiveness`"]
    pub type Liveness = current::NodeLiveness;

    #[doc(hidden)]
    #[deprecated = "use `CatalogueRecordDecodeError`"]
    pub type RecordError = current::CatalogueRecordDecodeError;

    #[doc(hidden)]
    #[deprecated = "use `CatalogueLogReplayer`"]
    pub type Replay = current::CatalogueLogReplayer;

    #[doc(hidden)]
    #[deprecated = "use `ClusterBalancingMode`"]
    pub type Scope = current::ClusterBalancingMode;

    #[doc(hidden)]
    #[deprecated = "use `model::released_texts::NO_ACL`"]
    pub const NOT_HELD: &str = released_texts::NO_ACL;

    #[doc(hidden)]
    #[deprecated = "an internal detail of the cluster protocol"]
    pub const INTERNAL_SINCE: u32 = Feature::InternalTopics.since();

    #[doc(hidden)]
    #[deprecated = "an internal detail of the cluster protocol"]
    pub const SHARDS_SINCE: u32 = Feature::QueueShards.since();

    #[doc(hidden)]
    #[deprecated = "an internal detail of the cluster protocol"]
    pub const CLEANUP_SINCE: u32 = Feature::KafkaSettings.since();

    #[doc(hidden)]
    #[deprecated = "an internal detail of the cluster protocol"]
    pub const STORE_MARKER_SINCE: u32 = Feature::StoreMarker.since();

    #[doc(hidden)]
    #[deprecated = "use `restoring_message`"]
    pub fn being_restored(name: &TopicName, origin: &str) -> String {
        current::restoring_message(name, origin)
    }

    #[doc(hidden)]
    #[deprecated = "use `native_setting_name`"]
    pub fn renamed(name: &str) -> Option<&'static str> {
        current::native_setting_name(name)
    }

    impl current::RecordReplayOutcome {
        #[doc(hidden)]
        #[deprecated = "use `Skipped`"]
        #[allow(non_upper_case_globals, reason = "stands in for a variant")]
        pub const Passed: Self = Self::Skipped;
    }

    impl current::CatalogueLogReplayer {
        #[doc(hidden)]
        #[deprecated = "use `snapshot_offset`"]
        pub fn written_at(&self) -> Option<Offset> {
            self.snapshot_offset()
        }

        #[doc(hidden)]
        #[deprecated = "use `apply_record`"]
        pub fn fold(
            &mut self,
            offset: Offset,
            record: &[u8],
        ) -> Result<current::RecordReplayOutcome, current::ReplayError> {
            self.apply_record(offset, record)
        }
    }
}
