//! Topic patterns in Kafka's RE2 syntax (RE2/J). They are translated for the `regex` crate, which interprets classes,
//! braces, escapes and flags differently.
//!
//! A pattern is matched against whole topic names, which are ASCII without line breaks. This simplifies the
//! translation. It drops all flags except `i`, ignores capturing and laziness, and represents every non-ASCII character
//! by one byte that never occurs in a name.

use duramen_api::groups::assigned::{ConsumerGroupError, PATTERN_BYTES_MAX};
use regex::bytes::{Regex, RegexBuilder};
use std::collections::BTreeMap;

/// The maximum size of a compiled pattern in bytes, which also bounds the time of a match.
const COMPILED_BYTES_MAX: usize = 256 << 10;
/// The byte that represents every non-ASCII character in a translated pattern.
const NON_ASCII: &str = r"\xff";

/// Compiles a subscription pattern into a regular expression that must match a whole topic name.
///
/// # Errors
/// Returns [`ConsumerGroupError::InvalidPattern`] if the pattern is malformed or too large.
pub fn compile_pattern(pattern: &str) -> Result<Regex, ConsumerGroupError> {
    if pattern.len() > PATTERN_BYTES_MAX {
        let reason = format!("it has more than {PATTERN_BYTES_MAX} bytes");
        return Err(ConsumerGroupError::InvalidPattern(reason));
    }
    let build = |pattern: &str| {
        let mut builder = RegexBuilder::new(pattern);
        let built = builder.unicode(false).size_limit(COMPILED_BYTES_MAX).build();
        built.map_err(|error| {
            // Keep only the error's last line, because the earlier lines repeat the pattern.
            let text = error.to_string();
            let reason = text.lines().last().unwrap_or_default().trim_start_matches("error: ");
            ConsumerGroupError::InvalidPattern(reason.to_owned())
        })
    };
    let translated = Re2Translator { rest: pattern, unicode: BTreeMap::new() }.translate();
    if let Some(Ok(regex)) = translated.map(|it| build(&format!("^(?:{it})$"))) {
        return Ok(regex);
    }
    // Fall back to the `regex` crate's own syntax, because stored subscriptions may use it. Validate the pattern before
    // anchoring it, because an unbalanced pattern such as `a)|(b` would become valid inside the added parentheses.
    build(pattern)?;
    build(&format!("^(?:{pattern})$"))
}

/// Translates an RE2 pattern to the syntax of `regex`. Its methods return `None` if the pattern is not valid RE2.
struct Re2Translator<'p> {
    rest: &'p str,
    /// The cached characters of each Unicode class that the pattern names.
    unicode: BTreeMap<&'p str, String>,
}

impl<'p> Re2Translator<'p> {
    fn translate(mut self) -> Option<String> {
        // `folds` is whether case is currently ignored, and `outer` saves that flag for each open group.
        let mut folds = false;
        let mut outer = Vec::new();
        let mut out = String::new();
        let push_atom = |out: &mut String, atom: &str, folds: bool| {
            if folds { out.extend(["(?i:", atom, ")"]) } else { out.push_str(atom) }
        };
        while !self.rest.is_empty() {
            if let Some(repetition) = self.repetition() {
                self.eat("?");
                out.push_str(repetition);
            } else if self.eat("(") {
                let (is_group, inner) = self.group(folds)?;
                if is_group {
                    outer.push(folds);
                    out.push_str("(?:");
                }
                folds = inner;
            } else if self.eat(")") {
                folds = outer.pop()?;
                out.push(')');
            } else if self.eat(r"\Q") {
                let (quoted, rest) = self.rest.split_once(r"\E").unwrap_or((self.rest, ""));
                quoted.chars().for_each(|one| push_atom(&mut out, &literal(one.into()), folds));
                self.rest = rest;
            } else if let Some(same) =
                self.one_of(&["|", ".", "^", "$", r"\A", r"\z", r"\b", r"\B"])
            {
                out.push_str(same);
            } else {
                push_atom(&mut out, &self.atom()?, folds);
            }
        }
        outer.is_empty().then_some(out)
    }

