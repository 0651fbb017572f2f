//! The manual pages that `duramen mcp` serves. They are embedded in the binary, so they always match its version. Only
//! the root package can include them, because the other crates are packaged without `docs/`.
//!
//! The top-level README is not embedded, so that editing it does not trigger a rebuild.

use duramen_commands::mcp::ManualPages;

macro_rules! pages {
    ($($name:literal,)*) => {
        &[$((concat!($name, ".md"), include_str!(concat!("../../docs/", $name, ".md")))),*]
    };
}

/// The path below `docs/` and the text of each manual page. A test checks this list against the files in `docs/`.
pub static PAGES: ManualPages = pages![
    "build/clients",
    "build/faults",
    "build/files",
    "build/groups",
    "build/kafka",
    "build/keys",
    "build/packages",
    "build/python",
    "build/queue",
    "build/schemas",
    "build/share-groups",
    "build/testcontainers",
    "build/testing",
    "build/topics",
    "build/transactions",
    "dev/benchmarks",
    "dev/internals",
    "extras/agents",
    "extras/dns",
    "extras/edge",
    "extras/plugins",
    "extras/proglog",
    "operate/access",
    "operate/backup",
    "operate/console",
    "operate/kubernetes",
    "operate/migrate",
    "operate/monitoring",
    "operate/operations",
    "operate/production",
    "operate/rotate-ca",
    "operate/security",
    "operate/upgrades",
    "operate/zones",
    "reference/command-line",
    "reference/kafka-differences",
    "reference/known-issues",
    "reference/limits",
    "reference/metrics",
    "reference/performance",
    "reference/reliability",
    "reference/settings",
    "reference/support",
    "runbooks",
    "start/concepts",
    "start/getting-started",
    "start/install",
    "start/kafka-users",
];
