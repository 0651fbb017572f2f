//! Decides whether an unknown environment variable was meant to be a setting. Ignoring such a variable could leave a
//! node open, so it stops the node, like an unknown key in the configuration file.

use strsim::{damerau_levenshtein, jaro_winkler};

const PREFIX: &str = "DURAMEN_";
/// The beginnings of words that suggest protection. Every unknown variable with such a word counts as a mistake.
const PROTECTING: [&str; 7] = ["ACCESS", "ACL", "AUTH", "GOSSIP", "POLICY", "SSL", "TLS"];
/// The least Jaro-Winkler similarity, without the prefix, of a variable that counts as misspelt.
const SIMILARITY_MIN: f64 = 0.92;

/// Returns whether a variable begins with `DURAMEN_`, in any letter case and with up to one mistake.
pub(super) fn has_prefix(variable: &str) -> bool {
    without_prefix(variable).is_some()
}

fn without_prefix(variable: &str) -> Option<String> {
    let variable = variable.to_ascii_uppercase();
    let (first_word, rest) = variable.split_once('_')?;
    let is_misspelt = first_word.len() <= PREFIX.len()
        && damerau_levenshtein(&format!("{first_word}_"), PREFIX) <= 1;
    let name =
        if is_misspelt { rest } else { variable.strip_prefix(PREFIX.trim_end_matches('_'))? };
    Some(name.to_owned())
}

/// Returns whether Kubernetes has set the variable for a Service whose name begins with `duramen`.
pub(super) fn is_service_link(variable: &str) -> bool {
    let words: Vec<&str> = variable.split('_').collect();
    words.ends_with(&["PORT"])
        || words.windows(2).any(|pair| match pair {
            ["SERVICE", "HOST" | "PORT"] => true,
            ["PORT", number] => number.parse::<u16>().is_ok(),
            _ => false,
        })
}

/// Returns whether an unknown variable was probably meant to be one of `settings`. `is_near_client_variable` says that a
/// variable of the client commands has a more similar spelling than any of them.
pub(super) fn resembles<'s>(
    variable: &str,
    mut settings: impl Iterator<Item = &'s str>,
    is_near_client_variable: bool,
) -> bool {
    let name = without_prefix(variable).unwrap_or_default();
    let is_protecting = |word: &str| PROTECTING.iter().any(|beginning| word.starts_with(beginning));
    // One word, such as VERSION, is too common to count as a setting that lacks its section.
    let lacks_section =
        |setting: &str| name.contains('_') && setting.ends_with(&format!("_{name}"));
    let is_misspelt = |setting: &str| {
        jaro_winkler(&name, setting) >= SIMILARITY_MIN || damerau_levenshtein(&name, setting) <= 1
    };
    name.split('_').any(is_protecting)
        || settings.any(|setting| {
            let setting = setting.strip_prefix(PREFIX).unwrap_or(setting);
            lacks_section(setting) || !is_near_client_variable && is_misspelt(setting)
        })
}