    /// Parses a repetition operator. A brace that does not begin a valid count is a literal character.
    fn repetition(&mut self) -> Option<&'p str> {
        if self.eat("?") {
            // Emit `{0,1}` instead of `?`. The translation drops inline flags, so a `?` could end up directly after
            // another repetition operator, where it would mean "lazy".
            return Some("{0,1}");
        }
        if !self.rest.starts_with('{') {
            return self.one_of(&["*", "+"]);
        }
        let (braces, rest) = self.rest.split_at(self.rest.find('}')? + 1);
        let counts = &braces[1..braces.len() - 1];
        let (least, most) = counts.split_once(',').unwrap_or((counts, ""));
        let is_count = |text: &str| {
            let is_padded = text.len() > 1 && text.starts_with('0');
            !is_padded && text.bytes().all(|byte| byte.is_ascii_digit())
        };
        (!least.is_empty() && is_count(least) && is_count(most)).then(|| {
            self.rest = rest;
            braces
        })
    }

    /// Parses the regex syntax after `(`. Returns whether it opens a group rather than only setting flags, and whether
    /// case is ignored from here on.
    fn group(&mut self, mut folds: bool) -> Option<(bool, bool)> {
        if self.one_of(&["?P<", "?<"]).is_some() {
            return self.until(">").filter(|name| is_name(name)).map(|_| (true, folds));
        }
        if !self.eat("?") {
            return Some((true, folds));
        }
        let mut sets = true;
        loop {
            match self.next()? {
                'i' => folds = sets,
                'm' | 's' | 'U' => {}
                '-' if sets && !self.rest.starts_with([':', ')']) => sets = false,
                end @ (':' | ')') => return Some((end == ':', folds)),
                _ => return None,
            }
        }
    }

    /// Parses a character or a character class.
    fn atom(&mut self) -> Option<String> {
        if self.is_at_named_class() {
            return self.named_class();
        }
        if !self.eat("[") {
            return self.character().map(literal);
        }
        let start = if self.eat("^") { "[^" } else { "[" };
        let mut items = String::new();
        while items.is_empty() || !self.eat("]") {
            if self.rest.starts_with("[:") && self.rest.contains(":]") {
                let name = self.until(":]")?.strip_prefix("[:")?;
                let is_known = POSIX_CLASSES.contains(&name.strip_prefix('^').unwrap_or(name));
                items.extend(is_known.then_some(["[:", name, ":]"])?);
            } else if self.is_at_named_class() {
                items.push_str(&self.named_class()?);
            } else {
                let low = self.character()?;
                items.push_str(&literal(low));
                if !self.rest.starts_with("-]") && self.eat("-") {
                    let high = self.character().filter(|high| *high >= low)?;
                    items.extend(["-", &literal(high)]);
                }
            }
        }
        Some([start, &items, "]"].concat())
    }

    fn is_at_named_class(&self) -> bool {
        let escaped = self.rest.strip_prefix('\\');
        escaped.is_some_and(|it| it.starts_with(['d', 'D', 's', 'S', 'w', 'W', 'p', 'P']))
    }

    /// Parses a named class such as `\d`, `\pL` or `\P{^Latin}`.
    fn named_class(&mut self) -> Option<String> {
        let escape = self.take(2)?;
        if !escape.eq_ignore_ascii_case(r"\p") {
            return Some(escape.to_owned());
        }
        let name = if self.eat("{") { self.until("}")? } else { self.take(1)? };
        let start = if (escape == r"\P") == name.starts_with('^') { "[" } else { "[^" };
        let name = name.strip_prefix('^').unwrap_or(name);
        if !self.unicode.contains_key(name) {
            self.unicode.insert(name, unicode_class(name)?);
        }
        Some([start, self.unicode.get(name)?, NON_ASCII, "]"].concat())
    }

    /// Parses a possibly escaped character, and returns its code point.
    fn character(&mut self) -> Option<u32> {
        if !self.eat("\\") {
            return self.next().map(u32::from);
        }
        let digits = self.rest.bytes().take(3).take_while(|it| matches!(it, b'0'..=b'7')).count();
        // Parse an octal escape. A single nonzero digit is not one, because it would denote a backreference.
        if digits > 1 || self.rest.starts_with('0') {
            return u32::from_str_radix(self.take(digits)?, 8).ok();
        }
        match self.next()? {
            'x' => {
                let hex = if self.eat("{") { self.until("}")? } else { self.take(2)? };
                if hex.starts_with('+') {
                    return None;
                }
                u32::from_str_radix(hex, 16).ok().filter(|number| *number <= u32::from(char::MAX))
            }
            'a' => Some(7),
            't' => Some(9),
            'n' => Some(10),
            'v' => Some(11),
            'f' => Some(12),
            'r' => Some(13),
            other => (!other.is_ascii_alphanumeric()).then_some(other.into()),
        }
    }

    fn eat(&mut self, text: &str) -> bool {
        self.rest.strip_prefix(text).map(|rest| self.rest = rest).is_some()
    }

    fn one_of(&mut self, texts: &[&'static str]) -> Option<&'static str> {
        texts.iter().copied().find(|text| self.eat(text))
    }

    fn next(&mut self) -> Option<char> {
        let next = self.rest.chars().next()?;
        self.take(next.len_utf8()).map(|_| next)
    }

    fn take(&mut self, bytes: usize) -> Option<&'p str> {
        let (taken, rest) = self.rest.split_at_checked(bytes)?;
        self.rest = rest;
        Some(taken)
    }

    /// Returns the text before `end`, and advances past `end`.
    fn until(&mut self, end: &str) -> Option<&'p str> {
        let (before, rest) = self.rest.split_once(end)?;
        self.rest = rest;
        Some(before)
    }
}

