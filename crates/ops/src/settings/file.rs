//! Parses the configuration file into a flat list of keys, values and line numbers, without interpreting the keys. The
//! file's extension decides whether it is parsed as TOML or YAML.

use super::error::SettingProblem;
use super::fields::FIELDS;
use saphyr::{LoadableYamlNode, MarkedYaml, Scalar, YamlData};
use std::path::Path;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

/// One setting in a configuration file, with its key and value.
#[derive(Debug, Clone, PartialEq)]
pub struct ConfigFileEntry {
    /// The dotted key.
    pub key: String,
    /// The number of the line that holds the setting, counted from 1.
    pub line: usize,
    pub value: ConfigFileValue,
}

/// A value from the configuration file, classified by its TOML or YAML type.
#[derive(Debug, Clone, PartialEq)]
pub enum ConfigFileValue {
    /// A string.
    Text(String),
    /// An integer, kept as text.
    Integer(String),
    /// A floating-point number, as written.
    Float(String),
    /// True or false.
    Boolean(bool),
    /// A list of strings.
    List(Vec<String>),
    /// A value of a type that no setting accepts, with the name of that type.
    Other(&'static str),
}

/// Parses `text`, the content of the configuration file `file`, and returns its entries in file order.
pub fn read(file: &Path, text: &str) -> Result<Vec<ConfigFileEntry>, SettingProblem> {
    let is_yaml = file.extension().is_some_and(|ending| {
        ending.eq_ignore_ascii_case("yaml") || ending.eq_ignore_ascii_case("yml")
    });
    let read = if is_yaml { from_yaml(text) } else { from_toml(text) };
    read.map_err(|(line, mut message)| {
        // The YAML parser may notice such a character only in a later line.
        let lines = (1..=line).zip(text.lines());
        message.extend(lines.filter_map(invisible_character_hint).last());
        SettingProblem::Syntax { file: file.to_owned(), line, message }
    })
}

/// Points out a character that looks like a space or like nothing. Text that was copied from a web page often has one.
fn invisible_character_hint((number, line): (usize, &str)) -> Option<String> {
    let is_zero_width = |c: char| matches!(c, '\u{200b}'..='\u{200f}' | '\u{2060}');
    let is_invisible = |c: char| is_zero_width(c) || (c.is_whitespace() && !c.is_ascii());
    let (index, character) = line.chars().enumerate().find(|(_, c)| is_invisible(*c))?;
    Some(format!(
        "; line {number}, column {} has the invisible character U+{:04X}: delete it, or type an \
         ordinary space",
        index + 1,
        u32::from(character)
    ))
}

/// Returns whether `key` names a known section. Only known sections are flattened into their keys, so that an unknown
/// section causes one error instead of one per key.
fn is_section(key: &str) -> bool {
    FIELDS.iter().any(|field| field.section_and_name().0 == key)
}

fn dotted(prefix: &str, name: &str) -> String {
    if prefix.is_empty() { name.to_owned() } else { format!("{prefix}.{name}") }
}

fn from_toml(text: &str) -> Result<Vec<ConfigFileEntry>, (usize, String)> {
    let line_of = |at: usize| 1 + text[..at.min(text.len())].matches('\n').count();
    let table = DeTable::parse(text).map_err(|error| {
        let at = error.span().map_or(0, |span| span.start);
        (line_of(at), error.message().to_owned())
    })?;
    let mut found = Vec::new();
    flatten_toml("", table.get_ref(), &line_of, &mut found);
    // Sort the entries by line, so that errors are reported in the order of the file.
    found.sort_by_key(|entry| entry.line);
    Ok(found)
}

fn flatten_toml(
    prefix: &str,
    table: &DeTable<'_>,
    line_of: &impl Fn(usize) -> usize,
    found: &mut Vec<ConfigFileEntry>,
) {
    for (name, value) in table {
        let key = dotted(prefix, name.get_ref());
        let value = match Spanned::get_ref(value) {
            DeValue::Table(inner) if is_section(&key) => {
                flatten_toml(&key, inner, line_of, found);
                continue;
            }
            DeValue::String(text) => ConfigFileValue::Text(text.to_string()),
            DeValue::Integer(number) => ConfigFileValue::Integer(number.as_str().to_owned()),
            DeValue::Float(number) => ConfigFileValue::Float(number.as_str().to_owned()),
            DeValue::Boolean(truth) => ConfigFileValue::Boolean(*truth),
            DeValue::Array(parts) => {
                let texts = parts.iter().map(|part| part.get_ref().as_str().map(str::to_owned));
                texts
                    .collect::<Option<_>>()
                    .map_or(ConfigFileValue::Other("array"), ConfigFileValue::List)
            }
            other => ConfigFileValue::Other(other.type_str()),
        };
        found.push(ConfigFileEntry { key, line: line_of(name.span().start), value });
    }
}

/// The maximum number of indentation and nesting characters at the start of a YAML line. The limit prevents a stack
/// overflow, because dropping a parsed document recurses once per nesting level. Valid settings need only a few levels.
const YAML_DEPTH_MAX: usize = 100;

fn from_yaml(text: &str) -> Result<Vec<ConfigFileEntry>, (usize, String)> {
    let depth_of = |line: &str| line.bytes().take_while(|byte| b" -?:".contains(byte)).count();
    if let Some(line) = text.lines().position(|line| depth_of(line) > YAML_DEPTH_MAX) {
        return Err((line + 1, "nested deeper than any setting".into()));
    }
    let documents = MarkedYaml::load_from_str(text)
        .map_err(|error| (error.marker().line(), error.info().to_owned()))?;
    let mut found = Vec::new();
    match documents.as_slice() {
        [] => {}
        [document] => flatten_yaml("", document, &mut found)?,
        [_, second, ..] => {
            return Err((second.span.start.line(), "a second document is not allowed".into()));
        }
    }
    Ok(found)
}

fn flatten_yaml(
    prefix: &str,
    node: &MarkedYaml<'_>,
    found: &mut Vec<ConfigFileEntry>,
) -> Result<(), (usize, String)> {
    let YamlData::Mapping(mapping) = &node.data else {
        // A file with nothing but comments is valid and empty.
        let is_empty = matches!(&node.data, YamlData::Value(Scalar::Null));
        let wrong = (node.span.start.line(), "expected keys with values".to_owned());
        return if is_empty { Ok(()) } else { Err(wrong) };
    };
    for (name, value) in mapping {
        let line = name.span.start.line();
        let YamlData::Value(Scalar::String(name)) = &name.data else {
            return Err((line, "a key must be a string".into()));
        };
        let key = dotted(prefix, name);
        let value = match &value.data {
            YamlData::Mapping(_) if is_section(&key) => {
                flatten_yaml(&key, value, found)?;
                continue;
            }
            // In YAML, null means that no value is given.
            YamlData::Value(Scalar::Null) => continue,
            YamlData::Value(scalar) => of_scalar(scalar),
            YamlData::Sequence(parts) => {
                let texts = parts.iter().map(|part| match &part.data {
                    YamlData::Value(Scalar::String(text)) => Some(text.to_string()),
                    _ => None,
                });
                texts
                    .collect::<Option<_>>()
                    .map_or(ConfigFileValue::Other("sequence"), ConfigFileValue::List)
            }
            _ => ConfigFileValue::Other("mapping"),
        };
        found.push(ConfigFileEntry { key, line, value });
    }
    Ok(())
}

fn of_scalar(scalar: &Scalar<'_>) -> ConfigFileValue {
    match scalar {
        Scalar::Null => ConfigFileValue::Other("null"),
        Scalar::Boolean(truth) => ConfigFileValue::Boolean(*truth),
        Scalar::Integer(number) => ConfigFileValue::Integer(number.to_string()),
        Scalar::FloatingPoint(number) => ConfigFileValue::Float(number.to_string()),
        Scalar::String(text) => ConfigFileValue::Text(text.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_syntax_error_points_out_a_no_break_space() {
        let problem =
            read(Path::new("node.toml"), "[log]\ndurability\u{a0}= \"os\"\n").unwrap_err();
        let text = problem.to_string();
        assert!(text.contains("column 11 has the invisible character U+00A0"), "{text}");
        let problem = read(Path::new("node.yaml"), "data_dir:\u{a0}a\nlog:\n").unwrap_err();
        assert!(problem.to_string().contains("line 1, column 10 has the invisible"), "{problem}");
    }

    #[test]
    fn the_ending_says_yaml_in_capitals_too() {
        let text = "log:\n  durability: os\n";
        for name in ["node.yaml", "node.YAML", "node.yml", "node.Yml"] {
            let entries = read(Path::new(name), text).unwrap();
            assert_eq!(entries[0].key, "log.durability", "{name}");
        }
        assert!(read(Path::new("node.toml"), text).is_err());
    }
}
