//! Removes comments from an Avro schema. JSON has no comments, but Avro's Java library accepts them.

use std::borrow::Cow;

/// Blanks out `// …` and `/* … */` comments outside strings with spaces, so that parse errors still report the right
/// line and column. An unterminated comment is left in place for the JSON parser to reject.
pub fn without_comments(source: &str) -> Cow<'_, str> {
    let mut output = String::new();
    let mut copied = 0;
    let mut at = 0;
    let mut is_quoted = false;
    let bytes = source.as_bytes();
    while at < bytes.len() {
        let comment_length = match &bytes[at..] {
            [b'\\', ..] if is_quoted => {
                at += 2;
                continue;
            }
            [b'/', b'/', ..] if !is_quoted => {
                source[at..].find(['\n', '\r']).unwrap_or(bytes.len() - at)
            }
            [b'/', b'*', ..] if !is_quoted => match source[at + 2..].find("*/") {
                Some(length) => length + "/**/".len(),
                None => break,
            },
            rest => {
                is_quoted ^= rest[0] == b'"';
                at += 1;
                continue;
            }
        };
        output.push_str(&source[copied..at]);
        let comment = &bytes[at..at + comment_length];
        output.extend(comment.iter().map(|byte| if *byte == b'\n' { '\n' } else { ' ' }));
        at += comment_length;
        copied = at;
    }
    if copied == 0 {
        return Cow::Borrowed(source);
    }
    Cow::Owned(output + &source[copied..])
}
