//! Names that 0.3.0 documented, kept so that its users' programs still compile. Nothing in duramen uses them.

pub(crate) mod batch {
    #[doc(hidden)]
    #[deprecated = "use `DecompressedBatch`"]
    pub type Unpacked = crate::batch::DecompressedBatch;
}
