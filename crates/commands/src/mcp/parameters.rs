//! The parameters of MCP tools. Each parameter is declared once, and that declaration is used both to generate the JSON
//! Schema and to validate calls. This module does no I/O.

use serde_json::{Map, Value, json};

/// The maximum number of characters in a name, a pattern or a reason.
const TEXT_CHARS_MAX: usize = 1_000;
/// The maximum number of strings in a list.
const TEXTS_MAX: usize = 100;
/// The limit below which an `f64` represents every integer exactly. A larger number may have been rounded.
const EXACT_INTEGER_MAX: f64 = (1u64 << 53) as f64;

pub enum ToolParameterKind {
    Text,
    /// A list of strings. The field is the maximum number of characters in each string.
    Texts(usize),
    /// An integer within these inclusive bounds.
    Number(u32, u32),
    Flag,
    OneOf(&'static [&'static str]),
}

pub struct ToolParameter {
    name: &'static str,
    kind: ToolParameterKind,
    is_required: bool,
    description: &'static str,
}

pub const fn required(
    name: &'static str,
    kind: ToolParameterKind,
    description: &'static str,
) -> ToolParameter {
    ToolParameter { name, kind, is_required: true, description }
}

pub const fn optional(
    name: &'static str,
    kind: ToolParameterKind,
    description: &'static str,
) -> ToolParameter {
    ToolParameter { name, kind, is_required: false, description }
}

/// The kind of a parameter that takes a list of names or settings.
pub const NAMES: ToolParameterKind = ToolParameterKind::Texts(TEXT_CHARS_MAX);
/// The kind of a parameter that takes a non-negative index, such as a partition number.
pub const INDEX: ToolParameterKind = ToolParameterKind::Number(0, u32::MAX);

impl ToolParameterKind {
    fn schema(&self) -> Value {
        let text = |chars_max: usize| json!({"type": "string", "maxLength": chars_max});
        match self {
            Self::Text => text(TEXT_CHARS_MAX),
            Self::Texts(chars_max) => {
                json!({"type": "array", "items": text(*chars_max), "minItems": 1, "maxItems": TEXTS_MAX})
            }
            Self::Number(min, max) => json!({"type": "integer", "minimum": min, "maximum": max}),
            Self::Flag => json!({"type": "boolean"}),
            Self::OneOf(words) => json!({"type": "string", "enum": words}),
        }
    }

    /// Converts an argument to the parameter's type if the language model sent another type, such as `"5"` for `5`.
    /// An ambiguous value is returned unchanged.
    fn coerce(&self, value: Value) -> Value {
        let word = value.as_str().map(str::trim);
        let meant = match self {
            Self::Text => return as_text(value),
            Self::Texts(_) => match value {
                Value::Array(texts) => return texts.into_iter().map(as_text).collect(),
                // A string that starts with a bracket is ambiguous: it may be a single item, or a list that was
                // JSON-encoded twice. Leave it unconverted.
                _ if word.is_some_and(|word| word.starts_with('[')) => None,
                _ => return vec![as_text(value)].into(),
            },
            Self::Number(..) => match word {
                Some(word) => serde_json::from_str(word).ok().as_ref().and_then(as_integer),
                None => as_integer(&value),
            },
            Self::Flag => word.and_then(|it| it.to_lowercase().parse().ok()).map(Value::Bool),
            Self::OneOf(_) => word.map(|word| word.to_lowercase().into()),
        };
        meant.unwrap_or(value)
    }

    fn accepts(&self, value: &Value) -> bool {
        let is_text = |value: &Value, chars_max: usize| {
            value.as_str().is_some_and(|text| text.chars().count() <= chars_max)
        };
        match self {
            Self::Text => is_text(value, TEXT_CHARS_MAX),
            Self::Texts(chars_max) => value.as_array().is_some_and(|texts| {
                (1..=TEXTS_MAX).contains(&texts.len())
                    && texts.iter().all(|text| is_text(text, *chars_max))
            }),
            Self::Number(min, max) => {
                value.as_u64().is_some_and(|n| (u64::from(*min)..=u64::from(*max)).contains(&n))
            }
            Self::Flag => value.is_boolean(),
            Self::OneOf(words) => value.as_str().is_some_and(|word| words.contains(&word)),
        }
    }
}

