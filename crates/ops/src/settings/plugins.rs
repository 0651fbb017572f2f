//! Types of the settings of plugins.

use super::value::{TomlKind, Value};
use std::collections::BTreeMap;

/// The only list whose entries may contain commas.
pub(super) const PROGRAMS_KEY: &str = "plugins.programs";

/// A setting with one value per plugin. Each entry is written as `NAME=VALUE`, where `NAME` is the plugin's name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Named<V>(pub BTreeMap<String, V>);

impl<V> Default for Named<V> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<V: Value> Value for Named<V> {
    const TOML: TomlKind = TomlKind::List;
    const EXPECTED: &'static str = "a list of plugins with different names, such as \
        [\"schema=python3 validate.py\"] for programs or [\"schema=127.0.0.1:50051\"] for servers";

    fn read(text: &str) -> Option<Self> {
        let mut all = BTreeMap::new();
        for part in split_entries(text).into_iter().filter(|part| !part.trim().is_empty()) {
            let (name, value) = part.split_once('=')?;
            let name = Option::<String>::read(name.trim())??;
            all.insert(name, V::read(value.trim())?).is_none().then_some(())?;
        }
        Some(Self(all))
    }

    fn show(&self) -> String {
        let parts = self.0.iter().map(|(name, value)| format!("{name}={}", value.show()));
        join_entries(&parts.collect::<Vec<_>>())
    }
}

/// Splits a list at each comma that is neither quoted nor escaped by the shell's rules.
pub(super) fn split_entries(text: &str) -> Vec<&str> {
    let mut entries = Vec::new();
    let mut start = 0;
    for (comma, _) in text.match_indices(',') {
        let entry = &text[start..comma];
        // A text that ends inside quotes, or with a backslash, cannot be split into words.
        if shlex::split(entry).is_some() {
            entries.push(entry);
            start = comma + 1;
        }
    }
    entries.push(&text[start..]);
    entries
}

/// Joins entries into a list, and escapes the commas at which [`split_entries`] would split an entry.
pub(super) fn join_entries(entries: &[String]) -> String {
    let escaped = entries.iter().map(|entry| split_entries(entry).join("\\,"));
    escaped.collect::<Vec<_>>().join(",")
}

/// A program and its arguments. The text uses shell quoting, but the program is started directly, without a shell.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommandLine(String);

impl CommandLine {
    /// Splits the command line into the program followed by its arguments.
    pub fn words(&self) -> Vec<String> {
        shlex::split(&self.0).unwrap_or_default()
    }
}

impl Value for CommandLine {
    const EXPECTED: &'static str = "a program and its arguments";

    fn read(text: &str) -> Option<Self> {
        let line = Self(text.into());
        (!line.words().is_empty() && !text.contains(char::is_control)).then_some(line)
    }

    fn show(&self) -> String {
        self.0.clone()
    }
}

/// What happens to produced records while a plugin that should process them is unavailable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WhenUnavailable {
    /// The records are rejected, and the producer gets a retriable error.
    Reject,
    /// The unavailable plugin is skipped, and the records are stored anyway.
    Skip,
}

impl Value for WhenUnavailable {
    const EXPECTED: &'static str = "\"reject\" or \"skip\"";

    fn read(text: &str) -> Option<Self> {
        [Self::Reject, Self::Skip].into_iter().find(|known| known.show() == text)
    }

    fn show(&self) -> String {
        match self {
            Self::Reject => "reject".into(),
            Self::Skip => "skip".into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_split_as_a_shell_does_and_read_back_the_same() {
        let read = Named::<CommandLine>::read;
        let all = read("b = ./check --dir='my files' $HOME, a=greeter").unwrap();
        assert_eq!(all.0["b"].words(), ["./check", "--dir=my files", "$HOME"]);
        assert_eq!(read(&all.show()), Some(all));
        for wrong in ["greeter", "=x", "a=", "a='open", "a/b=x", "a=x,a=y"] {
            assert_eq!(read(wrong), None, "{wrong}");
        }
    }
}