const POSIX_CLASSES: [&str; 14] = [
    "alnum", "alpha", "ascii", "blank", "cntrl", "digit", "graph", "lower", "print", "punct",
    "space", "upper", "word", "xdigit",
];

fn literal(number: u32) -> String {
    if number < 0x80 { format!(r"\x{number:02x}") } else { NON_ASCII.to_owned() }
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

/// Returns the ASCII characters of a Unicode general category or script, formatted as the items of a character class.
fn unicode_class(name: &str) -> Option<String> {
    // The `regex` crate has no class of surrogates.
    if name == "Cs" {
        return Some(String::new());
    }
    let of = |kind| regex::Regex::new(&format!(r"[\p{{{kind}={name}}}&&[:ascii:]]")).ok();
    let class = is_name(name).then(|| of("gc").or_else(|| of("sc")))??;
    let ascii: String = ('\0'..='\x7f').collect();
    let runs = class.find_iter(&ascii).map(|found| literal(found.start() as u32));
    Some(runs.collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_model::Chance;

    fn is_match(pattern: &str, name: &str) -> bool {
        let regex = compile_pattern(pattern).unwrap_or_else(|error| panic!("{pattern}: {error}"));
        regex.is_match(name.as_bytes())
    }

    #[test]
    fn patterns_mean_what_they_mean_in_kafka() {
        for (pattern, matched, other) in [
            (r"[\w-.]+", "a-b.c", "a,b"),
            (r"\Qa.b\E+\Q.", "a.bb.", "axb."),
            (r"\pL\p{Nd}\P{Latin}\p{^Lu}[\P{^Pd}\p{Han}\p{Cs}]\p{Any}", "a1.b-x", "a1.B-x"),
            (r"(?i)\P{Lu}", "1", "a"),
            (r"a{,2}|b{|c{01}|d{1,2}|{", "dd", "c"),
            (r"[a&&b]", "a", "c"),
            (r"[a[b]", "b", "c"),
            (r"[]a][^]a][+--]", "ab-", "aa-"),
            (r"[^ä-ü]é?[a-\x{10FFFF}]", "ab", "aB"),
            (r"\141\x62\x{63}\_\<?\0?", "abc_", "abc"),
            (r"(?P<1st>a)(?<b>b)(?)(?ii)c(?s-i:d)e", "abCdE", "abCDE"),
            (r"(a(?i)b|c)d", "Cd", "CD"),
            (r"a+(?i)?b", "B", "A"),
            (r"^[[:alpha:][:^word:]]+?\b$", "a-b", "a_b"),
        ] {
            assert!(is_match(pattern, matched) && !is_match(pattern, other), "{pattern}");
        }
        assert!(is_match("(?x) a b", "ab"), "earlier versions accepted it");
        for pattern in ["[a", "a)", "*", r"\1", r"\p{Nothing}", r"\p{L}}]|[", "[b-a]", "a{2,1}"] {
            assert!(compile_pattern(pattern).is_err(), "{pattern}");
        }
    }

    #[test]
    fn any_text_can_be_quoted_and_no_pattern_matches_a_part_of_a_name() {
        let pieces: Vec<_> =
            r"a B 1 - ( ) (? (?i) : [ [^ ] { } , * + ? | ^ $ \ \b \pN \x é".split(' ').collect();
        for seed in 0..500 {
            let mut rng = Chance::new(seed);
            let pick = |_| pieces[rng.below(pieces.len() as u64) as usize];
            let text: String = (0..=seed % 6).map(pick).collect();
            assert_eq!(is_match(&format!(r"\Q{text}"), &text), text.is_ascii(), "seed {seed}");
            if let Ok(regex) = compile_pattern(&text) {
                let found = regex.find(b"aB1-");
                assert!(found.is_none_or(|found| found.len() == 4), "seed {seed}: {text}");
            }
        }
    }
}
