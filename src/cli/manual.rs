//! The manual pages that `duramen mcp` serves. They are embedded in the binary, so they always match its version. Only
//! the root package can include them, because the other crates are packaged without `docs/`.
//!
//! The README is not embedded, so that editing it does not trigger a rebuild.

use duramen_commands::mcp::ManualPages;

macro_rules! pages {
    ($($name:literal,)*) => {
        &[$((concat!($name, ".md"), include_str!(concat!("../../docs/", $name, ".md")))),*]
    };
}

/// The file name and text of each manual page. A test checks this list against the files in `docs/`.
pub static PAGES: ManualPages = pages![
    "access",
    "agents",
    "backup",
    "benchmarks",
    "clients",
    "command-line",
    "concepts",
    "console",
    "dns",
    "edge",
    "faults",
    "files",
    "getting-started",
    "groups",
    "install",
    "internals",
    "kafka",
    "kafka-differences",
    "kafka-users",
    "keys",
    "known-issues",
    "kubernetes",
    "metrics",
    "migrate",
    "monitoring",
    "operations",
    "packages",
    "performance",
    "plugins",
    "production",
    "proglog",
    "python",
    "queue",
    "reliability",
    "rotate-ca",
    "runbooks",
    "schemas",
    "security",
    "settings",
    "share-groups",
    "support",
    "testcontainers",
    "testing",
    "topics",
    "transactions",
    "zones",
];
