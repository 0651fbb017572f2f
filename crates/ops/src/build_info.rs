//! What this program was built from, for `duramen version`, metrics and crash reports.

/// All crates have the same version.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
/// `unknown` unless the build had `DURAMEN_COMMIT`, as that of a release has.
pub const COMMIT: &str = env!("BUILT_FROM_COMMIT");
pub const VERSION_AND_COMMIT: &str =
    concat!(env!("CARGO_PKG_VERSION"), " (", env!("BUILT_FROM_COMMIT"), ")");
pub const TARGET: &str = env!("BUILT_FOR_TARGET");
pub const RUSTC: &str = env!("BUILT_BY_RUSTC");
