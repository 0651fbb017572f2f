//! Serves the pages of the manual as MCP resources.

use serde_json::{Value, json};

/// The prefix of the URI of a manual page. The rest of the URI is the page's path, so that relative links between
/// pages resolve to valid resource URIs.
const URI_PREFIX: &str = "duramen://manual/";
const MIME_TYPE: &str = "text/markdown";

/// The path and the text of each page. No two pages have the same file name.
pub type ManualPages = &'static [(&'static str, &'static str)];

/// Lists all pages, without their contents.
pub fn list(pages: ManualPages) -> Vec<Value> {
    let listed = |(path, text): &(&str, &str)| {
        let name = file_name(path);
        let title = text.lines().find_map(|line| line.strip_prefix("# ")).unwrap_or(name);
        let sections: Vec<_> = text.lines().filter_map(|line| line.strip_prefix("## ")).collect();
        json!({
            "uri": format!("{URI_PREFIX}{path}"),
            "name": name,
            "title": title,
            "description": sections.join("; "),
            "mimeType": MIME_TYPE,
            "size": text.len(),
        })
    };
    pages.iter().map(listed).collect()
}

/// Returns one whole page, even if the URI points to a heading. Only the file name counts, so a URI stays valid when
/// its page moves to another folder.
pub fn read(pages: ManualPages, uri: &str) -> Option<Value> {
    let wanted = file_name(uri.strip_prefix(URI_PREFIX)?.split('#').next()?);
    let (_, text) = pages.iter().find(|(path, _)| file_name(path) == wanted)?;
    Some(json!({"uri": uri, "mimeType": MIME_TYPE, "text": text}))
}

fn file_name(path: &str) -> &str {
    path.rsplit_once('/').map_or(path, |(_, name)| name)
}
