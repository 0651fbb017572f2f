//! Parses the configuration file into a flat list of keys, values and line numbers, without interpreting the keys. The
//! file's extension decides whether it is parsed as TOML or YAML.

use super::error::SettingProblem;
use super::fields::FIELDS;
use crate::yaml::{YamlError, invisible_character_hint, read_documents};
use serde::de::{MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use std::fmt;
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
    read.map_err(|(line, message)| SettingProblem::Syntax { file: file.to_owned(), line, message })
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
        let line = line_of(at);
        (line, error.message().to_owned() + invisible_character_hint(text, line).as_str())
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

/// A YAML node. Null, which means that no value is given, is `None` wherever a node stands.
enum YamlNode {
    Mapping(Vec<(serde_saphyr::Spanned<String>, Option<YamlNode>)>),
    Value(ConfigFileValue),
}

fn from_yaml(text: &str) -> Result<Vec<ConfigFileEntry>, (usize, String)> {
    let documents = read_documents::<serde_saphyr::Spanned<YamlNode>>(text);
    let mut documents =
        documents.map_err(|YamlError { line, message }| (line, message))?.into_iter();
    let mut found = Vec::new();
    // A file with nothing but comments is valid and empty.
    let Some(document) = documents.next() else { return Ok(found) };
    if let Some(second) = documents.next() {
        return Err((second.defined.line() as usize, "a second document is not allowed".into()));
    }
    let YamlNode::Mapping(mapping) = document.value else {
        let line = document.defined.line() as usize;
        return Err((
            line,
            format!("expected keys with values{}", invisible_character_hint(text, line)),
        ));
    };
    flatten_yaml("", mapping, &mut found);
    Ok(found)
}

fn flatten_yaml(
    prefix: &str,
    mapping: Vec<(serde_saphyr::Spanned<String>, Option<YamlNode>)>,
    found: &mut Vec<ConfigFileEntry>,
) {
    for (name, node) in mapping {
        let key = dotted(prefix, &name.value);
        let value = match node {
            None => continue,
            Some(YamlNode::Mapping(inner)) if is_section(&key) => {
                flatten_yaml(&key, inner, found);
                continue;
            }
            Some(YamlNode::Mapping(_)) => ConfigFileValue::Other("mapping"),
            Some(YamlNode::Value(value)) => value,
        };
        found.push(ConfigFileEntry { key, line: name.defined.line() as usize, value });
    }
}

impl<'de> Deserialize<'de> for YamlNode {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(YamlNodeVisitor)
    }
}

struct YamlNodeVisitor;

impl<'de> Visitor<'de> for YamlNodeVisitor {
    type Value = YamlNode;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a setting's value")
    }

    fn visit_bool<E>(self, truth: bool) -> Result<YamlNode, E> {
        Ok(YamlNode::Value(ConfigFileValue::Boolean(truth)))
    }

    fn visit_i64<E>(self, number: i64) -> Result<YamlNode, E> {
        Ok(YamlNode::Value(ConfigFileValue::Integer(number.to_string())))
    }

    fn visit_u64<E>(self, number: u64) -> Result<YamlNode, E> {
        Ok(YamlNode::Value(ConfigFileValue::Integer(number.to_string())))
    }

    fn visit_f64<E>(self, number: f64) -> Result<YamlNode, E> {
        Ok(YamlNode::Value(ConfigFileValue::Float(number.to_string())))
    }

    fn visit_str<E>(self, text: &str) -> Result<YamlNode, E> {
        Ok(YamlNode::Value(ConfigFileValue::Text(text.into())))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut parts: A) -> Result<YamlNode, A::Error> {
        let mut texts = Some(Vec::new());
        while let Some(part) = parts.next_element()? {
            match (&mut texts, part) {
                (Some(texts), Some(YamlNode::Value(ConfigFileValue::Text(text)))) => {
                    texts.push(text)
                }
                _ => texts = None,
            }
        }
        Ok(YamlNode::Value(texts.map_or(ConfigFileValue::Other("sequence"), ConfigFileValue::List)))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<YamlNode, A::Error> {
        let entries = std::iter::from_fn(|| entries.next_entry().transpose());
        entries.collect::<Result<_, _>>().map(YamlNode::Mapping)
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
