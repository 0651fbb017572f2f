//! Names that earlier releases documented, kept so that users' programs still compile. Nothing in duramen uses them.

pub(crate) mod batch {
    #[doc(hidden)]
    #[deprecated = "use `DecompressedBatch`"]
    pub type Unpacked = crate::batch::DecompressedBatch;
}

pub(crate) mod protocol {
    use crate::Feature;

    #[doc(hidden)]
    #[deprecated = "an internal detail of the cluster protocol"]
    pub const COLD_FILES_SINCE: u32 = Feature::ColdFiles.since();

    #[doc(hidden)]
    #[deprecated = "an internal detail of the cluster protocol"]
    pub const USERS_SINCE: u32 = Feature::Users.since();

    #[doc(hidden)]
    #[deprecated = "an internal detail of the cluster protocol"]
    pub const TRANSACTIONS_SINCE: u32 = Feature::Transactions.since();

    #[doc(hidden)]
    #[deprecated = "an internal detail of the cluster protocol"]
    pub const TIERING_SINCE: u32 = Feature::Tiering.since();

    #[doc(hidden)]
    #[deprecated = "an internal detail of the cluster protocol"]
    pub const ASSIGNMENT_EPOCHS_SINCE: u32 = Feature::AssignmentEpochs.since();

    #[doc(hidden)]
    #[deprecated = "an internal detail of the cluster protocol"]
    pub const SCHEMAS_SINCE: u32 = Feature::Schemas.since();

    #[doc(hidden)]
    #[deprecated = "an internal detail of the cluster protocol"]
    pub const SHARE_GROUPS_SINCE: u32 = Feature::ShareGroups.since();

    #[doc(hidden)]
    #[deprecated = "an internal detail of the cluster protocol"]
    pub const TABLES_SINCE: u32 = Feature::Tables.since();

    #[doc(hidden)]
    #[deprecated = "an internal detail of the cluster protocol"]
    pub const QUOTAS_SINCE: u32 = Feature::Quotas.since();

    #[doc(hidden)]
    #[deprecated = "an internal detail of the cluster protocol"]
    pub const RESTORES_SINCE: u32 = Feature::Restores.since();

    #[doc(hidden)]
    #[deprecated = "an internal detail of the cluster protocol"]
    pub const DELETE_RECORDS_BY_ID_SINCE: u32 = Feature::DeleteRecordsById.since();

    #[doc(hidden)]
    #[deprecated = "an internal detail of the cluster protocol"]
    pub const RESTORE_FILL_TERM_SINCE: u32 = Feature::RestoreFillTerm.since();
}
