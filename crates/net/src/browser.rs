//! Protects ports without authentication from DNS rebinding. In that attack, a web site serves a page and then makes
//! its own host name resolve to this server, so the browser lets the page read this server's responses. Such a request
//! can be recognised by its `Host` header, which still has the site's name.

use http::uri::Authority;
use http::{HeaderMap, header};
use std::net::IpAddr;

/// Host name suffixes that never belong to a web site. Browsers resolve `.localhost` themselves, and duramen's nodes
/// resolve `.node.duramen`.
const PRIVATE_SUFFIXES: [&str; 2] = [".localhost", ".node.duramen"];

/// Suffixes that are reserved for private networks, such as that of `host.docker.internal`. No public web site can have
/// such a name, so programs need not have it listed.
const RESERVED_SUFFIXES: [&str; 5] =
    [".internal", ".test", ".localdomain", ".home.arpa", ".duramen"];

/// The clients whose `Host` header is checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CheckedClients {
    /// Only those whose headers show a browser. Programs on a network use names that the server cannot know.
    Browsers,
    /// All clients, because a page can make its requests look like those of a program.
    All,
}

/// Returns whether a checked client sent the request with a host name that could belong to a web site. `is_own` returns
/// whether a lowercase name is known to be this server's.
pub fn uses_foreign_name(
    headers: &HeaderMap,
    checked: CheckedClients,
    is_own: impl FnOnce(&str) -> bool,
) -> bool {
    let Some(host) = headers.get(header::HOST) else { return false };
    let is_program = !is_browser(headers);
    if is_program && (checked == CheckedClients::Browsers || !host.as_bytes().contains(&b'.')) {
        return false;
    }
    let Some(name) = host.to_str().ok().and_then(host_name) else { return true };
    let ends_in = |suffixes: &[&str]| suffixes.iter().any(|suffix| name.ends_with(suffix));
    let is_safe = !name.contains('.')
        || name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
        || ends_in(&PRIVATE_SUFFIXES)
        || (is_program && ends_in(&RESERVED_SUFFIXES))
        || is_own(&name);
    !is_safe
}

/// Returns the host of `HOST` or `HOST:PORT`, in lower case and without a final dot.
pub fn host_name(authority: &str) -> Option<String> {
    let authority: Authority = authority.parse().ok()?;
    let host = authority.host();
    Some(host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase())
}

/// Returns whether a browser sent the request. The `Origin` header alone does not show that, because browsers omit it
/// when a page reads from its own site, so `User-Agent` is checked too. PowerShell is excluded, because it only
/// imitates a browser's `User-Agent`.
fn is_browser(headers: &HeaderMap) -> bool {
    let is_browser = |agent: &[u8]| {
        agent.starts_with(b"Mozilla/") && !String::from_utf8_lossy(agent).contains("PowerShell/")
    };
    headers.contains_key(header::ORIGIN)
        || headers.get(header::USER_AGENT).is_some_and(|agent| is_browser(agent.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_rejected(host: &str, agent: &str) -> bool {
        let headers = [(header::HOST, host), (header::USER_AGENT, agent)];
        let headers = headers.map(|(name, value)| (name, value.parse().unwrap()));
        let headers = HeaderMap::from_iter(headers);
        uses_foreign_name(&headers, CheckedClients::Browsers, |name| name == "n1.example")
    }

    #[test]
    fn a_browser_needs_an_address_a_name_without_a_dot_or_a_known_name() {
        let firefox = "Mozilla/5.0 (X11; Linux x86_64; rv:140.0) Gecko/20100101 Firefox/140.0";
        for host in ["10.0.0.7:80", "[::ffff:10.0.0.7]:80", "n1", "a.localhost", "N1.Example.:80"] {
            assert!(!is_rejected(host, firefox), "{host}");
        }
        for host in ["site.example", "localhost.example", "10.0.0.7.example", "x.n1.example", ""] {
            assert!(is_rejected(host, firefox), "{host}");
        }
    }

    #[test]
    fn programs_may_use_any_name_where_only_browsers_are_checked() {
        for agent in ["curl/8.5.0", "Mozilla/5.0 (Windows NT; en-US) WindowsPowerShell/5.1"] {
            assert!(!is_rejected("site.example", agent), "{agent}");
        }
    }
}
