//! Minimal XML parsing, enough to validate a bucket's responses before `object_store` reads them.

use crate::location::check_key;

/// The root elements of listings. Amazon uses the first name; other servers name the root after the request.
const LISTINGS: [&str; 3] = ["ListBucketResult", "ListBucketV2Result", "ListObjects"];

/// Validates one page of a bucket listing, and removes the entries whose keys duramen cannot have written. They are
/// removed because `object_store` fails on some such keys and alters others.
///
/// A valid page is a complete XML document that either has a continuation token or ends the listing. Returns `None` for
/// any other document, which `object_store` would mistake for an empty listing.
pub fn listing_page(document: &str) -> Option<String> {
    let root = root(document)?;
    let is_truncated = element(document, "IsTruncated").trim().eq_ignore_ascii_case("true");
    if !LISTINGS.iter().any(|name| root.starts_with(name))
        || is_truncated && element(document, "NextContinuationToken").trim().is_empty()
    {
        return None;
    }
    let objects = retain_elements(document, "Contents", |entry| is_ours(entry, "Key", ""))?;
    retain_elements(&objects, "CommonPrefixes", |entry| is_ours(entry, "Prefix", "/"))
}

/// Returns the text of the first element with this name, or an empty string if there is none.
pub(crate) fn element<'a>(document: &'a str, name: &str) -> &'a str {
    let rest = document.split_once(&format!("<{name}>")).unwrap_or_default().1;
    rest.split_once('<').unwrap_or_default().0
}

/// Returns the name of the root element, or `None` if the document is incomplete.
pub(crate) fn root(document: &str) -> Option<&str> {
    let mut rest = document.trim_start_matches('\u{feff}').trim();
    for (open, close) in [("<?", "?>"), ("<!--", "-->")] {
        if rest.starts_with(open) {
            rest = rest.split_once(close)?.1.trim_start();
        }
    }
    let (tag, content) = rest.strip_prefix('<')?.split_once('>')?;
    let name = tag.split(|c: char| c.is_whitespace() || c == '/').next()?;
    let is_whole = if tag.ends_with('/') {
        content.is_empty()
    } else {
        content.contains(&format!("</{name}>"))
    };
    is_whole.then_some(name)
}

/// Filters the XML elements called `name`, and keeps only those for whose content `keeps` returns true.
fn retain_elements(mut rest: &str, name: &str, keeps: impl Fn(&str) -> bool) -> Option<String> {
    let open = format!("<{name}>");
    let close = format!("</{name}>");
    let mut kept = String::with_capacity(rest.len());
    while let Some((before, entry)) = rest.split_once(&open) {
        let (entry, after) = entry.split_once(&close)?;
        kept.push_str(before);
        if keeps(entry) {
            kept.extend([open.as_str(), entry, close.as_str()]);
        }
        rest = after;
    }
    Some(kept + rest)
}

/// Returns whether an entry of a bucket listing has an object key that duramen could have written.
fn is_ours(entry: &str, name: &str, ending: &str) -> bool {
    let key = match entry.split_once(&format!("<{name}><![CDATA[")) {
        Some((_, rest)) => rest.split_once("]]>").map(|(key, _)| key.to_owned()),
        None => unescaped(element(entry, name)),
    };
    key.is_some_and(|key| {
        !key.ends_with(' ') && check_key(key.strip_suffix(ending).unwrap_or(&key)).is_ok()
    })
}

fn unescaped(text: &str) -> Option<String> {
    let mut pieces = text.split('&');
    let mut plain = pieces.next()?.to_owned();
    for piece in pieces {
        let (name, rest) = piece.split_once(';')?;
        plain.push(match name {
            "amp" => '&',
            "lt" => '<',
            "gt" => '>',
            "quot" => '"',
            "apos" => '\'',
            _ => char::from_u32(match name.strip_prefix("#x") {
                Some(digits) => u32::from_str_radix(digits, 16).ok()?,
                None => name.strip_prefix('#')?.parse().ok()?,
            })?,
        });
        plain.push_str(rest);
    }
    Some(plain)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(50), ..Default::default() })]

        #[test]
        fn a_page_keeps_exactly_the_possible_keys_and_no_part_of_it_is_a_page(
            keys in prop::collection::vec("[a/.&<é\n\u{1}]{0,5}", 0..6), cut: prop::sample::Index
        ) {
            let entry = |key: &String| {
                let key = key.replace('&', "&amp;").replace('<', "&#60;").replace('\u{1}', "&#x1;");
                format!("<Contents><Key>{key}</Key></Contents>")
            };
            let page = |entries: String| {
                format!("<?xml version='1.0'?>\n<ListBucketResult a='b'>{entries}</ListBucketResult>")
            };
            let all = page(keys.iter().map(entry).collect());
            let ours = page(keys.iter().filter(|key| check_key(key).is_ok()).map(entry).collect());
            prop_assert_eq!(listing_page(&all), Some(ours));
            let part = String::from_utf8_lossy(&all.as_bytes()[..cut.index(all.len())]).into_owned();
            prop_assert_eq!(listing_page(&part), None);
        }
    }
}
