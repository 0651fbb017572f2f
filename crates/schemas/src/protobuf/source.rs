//! Parses Protobuf source, with a workaround for valid syntax that `protox` rejects.

use protox::file::File;
use regex::{Captures, Regex};
use std::sync::LazyLock;

/// Matches an `extensions` statement whose options follow a single number, as in `extensions 1000 [...]`. The pattern
/// also consumes comments and strings, so that nothing inside them is mistaken for such a statement. It does so even if
/// they are unterminated, which keeps the search time linear.
static EXTENSION_NUMBER_WITH_OPTIONS: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r#"(?x)
        //.* | /\*(?s:.*?)(?:\*/|\z) | "(?:\\.|[^"\\\n])*"? | '(?:\\.|[^'\\\n])*'?
        | (?<ranges> extensions (?:[[:alnum:][:space:]]+,)* [[:space:]]* (?<number>[0-9][[:alnum:]]*) )
          (?<bracket> [[:space:]]* \[ )"#;
    Regex::new(pattern).expect("the pattern is valid")
});

/// Parses a `.proto` file. `protox` accepts options after an extension range, but wrongly rejects them after a single
/// extension number, which `google/protobuf/descriptor.proto` uses. If parsing fails, this function therefore rewrites
/// each such number `N` as `N to N`, and tries again. The rewrite preserves line numbers.
pub fn parse(name: &str, source: &str) -> Result<File, protox::Error> {
    File::from_source(name, source).or_else(|_| {
        let as_range = |found: &Captures<'_>| match found.name("number") {
            Some(number) => {
                format!("{} to {}{}", &found["ranges"], number.as_str(), &found["bracket"])
            }
            None => found[0].to_owned(),
        };
        File::from_source(name, &EXTENSION_NUMBER_WITH_OPTIONS.replace_all(source, as_range))
    })
}
