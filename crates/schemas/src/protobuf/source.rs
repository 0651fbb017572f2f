//! Parses Protobuf source, with a workaround for valid syntax that `protox` rejects.

use protox::file::File;
use regex::{Captures, Regex};
use std::sync::LazyLock;

/// Matches a list of extension ranges that ends with a single number and has options. It also matches comments and
/// strings, so that their contents are passed over. They match even if unterminated, which keeps the search linear.
static EXTENSION_NUMBER_WITH_OPTIONS: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r#"(?x)
        //.* | /\*(?s:.*?)(?:\*/|\z) | "(?:\\.|[^"\\\n])*"? | '(?:\\.|[^'\\\n])*'?
        | (?<ranges> extensions (?:[[:alnum:][:space:]]+,)* [[:space:]]* (?<number>[0-9][[:alnum:]]*) )
          (?<bracket> [[:space:]]* \[ )"#;
    Regex::new(pattern).expect("the pattern is valid")
});

/// Parses a file. `protox` accepts options after a range of extensions, but not after a single extension number, as in
/// `google/protobuf/descriptor.proto`. If parsing fails, such numbers are therefore rewritten as ranges, without
/// changing line numbers.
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
