//! Finds files that the node cannot use because another user owns them, as happens after one start with `sudo`.
//! Without this check, their replicas would look damaged.

use super::DataDirError;
use rustix::fs::{Access, AtFlags, CWD, accessat};
use rustix::io::Errno;
use rustix::process::geteuid;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{fs, io};

/// The folders whose files a node opens for writing. Other entries, such as `lost+found`, may belong to anyone.
const LOG_FOLDERS: [&str; 3] = ["controller", "partitions", "journal"];

/// Checks that no log in the data directory is unusable because of its owner. Changes nothing. Blocks on disk I/O.
///
/// # Errors
/// Returns [`DataDirError::Permission`] for the first such file. Other failures are left to the replica concerned.
pub fn check_ownership(data_dir: &Path) -> Result<(), DataDirError> {
    let user = geteuid();
    if user.is_root() {
        return Ok(());
    }
    let mut pending = Vec::from(LOG_FOLDERS.map(|name| data_dir.join(name)));
    while let Some(path) = pending.pop() {
        let Ok(metadata) = fs::symlink_metadata(&path) else { continue };
        if metadata.uid() != user.as_raw() && is_denied(&path) {
            let cause = format!(
                "it is owned by user {owner}, but the node runs as user {user}; if the node was \
                 once started with sudo, run `sudo chown -R {user} {directory}`",
                owner = metadata.uid(),
                user = user.as_raw(),
                directory = data_dir.display()
            );
            let source = io::Error::new(io::ErrorKind::PermissionDenied, cause);
            return Err(DataDirError::Permission { path, source });
        }
        if metadata.is_dir()
            && let Ok(entries) = fs::read_dir(&path)
        {
            // Any of these folders may be the root of a file system.
            let own = entries.flatten().filter(|entry| entry.file_name() != "lost+found");
            pending.extend(own.map(|entry| entry.path()));
        }
    }
    Ok(())
}

/// Asks the kernel, because a group or an ACL may grant access to another user's file.
fn is_denied(path: &Path) -> bool {
    accessat(CWD, path, Access::READ_OK | Access::WRITE_OK, AtFlags::EACCESS) == Err(Errno::ACCESS)
}
