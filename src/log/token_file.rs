//! A file in the data directory that holds a [`DirectoryToken`].

use super::disk::Disk;
use super::{LogError, stable};
use duramen_model::DirectoryToken;
use std::path::PathBuf;
use std::sync::Arc;

const MAGIC: [u8; 4] = *b"DTOK";
const VERSION: u32 = 1;

/// All methods block.
#[derive(Debug, Clone)]
pub struct TokenFile {
    /// The disk of the data directory.
    pub disk: Arc<dyn Disk>,
    /// The path of the file.
    pub path: PathBuf,
}

impl TokenFile {
    /// Returns the token. A directory without the file has the token that precedes the first.
    pub fn read(&self) -> Result<DirectoryToken, LogError> {
        if matches!(self.disk.exists(&self.path), Ok(false)) {
            return Ok(DirectoryToken::default());
        }
        let (_, bytes) = stable::read(&*self.disk, &self.path, MAGIC, VERSION)?;
        let mut numbers = bytes.as_chunks::<8>().0.iter().map(|it| u64::from_be_bytes(*it));
        Ok(DirectoryToken {
            count: numbers.next().unwrap_or(0),
            nonce: numbers.next().unwrap_or(0),
        })
    }

    /// Stores the token that follows `own`, and returns it.
    pub fn renew(&self, own: DirectoryToken, nonce: u64) -> Result<DirectoryToken, LogError> {
        let next = DirectoryToken { count: own.count + 1, nonce };
        let bytes = [next.count, next.nonce].map(u64::to_be_bytes).concat();
        stable::write(&*self.disk, &self.path, MAGIC, VERSION, &bytes).map(|()| next)
    }
}
