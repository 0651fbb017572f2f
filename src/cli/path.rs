//! Parses paths in arguments and environment variables. A leading `~` means the home
//! directory, as in shells; these leave it alone in `--data-dir=~/x` and in quotes.

use clap::builder::{OsStringValueParser, PathBufValueParser, TypedValueParser};
use duramen::ops::settings::home;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

/// Reads an argument that is a path.
pub fn path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| of_home(&path))
}

/// As [`path`], but an empty name, as from an empty variable, means `default`.
pub fn path_or(default: &'static str) -> impl TypedValueParser<Value = PathBuf> {
    OsStringValueParser::new().try_map(move |name: OsString| match name.is_empty() {
        true => Ok(default.into()),
        false => of_home(name.as_ref()),
    })
}

/// As [`path`], but kept as text: the argument may also be `-`.
pub fn path_text() -> impl TypedValueParser<Value = String> {
    path().map(|path| path.to_string_lossy().into_owned())
}

/// A path with the home directory in place of `~`.
///
/// # Errors
/// There is no home directory.
pub fn of_home(path: &Path) -> Result<PathBuf, &'static str> {
    home::resolved(path, home::home_dir().as_deref()).ok_or(home::HOMELESS)
}

#[cfg(test)]
mod tests {
    use crate::cli::Cli;
    use clap::{Command, CommandFactory};

    fn check(command: &Command) {
        for argument in command.get_arguments() {
            let parser = format!("{:?}", argument.get_value_parser());
            let (command, id) = (command.get_name(), argument.get_id());
            assert_ne!(parser, "ValueParser::path_buf", "{command} {id}: path() knows ~");
        }
        command.get_subcommands().for_each(check);
    }

    #[test]
    fn every_path_among_the_arguments_may_begin_at_home() {
        let path = clap::Arg::new("x").value_parser(clap::value_parser!(std::path::PathBuf));
        assert_eq!(format!("{:?}", path.get_value_parser()), "ValueParser::path_buf");
        check(&Cli::command());
    }
}