/// Returns the value as an integer, even if it is written like `5.0`.
fn as_integer(value: &Value) -> Option<Value> {
    if value.is_u64() || value.is_i64() {
        return Some(value.clone());
    }
    let number = value.as_f64().filter(|it| it.fract() == 0.0 && it.abs() < EXACT_INTEGER_MAX)?;
    Some((number as i64).into())
}

/// Converts an integer to a string. A fractional number is left unconverted, because parsing has lost its original
/// text: `1.10` would become the different string `1.1`.
fn as_text(value: Value) -> Value {
    as_integer(&value).map_or(value, |number| number.to_string().into())
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::String(text) => text.is_empty(),
        Value::Array(values) => values.iter().all(is_empty),
        _ => false,
    }
}

/// Returns the JSON Schema of a tool's arguments.
pub fn schema(parameters: &[ToolParameter]) -> Value {
    let mut properties = Map::new();
    let mut required = Vec::new();
    for parameter in parameters {
        let mut schema = parameter.kind.schema();
        schema["description"] = parameter.description.into();
        properties.insert(parameter.name.into(), schema);
        required.extend(parameter.is_required.then_some(parameter.name));
    }
    json!({"type": "object", "properties": properties, "required": required, "additionalProperties": false})
}

/// The arguments of a call, validated against the tool's schema.
pub struct ToolArguments(Map<String, Value>);

impl ToolArguments {
    /// Validates the arguments. A null counts as absent, and so does an empty optional argument, because language
    /// models tend to fill in every parameter.
    pub fn check(
        mut given: Map<String, Value>,
        parameters: &[ToolParameter],
    ) -> Result<Self, String> {
        given.retain(|_, value| !value.is_null());
        let names: Vec<&str> = parameters.iter().map(|parameter| parameter.name).collect();
        if let Some(unknown) = given.keys().find(|name| !names.contains(&name.as_str())) {
            return Err(format!(
                "error: there is no parameter {unknown:.60}; expected one of {names:?}"
            ));
        }
        for ToolParameter { name, kind, is_required, description } in parameters {
            if let Some(value) = given.remove(*name).filter(|it| *is_required || !is_empty(it)) {
                given.insert((*name).into(), kind.coerce(value));
            }
            match given.get(*name) {
                None if *is_required => {
                    return Err(format!("error: {name} is missing: {description}"));
                }
                Some(value) if !kind.accepts(value) => {
                    return Err(format!("error: {name} does not fit its schema {}", kind.schema()));
                }
                _ => {}
            }
        }
        Ok(Self(given))
    }

    pub fn text(&self, name: &str) -> Option<&str> {
        self.0.get(name)?.as_str()
    }

    pub fn number(&self, name: &str) -> Option<usize> {
        self.0.get(name)?.as_u64()?.try_into().ok()
    }

    pub fn is_set(&self, name: &str) -> bool {
        self.0.get(name) == Some(&Value::Bool(true))
    }

    /// Returns an argument as command-line words: none if it is absent, and several for a list.
    pub fn words(&self, name: &str) -> Vec<String> {
        let word = |value: &Value| value.as_str().map_or_else(|| value.to_string(), String::from);
        match self.0.get(name) {
            Some(Value::Array(values)) => values.iter().map(word).collect(),
            single => single.map(word).into_iter().collect(),
        }
    }

    /// Returns a copy of the arguments with one value replaced, for the call that fetches the next page.
    pub fn with(&self, name: &str, value: Value) -> Value {
        let mut arguments = self.0.clone();
        arguments.insert(name.into(), value);
        arguments.into()
    }
}
