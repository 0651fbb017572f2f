//! Inspects a bucket's XML responses, to validate them before `object_store` reads them.

use crate::location::check_key;
use quick_xml::Reader;
use quick_xml::escape::unescape;
use quick_xml::events::{BytesStart, Event};

/// The root elements of listings. Amazon uses the first name; other servers name the root after the request.
const LISTINGS: [&str; 3] = ["ListBucketResult", "ListBucketV2Result", "ListObjects"];

/// Validates one page of a bucket listing, and removes the entries whose keys duramen cannot have written. They are
/// removed because `object_store` fails on some such keys and alters others.
///
/// A valid page is a complete XML document that either has a continuation token or ends the listing. Returns `None` for
/// any other document, which `object_store` would mistake for an empty listing.
pub fn listing_page(document: &str) -> Option<String> {
    // The reader's positions would not count a byte-order mark.
    let document = document.trim_start_matches('\u{feff}');
    let mut reader = reader(document);
    let root = read_root(&mut reader)?;
    if !LISTINGS.iter().any(|name| root.starts_with(name.as_bytes())) {
        return None;
    }
    let mut page = String::with_capacity(document.len());
    let mut copied = 0;
    let mut is_truncated = false;
    let mut has_token = false;
    loop {
        let start = reader.buffer_position() as usize;
        let tag = match reader.read_event().ok()? {
            Event::Start(tag) => tag,
            Event::End(_) => break,
            Event::Eof => return None,
            _ => continue,
        };
        reader.read_to_end(tag.name()).ok()?;
        let end = reader.buffer_position() as usize;
        let text = |name| element(&document[start..end], name);
        let mut is_kept = true;
        match tag.name().as_ref() {
            b"Contents" => is_kept = is_ours(&text("Key"), ""),
            b"CommonPrefixes" => is_kept = is_ours(&text("Prefix"), "/"),
            b"IsTruncated" => {
                is_truncated |= text("IsTruncated").trim().eq_ignore_ascii_case("true")
            }
            b"NextContinuationToken" => {
                has_token = !text("NextContinuationToken").trim().is_empty()
            }
            _ => {}
        }
        if !is_kept {
            page.push_str(&document[copied..start]);
            copied = end;
        }
    }
    (has_token || !is_truncated).then(|| page + &document[copied..])
}

/// Returns the text of the first element with this name, or an empty string if there is none or its text is invalid.
pub(crate) fn element(document: &str, name: &str) -> String {
    let mut reader = reader(document);
    loop {
        match reader.read_event() {
            Ok(Event::Start(tag)) if tag.name().as_ref() == name.as_bytes() => {
                return read_text(&mut reader).unwrap_or_default();
            }
            Ok(Event::Eof) | Err(_) => return String::new(),
            Ok(_) => {}
        }
    }
}

/// Returns the name of the root element, or `None` if the document is incomplete.
pub(crate) fn root(document: &str) -> Option<String> {
    let mut reader = reader(document);
    let root = read_root(&mut reader)?;
    reader.read_to_end(root.name()).ok()?;
    String::from_utf8(root.name().as_ref().to_vec()).ok()
}

fn reader(document: &str) -> Reader<&[u8]> {
    let mut reader = Reader::from_str(document);
    reader.config_mut().expand_empty_elements = true;
    // A foreign key with an unescaped ampersand must spoil only its own entry.
    reader.config_mut().allow_dangling_amp = true;
    reader
}

fn read_root<'a>(reader: &mut Reader<&'a [u8]>) -> Option<BytesStart<'a>> {
    loop {
        match reader.read_event().ok()? {
            Event::Start(tag) => return Some(tag),
            Event::Text(text) if text.trim_ascii().is_empty() => {}
            Event::Decl(_) | Event::PI(_) | Event::Comment(_) => {}
            _ => return None,
        }
    }
}

/// Reads the text up to the next tag.
fn read_text(reader: &mut Reader<&[u8]>) -> Option<String> {
    let mut text = String::new();
    loop {
        match reader.read_event().ok()? {
            Event::Text(part) => text += &unescape(&part.decode().ok()?).ok()?,
            Event::CData(part) => text += &part.decode().ok()?,
            Event::GeneralRef(name) => {
                text += &unescape(&format!("&{};", name.decode().ok()?)).ok()?
            }
            _ => return Some(text),
        }
    }
}

/// Returns whether duramen could have written an object with this key, or this prefix before `ending`.
fn is_ours(key: &str, ending: &str) -> bool {
    !key.ends_with(' ') && check_key(key.strip_suffix(ending).unwrap_or(key)).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    #[test]
    fn a_page_may_use_any_form_of_xml() {
        let ours = "<Contents><Key><![CDATA[a&b]]></Key></Contents>";
        let foreign =
            "<Contents><Key>a&b</Key></Contents><CommonPrefixes><Prefix/></CommonPrefixes>";
        let page =
            |entries: &str| format!("<!-- é --> <ListBucketResult>\n{entries}</ListBucketResult>");
        let all = format!("\u{feff}{}", page(&[foreign, ours, foreign].concat()));
        assert_eq!(listing_page(&all), Some(page(ours)));
        assert!(listing_page("<ListBucketResult/>").is_some());
        assert_eq!(listing_page("text <ListBucketResult/>"), None);
        let truncated = "<IsTruncated><![CDATA[true]]></IsTruncated><NextContinuationToken/>";
        assert_eq!(listing_page(&page(truncated)), None);
    }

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
