//! The pages of the manual, as resources. They are part of the program, so they describe its version.
//!
//! The README is left out: editing it would rebuild the program.

use serde_json::{Value, json};

/// Followed by a page's file name, so that the pages' relative links are resources too.
const URI_PREFIX: &str = "duramen://manual/";
const MIME_TYPE: &str = "text/markdown";

macro_rules! pages {
    ($($name:literal,)*) => {
        &[$((concat!($name, ".md"), include_str!(concat!("../../../docs/", $name, ".md")))),*]
    };
}

/// File names and texts. A test compares them with the directory.
static PAGES: &[(&str, &str)] = pages![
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

/// All pages, without their texts.
pub fn list() -> Vec<Value> {
    let listed = |(name, text): &(&str, &str)| {
        let title = text.lines().find_map(|line| line.strip_prefix("# ")).unwrap_or(name);
        let sections: Vec<_> = text.lines().filter_map(|line| line.strip_prefix("## ")).collect();
        json!({
            "uri": format!("{URI_PREFIX}{name}"),
            "name": name,
            "title": title,
            "description": sections.join("; "),
            "mimeType": MIME_TYPE,
            "size": text.len(),
        })
    };
    PAGES.iter().map(listed).collect()
}

/// One page, whole, also if the URI names a heading.
pub fn read(uri: &str) -> Option<Value> {
    let wanted = uri.strip_prefix(URI_PREFIX)?.split('#').next()?;
    let (_, text) = PAGES.iter().find(|(name, _)| *name == wanted)?;
    Some(json!({"uri": uri, "mimeType": MIME_TYPE, "text": text}))
}
