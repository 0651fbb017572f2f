//! Serves the pages of the manual as MCP resources.

use serde_json::{Value, json};

/// The prefix of the URI of a manual page. The rest of the URI is the page's file name, so that relative links between
/// pages resolve to valid resource URIs.
const URI_PREFIX: &str = "duramen://manual/";
const MIME_TYPE: &str = "text/markdown";

/// The file name and the text of each page.
pub type ManualPages = &'static [(&'static str, &'static str)];

/// Lists all pages, without their contents.
pub fn list(pages: ManualPages) -> Vec<Value> {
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
    pages.iter().map(listed).collect()
}

/// Returns one whole page, even if the URI points to a heading.
pub fn read(pages: ManualPages, uri: &str) -> Option<Value> {
    let wanted = uri.strip_prefix(URI_PREFIX)?.split('#').next()?;
    let (_, text) = pages.iter().find(|(name, _)| *name == wanted)?;
    Some(json!({"uri": uri, "mimeType": MIME_TYPE, "text": text}))
}
