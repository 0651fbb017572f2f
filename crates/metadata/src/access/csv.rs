//! A strict parser for the text of a policy, which is in casbin's CSV format. casbin's own parser skips lines that it
//! does not understand, whereas here one invalid line invalidates the whole text.

use super::policy::{Effect, Membership, Policy, PolicyError, RULES_MAX, Rule};
use super::subject::read_subject;
use duramen_model::lines_of;
use std::str::FromStr;

/// The maximum size of a policy's text, which is enough for [`RULES_MAX`] lines with the longest names.
const TEXT_BYTES_MAX: usize = 12 << 20;
/// The maximum number of lines in a policy, excluding empty lines and comments. Lines may be repeated.
const LINES_MAX: usize = 2 * RULES_MAX;
/// The accepted field separators. Spreadsheets write semicolons in locales with a decimal comma, and tabs when cells
/// are copied.
const SEPARATORS: [char; 3] = [',', ';', '\t'];

/// Returns the line number and the fields of each line. Skips empty lines, comments, and the empty cells with which a
/// spreadsheet pads its lines.
///
/// # Errors
/// [`PolicyError`]: the text is too long, or a line cannot be parsed.
pub(super) fn lines(text: &str) -> Result<Vec<(usize, Vec<String>)>, PolicyError> {
    if text.len() > TEXT_BYTES_MAX {
        let bytes = text.len();
        let message = format!("the text has {bytes} bytes; at most {TEXT_BYTES_MAX} are read");
        return Err(PolicyError(message));
    }
    let mut found = Vec::new();
    for (at, line) in lines_of(text).enumerate() {
        let line = line.trim();
        // A comment may also start with `"#`, because spreadsheets put quotes around a comment that contains a comma.
        let is_comment = line.starts_with('#') || line.starts_with("\"#");
        if is_comment || line.chars().all(|c| c.is_whitespace() || SEPARATORS.contains(&c)) {
            continue;
        }
        let Some(mut fields) = fields(line) else {
            return Err(PolicyError(format!(
                "line {}: a field is only partly quoted, or holds a control character; with a \
                 comma or a quote in it write \"Doe, Jane\" or \"the \"\"new\"\" one\"",
                at + 1
            )));
        };
        while fields.last().is_some_and(String::is_empty) {
            fields.pop();
        }
        if !fields.is_empty() {
            found.push((at + 1, fields));
        }
    }
    if found.len() > LINES_MAX {
        return Err(PolicyError(format!("{} lines; at most {LINES_MAX} are read", found.len())));
    }
    Ok(found)
}

/// Splits a line into fields, removing quotes and surrounding whitespace. Returns `None` if the line is malformed. The
/// `csv` crate is unsuitable because it accepts a quote only directly after a comma, whereas casbin's files have a
/// space there.
fn fields(line: &str) -> Option<Vec<String>> {
    // Detect the separator from the first one in the line. That is reliable because the first field is just `p` or `g`.
    let separator = match line.find(SEPARATORS).map(|at| &line[at..]) {
        Some(rest) if rest.trim_start().starts_with(';') => ';',
        Some(rest) if rest.starts_with('\t') && !rest.trim_start().starts_with(',') => '\t',
        _ => ',',
    };
    let is_blank = |c: char| c.is_whitespace() && c != separator;
    let mut fields = Vec::new();
    let mut rest = Some(line);
    while let Some(text) = rest.map(|rest| rest.trim_start_matches(is_blank)) {
        let (field, behind) = match text.strip_prefix('"') {
            Some(text) => quoted(text)?,
            None => {
                let (field, behind) = text.split_at(text.find(separator).unwrap_or(text.len()));
                (field.to_owned(), behind)
            }
        };
        if field.contains(char::is_control) || !text.starts_with('"') && field.contains('"') {
            return None;
        }
        // Leading and trailing whitespace comes from spreadsheets, and is not part of a name.
        fields.push(field.trim().to_owned());
        let behind = behind.trim_start_matches(is_blank);
        rest = if behind.is_empty() { None } else { Some(behind.strip_prefix(separator)?) };
    }
    Some(fields)
}

/// Parses a quoted field from `text`, which starts after the opening quote. Returns the field and the text after its
/// closing quote. Two consecutive quotes in the field stand for one literal quote.
fn quoted(mut text: &str) -> Option<(String, &str)> {
    let mut field = String::new();
    loop {
        let (part, behind) = text.split_once('"')?;
        field.push_str(part);
        let Some(more) = behind.strip_prefix('"') else { return Some((field, behind)) };
        field.push('"');
        text = more;
    }
}

/// Parses the text of a policy that may have been stored, and takes its subjects literally.
impl FromStr for Policy {
    type Err = PolicyError;

    fn from_str(text: &str) -> Result<Self, PolicyError> {
        Self::read(text, false)
    }
}

impl Policy {
    /// Parses the text of ACLs that are to be stored. Subjects may have Kafka's prefix `User:`.
    ///
    /// # Errors
    /// Fails with the line's number if a line is invalid, or could never apply to a request.
    pub fn read_new(text: &str) -> Result<Self, PolicyError> {
        Self::read(text, true)
    }

    fn read(text: &str, is_new: bool) -> Result<Self, PolicyError> {
        let mut policy = Self::default();
        for (line, fields) in lines(text)? {
            let line_error = |what: &str| PolicyError(format!("line {line}: {what}"));
            let mut fields: Vec<&str> = fields.iter().map(String::as_str).collect();
            if is_new && let Some(subject) = fields.get_mut(1) {
                *subject = read_subject(subject).map_err(|error| line_error(&error.0))?;
            }
            match fields.as_slice() {
                ["p", subject, object, first, rest @ ..] => {
                    let (others, effect) = match rest {
                        [others @ .., "allow"] => (others, Effect::Allow),
                        [others @ .., "deny"] => (others, Effect::Deny),
                        others => (others, Effect::Allow),
                    };
                    // A list of actions is one field if it is quoted, or if the file has another separator.
                    for action in [first].into_iter().chain(others).flat_map(|it| it.split(',')) {
                        let rule = Rule::read(subject, object, action.trim(), effect);
                        let rule = rule.map_err(|error| line_error(&error.0))?;
                        if is_new {
                            rule.check_applies().map_err(|error| line_error(&error.0))?;
                        }
                        policy.rules.insert(rule);
                    }
                }
                ["g", subject, role] => {
                    let subject = (*subject).to_owned();
                    let role = (*role).to_owned();
                    let member = Membership { subject, role };
                    member.check().map_err(|error| line_error(&error.0))?;
                    policy.members.insert(member);
                }
                _ => {
                    return Err(line_error(
                        "expected \"p, SUBJECT, OBJECT, ACTIONS[, allow|deny]\" or \"g, SUBJECT, \
                         role:NAME\"",
                    ));
                }
            }
        }
        policy.check()?;
        Ok(policy)
    }
}
