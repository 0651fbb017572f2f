//! Streaming uploads, which buffer one part of the object in memory. For a bucket, the whole object is a single part.

use crate::StoreError;
use crate::backend::BackendObjectWriter;
use crate::error::{BackendError, StoreErrorKind};
use bytes::Bytes;
use std::{fmt, mem};

/// An upload in progress. The object is not visible before [`Upload::finish`]. Dropping the upload aborts it.
pub struct Upload {
    writer: Box<dyn BackendObjectWriter>,
    name: String,
    part: Vec<Bytes>,
    buffered_bytes: usize,
    /// Whether a write failed or was cancelled. The upload then cannot be finished, because data would be missing.
    is_broken: bool,
}

impl Upload {
    pub(crate) fn new(writer: Box<dyn BackendObjectWriter>, name: String) -> Self {
        Self { writer, name, part: Vec::new(), buffered_bytes: 0, is_broken: false }
    }

    /// Appends bytes. After a failure, the upload cannot be finished.
    pub async fn write(&mut self, mut bytes: Bytes) -> Result<(), StoreError> {
        self.check()?;
        let part_bytes = self.writer.part_bytes();
        while !bytes.is_empty() {
            if self.buffered_bytes == part_bytes {
                self.is_broken = true;
                let written = self.writer.write(mem::take(&mut self.part)).await;
                written.map_err(|cause| cause.into_store_error(self.name.clone()))?;
                self.is_broken = false;
                self.buffered_bytes = 0;
            }
            let piece = bytes.split_to(bytes.len().min(part_bytes - self.buffered_bytes));
            self.buffered_bytes += piece.len();
            self.part.push(piece);
        }
        Ok(())
    }

    /// Makes the object visible and durable. After a failure, the object is either complete or absent.
    pub async fn finish(mut self) -> Result<(), StoreError> {
        self.check()?;
        self.writer.finish(self.part).await.map_err(|cause| cause.into_store_error(self.name))
    }

    /// Discards what was written.
    pub async fn abort(self) {}

    fn check(&self) -> Result<(), StoreError> {
        if self.is_broken {
            let cause = BackendError::new(
                StoreErrorKind::Unavailable,
                "an earlier write of this upload failed",
            );
            return Err(cause.into_store_error(self.name.clone()));
        }
        Ok(())
    }
}

impl fmt::Debug for Upload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Upload({})", self.name)
    }
}
