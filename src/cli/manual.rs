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
    "README",
    "build/clients",
    "build/compaction",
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
    "build/tiering",
    "build/topics",
    "build/transactions",
    "dev/benchmarks",
    "dev/internals",
    "dev/wire-differences",
    "extras/agents",
    "extras/dns",
    "extras/edge",
    "extras/plugins",
    "extras/proglog",
    "operate/access",
    "operate/authentication",
    "operate/aws",
    "operate/backup",
    "operate/console",
    "operate/diagnose",
    "operate/erase",
    "operate/kubernetes",
    "operate/migrate",
    "operate/mirrormaker",
    "operate/monitoring",
    "operate/operations",
    "operate/production",
    "operate/quotas",
    "operate/replicas",
    "operate/restore",
    "operate/rotate-ca",
    "operate/security",
    "operate/upgrades",
    "operate/zones",
    "reference/api-errors",
    "reference/command-line",
    "reference/fixtures",
    "reference/kafka-differences",
    "reference/kafka-protocol",
    "reference/known-issues",
    "reference/limits",
    "reference/metrics",
    "reference/output",
    "reference/performance",
    "reference/permissions",
    "reference/reliability",
    "reference/schema-registry",
    "reference/settings",
    "reference/support",
    "reference/topic-settings",
    "runbooks",
    "start/concepts",
    "start/getting-started",
    "start/install",
    "start/kafka-users",
];
