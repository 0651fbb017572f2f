//! Expands a leading `~` in a path to the home directory. This is needed for paths that no shell has expanded, such as
//! those in configuration files, in environment variables, and after `--data-dir=`.

use crate::data_dir;
use std::path::{Path, PathBuf};

/// The error message for a path that starts with `~` when the home directory is unknown.
pub const HOMELESS: &str =
    "~ stands for the home directory, but HOME does not name one; write the full path";

/// The home directory of the user that runs this process.
pub fn home_dir() -> Option<PathBuf> {
    std::env::home_dir().filter(|home| home.is_absolute())
}

/// Replaces a leading `~` in `path` with `home`. Returns `None` if the home directory is needed but unknown. To refer
/// to a file that is literally named `~`, users can write `./~`.
///
/// The path is not expanded if a data directory already exists at the literal path. Version 0.1.0 did not expand `~`,
/// and the directories that it created must stay in use.
pub fn resolved(path: &Path, home: Option<&Path>) -> Option<PathBuf> {
    match path.strip_prefix("~") {
        Err(_) => Some(path.to_owned()),
        Ok(_) if data_dir::is_initialised(path) => Some(Path::new(".").join(path)),
        Ok(rest) if rest.as_os_str().is_empty() => home.map(Path::to_owned),
        Ok(rest) => home.map(|home| home.join(rest)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tilde_at_the_beginning_is_the_home_directory() {
        let of = |path: &str| resolved(path.as_ref(), Some("/home/ada".as_ref())).unwrap();
        assert_eq!(of("~"), Path::new("/home/ada"));
        assert_eq!(of("~/"), Path::new("/home/ada"));
        assert_eq!(of("~/log/data"), Path::new("/home/ada/log/data"));
        for as_it_is in ["/srv/~", "./~", "~ada/x", "a~", "data/~/x"] {
            assert_eq!(of(as_it_is), Path::new(as_it_is));
        }
        assert_eq!(resolved("~/x".as_ref(), None), None);
        assert_eq!(resolved("x".as_ref(), None), Some("x".into()));
    }
}
