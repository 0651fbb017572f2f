//! The manual pages that `duramen mcp` serves. They are embedded in the binary, so they always match its version. Only
//! the root package can include them, because the other crates are packaged without `docs/`.
//!
//! The README is left out: editing it would rebuild the program.

use duramen_commands::mcp::ManualPages;

macro_rules! pages {
    ($($name:literal,)*) => {
        &[$((concat!($name, ".md"), include_str!(concat!("../../docs/", $name, ".md")))),*]
    };
}

/// The file name and text of each page. A test compares the list with the directory.
pub static PAGES: ManualPages = pages![
    "access",
    "agents",
    "backup",
    "clients",
    "command-line",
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
    "keys",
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
    "testcontainers",
    "testing",
    "topics",
    "transactions",
];
