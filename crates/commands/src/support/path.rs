//! Parses paths in arguments and environment variables. A leading `~` means the home
//! directory, as in shells; these leave it alone in `--data-dir=~/x` and in quotes.

use clap::builder::{OsStringValueParser, PathBufValueParser, TypedValueParser};
use duramen_ops::settings::home;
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
