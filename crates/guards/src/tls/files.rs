//! Locates and reads certificate and key files, and detects changes to them.

use super::credentials::Credentials;
use super::revocation::{self, Crl};
use std::fmt;
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// The maximum file size. Certificates and keys take a few KiB, but revocation lists may be longer.
const BYTES_MAX: u64 = 4 << 20;

/// An error in a certificate or key file.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// The file cannot be read.
    #[error("{}: cannot be read ({source})", file.display())]
    Read {
        /// The file.
        file: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The file has unexpected content.
    #[error("{}: {what}", file.display())]
    Content {
        /// The file.
        file: PathBuf,
        /// A description of the problem and of the expected content.
        what: String,
    },
}

impl TlsError {
    pub(super) fn content(file: &Path, what: impl fmt::Display) -> Self {
        Self::Content { file: file.to_owned(), what: what.to_string() }
    }
}

/// The paths of the certificate, key, CA and revocation files of a node or a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsFiles {
    /// The file with the certificates of one or more trusted CAs.
    pub ca: PathBuf,
    /// The file with this node's or client's own certificate, followed by its intermediate certificates.
    pub cert: PathBuf,
    /// The certificate's private key.
    pub key: PathBuf,
    /// The file with the certificate revocation lists, if any.
    pub crl: Option<PathBuf>,
    /// Whether the file of revocation lists must exist. If false, the lists take effect once the file appears.
    pub crl_required: bool,
}

/// The file metadata that is compared in order to detect that a file has changed, or that a symbolic link has a new
/// target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileStamp {
    device: u64,
    inode: u64,
    size: u64,
    modified: (i64, i64),
    changed: (i64, i64),
}

impl FileStamp {
    /// Reads the file's metadata, or returns `None` if the file does not exist. This does blocking file I/O.
    pub fn of(file: &Path) -> Option<Self> {
        std::fs::metadata(file).ok().map(|meta| Self {
            device: meta.dev(),
            inode: meta.ino(),
            size: meta.size(),
            modified: (meta.mtime(), meta.mtime_nsec()),
            changed: (meta.ctime(), meta.ctime_nsec()),
        })
    }
}

impl TlsFiles {
    /// Returns the paths that `duramen tls` uses in `dir`: `ca.pem`, `NAME.pem`, `NAME-key.pem` and the optional
    /// `crl.pem`. `NAME` stands for `name`, which is `node` or `client`.
    pub fn in_dir(dir: &Path, name: &str) -> Self {
        Self {
            ca: dir.join("ca.pem"),
            cert: dir.join(format!("{name}.pem")),
            key: dir.join(format!("{name}-key.pem")),
            crl: Some(dir.join("crl.pem")),
            crl_required: false,
        }
    }

    /// Reads the files, and checks that they form valid credentials. This does blocking file I/O.
    ///
    /// # Errors
    /// A file cannot be used. The error names the file and the reason.
    pub fn load(&self) -> Result<Credentials, TlsError> {
        let ca = read(&self.ca)?;
        let cert = read(&self.cert)?;
        let key = read(&self.key)?;
        let crl = self.read_crl()?;
        let crl = crl.as_ref().map(|(file, bytes)| (*file, bytes.as_slice()));
        Credentials::read((&self.ca, &ca), (&self.cert, &cert), (&self.key, &key), crl)
    }

    /// Reads the revocation list file, and returns its path and content. Returns `None` if no such file is configured,
    /// or if it is optional and does not exist.
    fn read_crl(&self) -> Result<Option<(&Path, Vec<u8>)>, TlsError> {
        let Some(file) = self.crl.as_deref() else { return Ok(None) };
        let bytes = if self.crl_required { Some(read(file)?) } else { read_if_present(file)? };
        Ok(bytes.map(|bytes| (file, bytes)))
    }

    /// The revocation lists, newest first.
    pub(super) fn crls(&self) -> Result<Vec<Crl>, TlsError> {
        match self.read_crl()? {
            Some((file, bytes)) => revocation::parse((file, &bytes)),
            None => Ok(Vec::new()),
        }
    }

    /// The file to name in an error about revocation lists.
    pub(super) fn crl_or_ca(&self) -> &Path {
        self.crl.as_deref().unwrap_or(&self.ca)
    }

    /// Checks the permissions of the private key file. If users other than its owner have access, returns a warning
    /// that says how to fix that. This does blocking file I/O.
    pub fn open_key(&self) -> Option<String> {
        let metadata = std::fs::metadata(&self.key).ok()?;
        let mode = metadata.permissions().mode() & 0o777;
        let key = self.key.display();
        is_exposed(mode, metadata.uid())
            .then(|| format!("{key}: others may read it (mode {mode:o}); chmod 600 {key}"))
    }

    /// Returns the metadata that is used to detect changes to the files. Blocks briefly.
    pub(super) fn stamps(&self) -> [Option<FileStamp>; 4] {
        let of = FileStamp::of;
        [of(&self.ca), of(&self.cert), of(&self.key), self.crl.as_deref().and_then(of)]
    }
}

/// Normalises PEM text for the parser: removes a byte-order mark, and starts each section on a new line. If a file does
/// not end with a line break, `cat` joins it to the next one as `-----END …----------BEGIN …-----`, and the parser
/// would silently skip the second section.
pub(super) fn normalize_pem(pem: &[u8]) -> Vec<u8> {
    const BEGIN: &str = "-----BEGIN ";
    // The sections are ASCII. The comments between them may have any encoding, so invalid bytes are no error.
    let (pem, ..) = encoding_rs::UTF_8.decode(pem);
    let mut lines = String::with_capacity(pem.len());
    let mut rest = &*pem;
    while let Some((before, after)) = rest.split_once(BEGIN) {
        lines.push_str(before);
        if before.trim_ascii_end().ends_with("-----") {
            lines.push('\n');
        }
        lines.push_str(BEGIN);
        rest = after;
    }
    lines.push_str(rest);
    lines.into_bytes()
}

/// Like [`read`], but returns `None` if the file does not exist.
pub(super) fn read_if_present(file: &Path) -> Result<Option<Vec<u8>>, TlsError> {
    match read(file) {
        Err(TlsError::Read { source, .. }) if source.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some),
    }
}

/// Reads a whole file of certificates or keys.
#[allow(clippy::disallowed_methods, reason = "reads certificates and keys")]
pub(super) fn read(file: &Path) -> Result<Vec<u8>, TlsError> {
    let failed = |source| TlsError::Read { file: file.to_owned(), source };
    let mut bytes = Vec::new();
    let opened = std::fs::File::open(file).map_err(failed)?;
    opened.take(BYTES_MAX + 1).read_to_end(&mut bytes).map_err(failed)?;
    if bytes.len() as u64 > BYTES_MAX {
        return Err(TlsError::content(file, "it is larger than 4MiB; expected PEM text"));
    }
    Ok(bytes)
}

/// Returns whether a key's permissions are wider than needed. Kubernetes mounts secrets read-only with root as their
/// owner, so a node can read them only through its group.
fn is_exposed(mode: u32, owner: u32) -> bool {
    let is_mounted_secret = owner == 0 && mode == 0o440;
    mode & 0o077 != 0 && !is_mounted_secret
}

#[cfg(test)]
mod tests {
    use super::is_exposed;

    #[test]
    fn a_secret_that_kubernetes_mounts_is_not_exposed() {
        assert!(!is_exposed(0o440, 0));
        assert!(is_exposed(0o444, 0));
        assert!(is_exposed(0o440, 1000));
    }
}
