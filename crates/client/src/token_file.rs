//! A file with an access token, which its issuer replaces before the token expires.

use duramen_guards::tls::FileStamp;
use duramen_model::text_of;
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};

pub(crate) struct TokenFile {
    path: PathBuf,
    /// The last valid token, and the stamp that the file had before that token was read.
    cached: Mutex<(String, Option<FileStamp>)>,
}

impl TokenFile {
    /// Follows the file at `path`, from which `token` was read.
    pub fn new(path: PathBuf, token: &str) -> Self {
        Self { path, cached: Mutex::new((token.trim().to_owned(), None)) }
    }

    /// Returns the current token. While the file is missing or empty, as in the middle of a replacement, this is the
    /// previous one. Blocks briefly on disk I/O.
    pub fn token(&self) -> String {
        let stamp = FileStamp::of(&self.path);
        let mut cached = self.cached.lock().unwrap_or_else(PoisonError::into_inner);
        let (token, cached_stamp) = &mut *cached;
        if stamp != *cached_stamp
            && let Some(renewed) = self.read()
        {
            *token = renewed;
            *cached_stamp = stamp;
        }
        token.clone()
    }

    #[allow(clippy::disallowed_methods, reason = "reads the token file")]
    fn read(&self) -> Option<String> {
        let text = std::fs::read(&self.path).and_then(text_of).ok()?;
        let token = text.trim();
        let is_valid = !token.is_empty() && token.chars().all(|c| c.is_ascii_graphic());
        is_valid.then(|| token.to_owned())
    }
}

impl PartialEq for TokenFile {
    fn eq(&self, other: &Self) -> bool {
        self.path == other.path
    }
}

impl Eq for TokenFile {}

/// Hides the token.
impl std::fmt::Debug for TokenFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("TokenFile").field(&self.path).finish()
    }
}
