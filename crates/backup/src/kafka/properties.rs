//! Parses the properties files that Kafka's tools use, and the JAAS entries in them. Error messages never quote a
//! value, because it may be a password.

use duramen_model::{decode_text, lines_of};
use std::collections::BTreeMap;

/// Property values by key. The values may be passwords.
pub(crate) type Properties = BTreeMap<String, String>;

/// Parses Java's properties format. As in Kafka, values are trimmed.
pub fn parse(bytes: &[u8]) -> Result<Properties, String> {
    let text = decode_text(bytes).map_err(|error| error.to_string())?;
    let mut lines = lines_of(&text).zip(1..);
    let mut properties = Properties::new();
    while let Some((line, number)) = lines.next() {
        let mut entry = line.trim_start().to_owned();
        if entry.is_empty() || entry.starts_with(['#', '!']) {
            continue;
        }
        while entry.bytes().rev().take_while(|byte| *byte == b'\\').count() % 2 == 1 {
            entry.pop();
            entry += lines.next().map_or("", |(next, _)| next.trim_start());
        }
        let (key, rest) = entry.split_at(entry.find(['=', ':', ' ', '\t']).unwrap_or(entry.len()));
        let rest = rest.trim_start();
        let value = unescaped(rest.strip_prefix(['=', ':']).unwrap_or(rest));
        let value = value
            .ok_or_else(|| format!("line {number} has \\u without four hexadecimal digits"))?;
        properties.insert(key.into(), value.trim().into());
    }
    Ok(properties)
}

fn unescaped(text: &str) -> Option<String> {
    let mut units = Vec::new();
    let mut rest = text.chars();
    while let Some(mut next) = rest.next() {
        if next == '\\' {
            next = match rest.next() {
                Some('u') => {
                    let mut digits = (0..4).map(|_| rest.next()?.to_digit(16));
                    units.push(digits.try_fold(0, |unit, digit| Some(unit * 16 + digit? as u16))?);
                    continue;
                }
                other => escaped(other?),
            };
        }
        units.extend_from_slice(next.encode_utf16(&mut [0; 2]));
    }
    Some(String::from_utf16_lossy(&units))
}

/// Returns the character that `letter` stands for after a backslash.
fn escaped(letter: char) -> char {
    match letter {
        'n' => '\n',
        'r' => '\r',
        't' => '\t',
        'f' => '\x0c',
        other => other,
    }
}

/// Returns the options of a JAAS entry, `MODULE required NAME="VALUE" …;`, or `None` if an option is malformed. Parsing
/// is lenient: the module name and the flag are not checked, and the final semicolon is optional.
pub fn jaas_options(entry: &str) -> Option<Properties> {
    let (_module, rest) = jaas_word(skip_comments(entry), &[';']);
    let (_flag, rest) = jaas_word(skip_comments(rest), &[';']);
    let mut rest = skip_comments(rest);
    let mut options = Properties::new();
    while !rest.is_empty() && !rest.starts_with(';') {
        let (name, after) = jaas_word(rest, &[';', '=']);
        let (value, after) = jaas_value(skip_comments(skip_comments(after).strip_prefix('=')?))?;
        options.insert(name.into(), value);
        rest = skip_comments(after);
    }
    Some(options)
}

/// Skips white space, and comments in both of Java's forms.
fn skip_comments(mut text: &str) -> &str {
    loop {
        text = text.trim_start();
        text = if let Some(comment) = text.strip_prefix("/*") {
            comment.split_once("*/").map_or("", |(_, rest)| rest)
        } else if let Some(comment) = text.strip_prefix("//") {
            comment.split_once(['\n', '\r']).map_or("", |(_, rest)| rest)
        } else {
            return text;
        };
    }
}

/// Splits the text at the first white space, comment or delimiter.
fn jaas_word<'t>(text: &'t str, delimiters: &[char]) -> (&'t str, &'t str) {
    let end = text.char_indices().find(|(at, letter)| {
        let is_comment = ["/*", "//"].iter().any(|start| text[*at..].starts_with(start));
        is_comment || letter.is_whitespace() || delimiters.contains(letter)
    });
    text.split_at(end.map_or(text.len(), |(at, _)| at))
}

/// Parses a word or a quoted string, and returns it with the remaining text.
fn jaas_value(text: &str) -> Option<(String, &str)> {
    let mut rest = text.chars();
    let Some(quote) = rest.next().filter(|first| matches!(first, '"' | '\'')) else {
        let (word, rest) = jaas_word(text, &[';']);
        return Some((word.into(), rest));
    };
    let mut value = String::new();
    loop {
        match rest.next()? {
            '\\' => value.push(escaped(rest.next()?)),
            next if next == quote => return Some((value, rest.as_str())),
            next => value.push(next),
        }
    }
}
