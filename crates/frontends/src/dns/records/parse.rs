//! Reads the lines of the record file: `NAME [TTL] [IN] TYPE VALUE` as in zone files (RFC 1035, section 5),
//! `NAME [TTL] ADDRESS` and `NAME BLOCK`.

use super::{DnsRecordFileError, TTL};
use duramen_model::{escape, lines_of};
use hickory_proto::ProtoError;
use hickory_proto::rr::{Name, RData, Record, RecordType};
use hickory_proto::serialize::txt::{Parser, parse_ttl};
use std::net::IpAddr;

/// The supported record types, each with the number of words in its value if that number is fixed.
const TYPES: [(RecordType, Option<usize>); 10] = [
    (RecordType::A, Some(1)),
    (RecordType::AAAA, Some(1)),
    (RecordType::CAA, None),
    (RecordType::CNAME, Some(1)),
    (RecordType::MX, Some(2)),
    (RecordType::NS, Some(1)),
    (RecordType::PTR, Some(1)),
    (RecordType::SOA, Some(7)),
    (RecordType::SRV, Some(4)),
    (RecordType::TXT, None),
];
/// The keyword that replaces an address to declare a name that exists but has no records.
const BLOCK: &str = "BLOCK";
/// The maximum TTL, in seconds. Clients treat larger values as zero (RFC 2181, section 8).
const TTL_MAX: u32 = i32::MAX.unsigned_abs();

/// Splits a record file into entries, and returns each with the number of its first line.
///
/// Comments are removed. A comment starts at any unquoted `;`, or at an unquoted `#` that begins a word. An entry can
/// span several lines inside parentheses, provided that the `(` begins a word.
pub fn entries(text: &str) -> Result<Vec<(usize, String)>, DnsRecordFileError> {
    let mut entries = Vec::new();
    let mut entry = String::new();
    let mut first = 1;
    let mut is_open = false;
    for (number, line) in (1..).zip(lines_of(text)) {
        if !is_open {
            first = number;
        }
        let mut is_quoted = false;
        let mut before = ' ';
        for c in line.chars() {
            let mut kept = c;
            match c {
                _ if before == '\\' => {}
                '"' => is_quoted = !is_quoted,
                _ if is_quoted => {}
                ';' => break,
                '#' if before.is_whitespace() => break,
                '(' if !is_open && before.is_whitespace() => (is_open, kept) = (true, ' '),
                ')' if is_open => (is_open, kept) = (false, ' '),
                _ => {}
            }
            entry.push(kept);
            before = if before == '\\' { ' ' } else { c };
        }
        if is_open {
            entry.push(' ');
        } else {
            entries.push((first, std::mem::take(&mut entry)));
        }
    }
    if is_open {
        return Err(DnsRecordFileError { line: first, cause: "a ( is not closed".into() });
    }
    Ok(entries)
}

/// The parser state that carries over from one line to the next.
#[derive(Debug, Default)]
pub struct RecordFileParser {
    origin: Option<Name>,
    ttl: Option<u32>,
    last_name: Option<Name>,
    /// Warnings about entries that were accepted but are probably mistakes.
    pub warnings: Vec<String>,
}

impl RecordFileParser {
    /// Parses an entry into its name and its record. A blocked name has no record. Returns `None` for an empty entry or
    /// a directive.
    pub fn read(&mut self, entry: &str) -> Result<Option<(Name, Option<Record>)>, String> {
        let (first, rest) = word(entry);
        if first.is_empty() {
            return Ok(None);
        }
        if first.starts_with('$') {
            return self.directive(first, rest).map(|()| None);
        }
        if first.parse::<IpAddr>().is_ok() {
            return Err(format!("the name comes first, as in \"db.example.net. {first}\""));
        }
        let is_indented = entry.starts_with(char::is_whitespace);
        let (name, mut rest) = match &self.last_name {
            Some(last) if is_indented && omits_name(first, rest) => (last.clone(), entry.trim()),
            Some(_) if is_indented && type_named(first).is_some() => {
                let right = "write a type in capitals, and do not indent a name";
                self.warnings
                    .push(format!("{} is read as a name: {right}", quote_for_error(first)));
                (self.name(first)?, rest)
            }
            _ => (self.name(first)?, rest),
        };
        self.last_name = Some(name.clone());
        let mut ttl = None;
        let mut has_class = false;
        while let (next, behind) = word(rest)
            && !behind.is_empty()
        {
            if !has_class && next.eq_ignore_ascii_case("IN") {
                has_class = true;
            } else if ttl.is_none() && is_time(next) {
                ttl = Some(time(next)?);
            } else {
                break;
            }
            rest = behind;
        }
        let ttl = ttl.or(self.ttl).unwrap_or(TTL);
        let record = self.value(rest)?.map(|data| Record::from_rdata(name.clone(), ttl, data));
        Ok(Some((name, record)))
    }

    fn directive(&mut self, directive: &str, value: &str) -> Result<(), String> {
        match directive.to_ascii_uppercase().as_str() {
            "$ORIGIN" if !value.is_empty() => self.origin = Some(self.name(value)?),
            "$TTL" => self.ttl = Some(time(value)?),
            _ => {
                let known = "the file can have \"$ORIGIN NAME\" and \"$TTL TIME\"";
                return Err(format!(
                    "{} is not supported here: {known}",
                    quote_for_error(directive)
                ));
            }
        }
        Ok(())
    }

