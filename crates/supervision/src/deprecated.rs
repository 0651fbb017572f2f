//! Names that 0.3.0 documented, kept so that its users' programs still compile. Nothing in duramen uses them.

pub(crate) mod root {
    #[doc(hidden)]
    #[deprecated = "use `FencedDiskWriteGuard`"]
    pub type FenceGuard<'a> = crate::FencedDiskWriteGuard<'a>;

    #[doc(hidden)]
    #[deprecated = "use `FenceToken`"]
    pub type FencePass = crate::FenceToken;
}
