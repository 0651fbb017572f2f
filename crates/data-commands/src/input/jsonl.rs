//! The JSON Lines reader. It validates each line and extracts its key. Values are stored verbatim.

use super::text::InputLine;
use super::{InputError, InputOptions, InputRecord, InputRecordSink, listed, quoted};
use serde::de::IgnoredAny;
use serde_json::value::RawValue;
use std::collections::BTreeMap;

pub const SPLIT_THE_ARRAY: &str = "write each item on a line: jq -c '.[]' FILE | duramen produce …";

pub struct JsonLinesReader {
    key_field: Option<String>,
    from_line: u64,
    allows_text: bool,
    allows_lone_array: bool,
    values: u64,
    /// The line number and text of the first value, which is held back if it is an array. If no other value follows,
    /// the file is a single JSON array rather than JSON Lines.
    buffered_first_array: Option<(u64, String)>,
    has_seen_field: bool,
    has_noted_keyless: bool,
}

impl JsonLinesReader {
    pub fn new(options: &InputOptions) -> Self {
        Self {
            key_field: options.key_field.clone(),
            from_line: options.from_line,
            allows_text: options.allows_text,
            allows_lone_array: options.allows_lone_array,
            values: 0,
            buffered_first_array: None,
            has_seen_field: false,
            has_noted_keyless: false,
        }
    }

    pub fn push_line<S: InputRecordSink>(
        &mut self,
        line: InputLine<'_>,
        sink: &mut S,
    ) -> Result<(), S::Error> {
        let text = line.without_bom().trim();
        if text.is_empty() {
            return Ok(());
        }
        self.values += 1;
        if line.number < self.from_line {
            let has_field = |path: &String| find(text, path).is_some();
            self.has_seen_field = self.has_seen_field || self.key_field.iter().any(has_field);
            return Ok(());
        }
        if self.allows_text {
            return self.emit_record(line.number, line.without_bom().trim_end_matches('\n'), sink);
        }
        serde_json::from_str::<IgnoredAny>(text)
            .map_err(|error| not_json(line.number, text, &error))?;
        if self.values == 1 && text.starts_with('[') && !self.allows_lone_array {
            self.buffered_first_array = Some((line.number, text.into()));
            return Ok(());
        }
        if let Some((number, text)) = self.buffered_first_array.take() {
            self.emit_record(number, &text, sink)?;
        }
        self.emit_record(line.number, text, sink)
    }

    pub fn finish(&self) -> Result<(), InputError> {
        let Some((line, _)) = self.buffered_first_array else { return Ok(()) };
        let advice = format!("{SPLIT_THE_ARRAY}\nor leave out --input, to store it as one record");
        Err(InputError::new(
            line,
            "is the whole file",
            "it is one JSON array, not JSON Lines",
            advice,
        ))
    }

    fn emit_record<S: InputRecordSink>(
        &mut self,
        line: u64,
        text: &str,
        sink: &mut S,
    ) -> Result<(), S::Error> {
        let key = self.key(line, text, sink)?;
        let key = key.as_deref().map(str::as_bytes);
        let value = Some(text.as_bytes());
        sink.record(InputRecord { line, last_line: line, key, value, ..InputRecord::default() })
    }

    /// Extracts a line's key: a string without its quotes, or a number or boolean verbatim.
    fn key(
        &mut self,
        line: u64,
        text: &str,
        sink: &mut impl InputRecordSink,
    ) -> Result<Option<String>, InputError> {
        let Some(path) = &self.key_field else { return Ok(None) };
        let found = find(text, path);
        self.has_seen_field |= found.is_some();
        let unusable = |cause: String| {
            let advice = "name a string or a number with --key-field; a path looks like user.id";
            InputError::new(line, format!("has no key at {}", quoted(path)), cause, advice)
        };
        match found {
            None if !self.has_seen_field => Err(unusable(match fields(text) {
                Some(fields) if !fields.is_empty() => {
                    format!("its fields are {}", listed(fields.keys()))
                }
                _ => "it has no fields".into(),
            })),
            None | Some("null") => {
                if !std::mem::replace(&mut self.has_noted_keyless, true) {
                    let path = quoted(path);
                    sink.note(&format!(
                        "line {line} has no value at {path}; such records get no key"
                    ));
                }
                Ok(None)
            }
            Some(json) if json.starts_with(['{', '[']) => {
                Err(unusable(format!("there is an object or an array: {}", quoted(json))))
            }
            Some(json) if json.starts_with('"') => {
                serde_json::from_str(json).map_err(|error| unusable(reason(&error)))
            }
            Some(json) => Ok(Some(json.into())),
        }
    }
}

/// Returns the JSON at each of the given fields or paths, or `None` if the text is not a JSON object or array.
pub fn values_at<'j>(json: &'j str, paths: &[String]) -> Option<Vec<Option<&'j str>>> {
    let fields = match fields(json) {
        Some(fields) => fields,
        None => serde_json::from_str::<Vec<IgnoredAny>>(json).map(|_| BTreeMap::new()).ok()?,
    };
    let at =
        |path: &String| fields.get(path).map(|&found| found.get()).or_else(|| find(json, path));
    Some(paths.iter().map(at).collect())
}

fn fields(json: &str) -> Option<BTreeMap<String, &RawValue>> {
    serde_json::from_str(json).ok()
}

/// Returns the JSON at a path such as `user.id` or `$.items[0].id`. If an object has a field literally named `user.id`,
/// that field takes precedence over the nested one.
fn find<'j>(mut json: &'j str, mut path: &str) -> Option<&'j str> {
    loop {
        let fields = fields(json);
        if let Some(found) = fields.as_ref().and_then(|fields| fields.get(path)) {
            return Some(found.get());
        }
        path = path.strip_prefix("$.").or(path.strip_prefix(['.', '['])).unwrap_or(path);
        let (step, rest) = path.split_at(path.find(['.', '[']).unwrap_or(path.len()));
        json = match fields {
            Some(fields) => fields.get(step)?.get(),
            None => {
                let index: usize = step.trim_end_matches(']').parse().ok()?;
                serde_json::from_str::<Vec<&RawValue>>(json).ok()?.get(index)?.get()
            }
        };
        if rest.is_empty() {
            return Some(json);
        }
        path = rest.strip_prefix('.').unwrap_or(rest);
    }
}

/// Returns the JSON parser's error message without its line number. Each line is parsed separately, so that number is
/// always 1.
pub fn reason(error: &serde_json::Error) -> String {
    error.to_string().replace(" at line 1 column ", " at byte ")
}

/// Builds the error for a line that is not a single JSON value.
pub fn not_json(line: u64, text: &str, error: &serde_json::Error) -> InputError {
    let is_open = error.is_eof();
    let (cause, advice) = if text.starts_with('[') && is_open {
        ("it begins a JSON array that does not end in this line".into(), SPLIT_THE_ARRAY)
    } else if is_open {
        (
            "the value does not end in this line: the file is pretty-printed, or cut off".into(),
            "write each value on a line: jq -c . FILE | duramen produce …",
        )
    } else {
        (
            format!("{}, in {}", reason(error), quoted(text)),
            "correct or remove that line; --input csv reads tables, and --input lines any text",
        )
    };
    InputError::new(line, "is not a JSON value", cause, advice)
}