    /// Parses a name. A name without a final dot is relative to the origin, if one is set.
    fn name(&mut self, text: &str) -> Result<Name, String> {
        if text == "@" {
            let missing = || "@ needs a line such as \"$ORIGIN example.net.\" above it".to_owned();
            return self.origin.clone().ok_or_else(missing);
        }
        let invalid = |error: ProtoError| {
            format!(
                "{} is not a valid name: {}",
                quote_for_error(text),
                escape::one_line(&error.to_string())
            )
        };
        let mut name = Name::from_str_relaxed(text).map_err(invalid)?;
        if !name.is_fqdn()
            && let Some(origin) = &self.origin
        {
            name = name.append_domain(origin).map_err(invalid)?;
        }
        name.set_fqdn(true);
        if name.iter().skip(name.is_wildcard().into()).any(|label| label.contains(&b'*')) {
            let right = "* can only be the whole first label, as in *.example.net.";
            self.warnings.push(format!("{} is not a wildcard: {right}", quote_for_error(text)));
        }
        Ok(name)
    }

    /// Parses an address, or a type followed by its value. Returns `None` for `BLOCK`.
    fn value(&mut self, text: &str) -> Result<Option<RData>, String> {
        let (first, rest) = word(text);
        if rest.is_empty() {
            return match text.parse::<IpAddr>() {
                Ok(address) => Ok(Some(address.into())),
                Err(_) if text.eq_ignore_ascii_case(BLOCK) => Ok(None),
                Err(_) => Err(format!(
                    "expected an address, a type with its value or BLOCK after the name, not {}",
                    quote_for_error(text)
                )),
            };
        }
        let Some((kind, words)) = type_named(first) else {
            let known = TYPES.map(|(kind, _)| kind.to_string()).join(", ");
            return Err(format!("{} is not one of the types {known}", quote_for_error(first)));
        };
        let invalid = |reason: String| {
            format!("{} is not a valid value of type {kind}: {reason}", quote_for_error(rest))
        };
        let value = match words {
            Some(words) => self.words(rest, words).map_err(invalid)?,
            None => rest.to_owned(),
        };
        // The library's parser only reads whole zone files, so wrap the value in a one-line zone. Use `@` as the owner,
        // because the record's real name could be mistaken for a zone file directive.
        let origin = self.origin.clone().unwrap_or_else(Name::root);
        let zone = Parser::new(format!("@ {TTL} IN {kind} {value}\n"), None, Some(origin)).parse();
        let (_, sets) =
            zone.map_err(|error| invalid(escape::one_line(&error.to_string()).into()))?;
        let data = sets.values().flat_map(|set| set.records_without_rrsigs()).next();
        data.map(|record| Some(record.data.clone())).ok_or_else(|| format!("{kind} needs a value"))
    }

    /// Returns the first `wanted` words of a value, with `@` replaced by the origin.
    fn words(&mut self, value: &str, wanted: usize) -> Result<String, String> {
        let spelled = |word: &str| match word {
            "@" => self.name(word).map(|origin| origin.to_ascii()),
            _ => Ok(word.to_owned()),
        };
        let mut words = value.split_whitespace().map(spelled).collect::<Result<Vec<_>, _>>()?;
        if words.len() > wanted {
            let rest = quote_for_error(&words.split_off(wanted).join(" "));
            self.warnings.push(format!("{rest} is ignored: write one record per line"));
        }
        Ok(words.join(" "))
    }
}

/// Splits off the first word, and returns it with the remaining text.
fn word(text: &str) -> (&str, &str) {
    let text = text.trim();
    text.split_once(char::is_whitespace).map_or((text, ""), |(word, rest)| (word, rest.trim()))
}

/// Returns whether an indented line omits the record's name, as zone files allow. Only an upper-case first word counts
/// as a record type, so `mx 10.0.0.7` defines a host called `mx`.
fn omits_name(first: &str, rest: &str) -> bool {
    let has_more = !word(rest).1.is_empty();
    let is_type = TYPES.iter().any(|(kind, _)| kind.to_string() == first);
    is_type || has_more && (is_time(first) || first.eq_ignore_ascii_case("IN"))
}

/// Looks up a word in [`TYPES`], ignoring case.
fn type_named(word: &str) -> Option<(RecordType, Option<usize>)> {
    TYPES.into_iter().find(|(kind, _)| kind.to_string().eq_ignore_ascii_case(word))
}

fn is_time(word: &str) -> bool {
    let is_part = |c: char| c.is_ascii_digit() || "smhdw".contains(c.to_ascii_lowercase());
    word.starts_with(|c: char| c.is_ascii_digit()) && word.chars().all(is_part)
}

fn time(text: &str) -> Result<u32, String> {
    parse_ttl(text).ok().filter(|ttl| *ttl <= TTL_MAX).ok_or_else(|| {
        format!(
            "{} is not a valid time to live: use up to {TTL_MAX} seconds, or 5m or 1h",
            quote_for_error(text)
        )
    })
}

fn quote_for_error(text: &str) -> String {
    format!("\"{}\"", escape::one_line(text))
}
