//! Parses paths in arguments and environment variables. A leading `~` is expanded to the home directory, because shells
//! do not expand it in `--data-dir=~/x` or inside quotes.

use clap::builder::{OsStringValueParser, PathBufValueParser, TypedValueParser};
use duramen_ops::settings::home;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

/// Returns a parser for an argument that is a path.
pub fn path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| expand_home(&path))
}

/// Like [`path`], but an empty value, such as from an empty environment variable, means `default`.
pub fn path_or(default: &'static str) -> impl TypedValueParser<Value = PathBuf> {
    OsStringValueParser::new().try_map(move |name: OsString| {
        if name.is_empty() { Ok(default.into()) } else { expand_home(name.as_ref()) }
    })
}

/// Like [`path`], but yields a string, for arguments that accept `-` in place of a path.
pub fn path_text() -> impl TypedValueParser<Value = String> {
    path().map(|path| path.to_string_lossy().into_owned())
}

/// Expands a leading `~` to the home directory.
///
/// # Errors
/// Fails if the path needs a home directory and there is none.
pub fn expand_home(path: &Path) -> Result<PathBuf, &'static str> {
    home::resolved(path, home::home_dir().as_deref()).ok_or(home::HOMELESS)
}
