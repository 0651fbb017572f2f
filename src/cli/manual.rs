//! The pages of the manual that `duramen mcp` offers. They are part of the program, so they describe its version. Only
//! the root package can include them: the others are packaged without `docs/`.
//!
//! The README is left out: editing it would rebuild the program.

use duramen_commands::mcp::Pages;

macro_rules! pages {
    ($($name:literal,)*) => {
        &[$((concat!($name, ".md"), include_str!(concat!("../../docs/", $name, ".md")))),*]
    };
}

/// File names and texts. A test compares them with the directory.
pub static PAGES: Pages = pages![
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
