//! The build information for `duramen version`, metrics and crash reports.

/// The version, which is the same for all crates.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The git commit of this build, taken from `DURAMEN_COMMIT` at build time. The release scripts set that variable.
/// Builds without it report `unknown`.
pub const COMMIT: &str = env!("BUILT_FROM_COMMIT");
pub const VERSION_AND_COMMIT: &str =
    concat!(env!("CARGO_PKG_VERSION"), " (", env!("BUILT_FROM_COMMIT"), ")");
pub const TARGET: &str = env!("BUILT_FOR_TARGET");
pub const RUSTC: &str = env!("BUILT_BY_RUSTC");
