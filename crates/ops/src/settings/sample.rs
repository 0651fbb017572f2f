//! The sample configuration file, generated from the list of fields so that it is always up to date.

use super::Settings;
use super::fields::{Applies, FIELDS};

/// Generates a TOML file that lists every setting with its default, description, limits and environment variable.
pub fn sample_file() -> String {
    let mut text = String::from(
        "# Every setting of a duramen node, with its default. A line may be left out.\n\
         # A flag or an environment variable wins over this file: `duramen config show --origin`.\n\
         # Durations and sizes carry their unit: \"500ms\", \"10s\", \"7d\"; \"64KiB\", \"16MiB\".\n\
         # A change applies after a restart, unless the setting says otherwise.\n",
    );
    let mut section = "";
    for field in FIELDS {
        let (its_section, name) = field.section_and_name();
        if its_section != section {
            section = its_section;
            text.push_str(&format!("\n[{section}]\n"));
        }
        text.push('\n');
        for line in wrapped(field.sentence) {
            text.push_str(&format!("# {line}\n"));
        }
        let default = field.show_toml(&Settings::default());
        let limits =
            (field.limits)().map_or_else(String::new, |limits| format!(" Allowed: {limits}."));
        let applies = match field.applies {
            Applies::AfterRestart => "",
            Applies::OnFileChange => " Changed files are read again at once.",
            Applies::OnSighup => " A change applies on SIGHUP.",
        };
        text.push_str(&format!("# Default: {default}.{limits}{applies}\n"));
        text.push_str(&format!("# Variable: {}\n{name} = {default}\n", field.variable()));
    }
    text
}

fn wrapped(sentence: &str) -> Vec<String> {
    let mut lines = vec![String::new()];
    for word in sentence.split_whitespace() {
        let line = lines.last_mut().expect("there is a first line");
        if !line.is_empty() && line.len() + word.len() > 96 {
            lines.push(word.into());
        } else {
            *line = format!("{line} {word}").trim().into();
        }
    }
    lines
}
