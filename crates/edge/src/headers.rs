//! Helpers for the headers that a proxy or a cache interprets or rewrites.

use http::header::{
    AGE, CACHE_CONTROL, CONNECTION, DATE, ETAG, HeaderMap, HeaderName, HeaderValue,
    IF_MODIFIED_SINCE, IF_NONE_MATCH, LAST_MODIFIED, VARY,
};
use jiff::fmt::rfc2822::DateTimeParser;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Headers that are meant for one connection only, besides those that `Connection` names.
const HOP_BY_HOP: [&str; 9] = [
    "connection",
    "keep-alive",
    "proxy-authenticate",
    "proxy-authorization",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];
/// The cap on a number of seconds in a header, as RFC 9111 specifies.
const SECONDS_MAX: u64 = 1 << 31;

/// Removes the hop-by-hop headers, which apply only to the previous connection.
pub fn remove_hop_by_hop(headers: &mut HeaderMap) {
    let named = headers.get_all(CONNECTION).iter().filter_map(|value| value.to_str().ok());
    let named =
        named.flat_map(|value| value.split(',')).filter_map(|name| name.trim().parse().ok());
    let named: Vec<HeaderName> = named.collect();
    named.iter().for_each(|name| drop(headers.remove(name)));
    HOP_BY_HOP.iter().for_each(|name| drop(headers.remove(*name)));
}

/// Converts `Cache-Control` to lower case and replaces non-ASCII bytes with `?`, because [`directive`] and
/// `CachePolicy` would otherwise misread the header.
pub fn normalise(headers: &mut HeaderMap) {
    if let http::header::Entry::Occupied(mut entry) = headers.entry(CACHE_CONTROL) {
        for value in entry.iter_mut() {
            let plain = |byte: &u8| if byte.is_ascii() { byte.to_ascii_lowercase() } else { b'?' };
            let bytes: Vec<u8> = value.as_bytes().iter().map(plain).collect();
            *value =
                HeaderValue::from_bytes(&bytes).unwrap_or(HeaderValue::from_static("no-store"));
        }
    }
}

/// Returns the argument of a `Cache-Control` directive. Returns an empty string if the directive has no argument, and
/// `None` if the directive is absent.
pub fn directive<'h>(headers: &'h HeaderMap, name: &str) -> Option<&'h str> {
    let values = headers.get_all(CACHE_CONTROL).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).find_map(|part| {
        let (key, value) = part.split_once('=').unwrap_or((part, ""));
        (key.trim() == name).then(|| value.trim().trim_matches('"'))
    })
}

/// Returns the value of a `Cache-Control` directive as a duration.
pub fn directive_time(headers: &HeaderMap, name: &str) -> Option<Duration> {
    seconds(directive(headers, name)?)
}

/// Returns the age of a response on arrival (RFC 9111, 4.2.3). This is the larger of two estimates: the time since the
/// `Date` header, and the `Age` header plus the request's round-trip time.
pub fn initial_age(response: &HeaderMap, sent: SystemTime, received: SystemTime) -> Duration {
    let age = response.get(AGE).and_then(|age| seconds(age.to_str().ok()?.split(',').next()?));
    let by_age = age.unwrap_or_default() + received.duration_since(sent).unwrap_or_default();
    // `Date` has a resolution of one second, so the fraction of the current second does not count as age.
    let now_s = received.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let by_date = response.get(DATE).and_then(|date| {
        let date = DateTimeParser::new().relaxed_weekday(true).parse_timestamp(date.as_bytes());
        now_s.checked_sub(u64::try_from(date.ok()?.as_second()).unwrap_or(0))
    });
    by_age.max(Duration::from_secs(by_date.unwrap_or(0)))
}

/// Returns the request headers on which a response depends, or `None` if `Vary` contains `*` or is invalid.
pub fn varies_by(response: &HeaderMap) -> Option<Vec<HeaderName>> {
    let lines = response.get_all(VARY).iter().map(HeaderValue::as_bytes);
    let names = lines.flat_map(|line| line.split(|byte| *byte == b',')).map(<[u8]>::trim_ascii);
    let names = names.filter(|name| !name.is_empty());
    names.map(|name| HeaderName::from_bytes(name).ok().filter(|name| name != "*")).collect()
}

fn seconds(text: &str) -> Option<Duration> {
    let text = text.trim();
    let is_number = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    is_number.then(|| Duration::from_secs(text.parse().unwrap_or(SECONDS_MAX).min(SECONDS_MAX)))
}

/// The conditional headers of a client's GET. The edge evaluates them itself instead of forwarding them, because it
/// uses the same headers to revalidate its cached response with the origin.
#[derive(Debug)]
pub struct HttpPreconditions {
    tags: Option<HeaderValue>,
    since: Option<HeaderValue>,
}

impl HttpPreconditions {
    /// Removes the preconditions from a request's headers and returns them.
    pub fn take(headers: &mut HeaderMap) -> Self {
        Self { tags: headers.remove(IF_NONE_MATCH), since: headers.remove(IF_MODIFIED_SINCE) }
    }

    /// Returns whether the client already has the response with these headers.
    pub fn is_not_modified(&self, response: &HeaderMap) -> bool {
        let Some(tags) = &self.tags else {
            return self.since.is_some() && self.since.as_ref() == response.get(LAST_MODIFIED);
        };
        let strong = |tag: &str| tag.trim().trim_start_matches("W/").to_owned();
        let tags = tags.to_str().unwrap_or_default();
        let tag = response.get(ETAG);
        let tag = tag.and_then(|tag| tag.to_str().ok()).map(strong);
        tag.is_some_and(|tag| tags.split(',').any(|candidate| strong(candidate) == tag))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(lines: &[(&'static str, &'static str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in lines {
            headers.append(*name, HeaderValue::from_static(value));
        }
        headers
    }

    #[test]
    fn hop_by_hop_headers_are_removed() {
        let mut sent = headers(&[
            ("connection", "close, X-One"),
            ("connection", "x-two"),
            ("x-one", "1"),
            ("x-two", "2"),
            ("te", "trailers"),
            ("cookie", "a=b"),
        ]);
        remove_hop_by_hop(&mut sent);
        assert_eq!(sent, headers(&[("cookie", "a=b")]));
    }

    #[test]
    fn directives_are_found_however_they_are_written() {
        let mut sent = headers(&[
            ("cache-control", "Private , Max-Age=\"60\""),
            ("cache-control", "No-Store"),
            ("cache-control", "min-fresh=18446744073709551616"),
        ]);
        normalise(&mut sent);
        assert_eq!(directive(&sent, "private"), Some(""));
        assert_eq!(directive(&sent, "max-age"), Some("60"));
        assert_eq!(directive(&sent, "no-store"), Some(""));
        assert_eq!(directive(&sent, "public"), None);
        assert_eq!(directive_time(&sent, "min-fresh"), Some(Duration::from_secs(SECONDS_MAX)));
    }

    #[test]
    fn a_client_has_what_its_conditions_name() {
        let response = headers(&[("etag", "\"b\""), ("last-modified", "then")]);
        for (asked, has) in [
            (vec![("if-none-match", "\"a\", W/\"b\"")], true),
            (vec![("if-none-match", "\"a\""), ("if-modified-since", "then")], false),
            (vec![("if-modified-since", "then")], true),
            (vec![("if-modified-since", "now")], false),
            (vec![], false),
        ] {
            assert_eq!(
                HttpPreconditions::take(&mut headers(&asked)).is_not_modified(&response),
                has,
                "{asked:?}"
            );
        }
    }
}
