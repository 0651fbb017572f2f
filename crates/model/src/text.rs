//! Decodes text from users' files and requests.

use std::borrow::Cow;
use std::io::{Error, ErrorKind, Result};

/// Decodes UTF-8, or UTF-16 with a byte-order mark, and strips the mark. UTF-8 is not copied.
///
/// # Errors
/// Fails if the bytes are invalid, or if the text contains NUL.
pub fn decode_text(bytes: &[u8]) -> Result<Cow<'_, str>> {
    let (text, encoding, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    // UTF-16 without a mark is often valid UTF-8, with a NUL beside each character.
    let problem = if text.contains('\0') {
        "it contains NUL, so it is binary, UTF-32, or UTF-16 without a byte-order mark".into()
    } else if is_malformed {
        format!("it is not {} text", encoding.name())
    } else {
        return Ok(text);
    };
    Err(Error::new(ErrorKind::InvalidData, problem + "; save it as UTF-8"))
}

/// Like [`decode_text`], for the contents of a file.
///
/// # Errors
/// Fails in the same cases as [`decode_text`].
pub fn text_of(bytes: Vec<u8>) -> Result<String> {
    decode_text(&bytes).map(Cow::into_owned)
}

/// Splits a hand-written file into lines. Lines may end in LF, in CR LF, or in CR, which some macOS programs write.
pub fn lines_of(text: &str) -> impl Iterator<Item = &str> {
    text.lines().flat_map(|line| line.split('\r'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_the_same_whatever_its_byte_order_mark_says() {
        let text = "p, Jürgen 🦀, *, consume\n";
        let utf16 = |mark: [u8; 2], bytes: fn(u16) -> [u8; 2]| {
            [mark.to_vec(), text.encode_utf16().flat_map(bytes).collect()].concat()
        };
        for bytes in [
            text.as_bytes().to_vec(),
            format!("\u{feff}{text}").into_bytes(),
            utf16([0xFF, 0xFE], u16::to_le_bytes),
            utf16([0xFE, 0xFF], u16::to_be_bytes),
        ] {
            assert_eq!(text_of(bytes).unwrap(), text);
        }
        assert_eq!(text_of(Vec::new()).unwrap(), "");
    }

    #[test]
    fn text_in_another_encoding_is_rejected_and_says_what_to_do() {
        for (bytes, cause) in [
            (&b"J\xFCrgen"[..], "not UTF-8 text"),
            (b"\xFF\xFEa", "not UTF-16LE text"),
            (b"\xFF\xFE\x00\xD8", "not UTF-16LE text"),
            (b"a\0=\0", "UTF-16 without a byte-order mark"),
            (b"\0J\0\xFC", "UTF-16 without a byte-order mark"),
            (b"\xFF\xFE\0\0a\0\0\0", "UTF-32"),
        ] {
            let error = decode_text(bytes).unwrap_err().to_string();
            assert!(error.contains(cause) && error.ends_with("save it as UTF-8"), "{error}");
        }
    }
}
