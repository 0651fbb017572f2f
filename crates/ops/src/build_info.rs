//! The build information for `duramen version`, metrics and crash reports.

/// The version, which is the same for all crates.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The commit, or `unknown` unless `DURAMEN_COMMIT` was set for the build, as it is for releases.
pub const COMMIT: &str = env!("BUILT_FROM_COMMIT");
pub const VERSION_AND_COMMIT: &str =
    concat!(env!("CARGO_PKG_VERSION"), " (", env!("BUILT_FROM_COMMIT"), ")");
pub const TARGET: &str = env!("BUILT_FOR_TARGET");
pub const RUSTC: &str = env!("BUILT_BY_RUSTC");
