//! `duramen tls copy`: copies one node's TLS files, and follows their renewals.
//!
//! The Helm chart runs it as a sidecar. All pods of a StatefulSet mount the same Secrets, and a `subPath` mount would
//! miss renewals, so only a copy can hide the other nodes' keys from a node's container.
#![allow(clippy::disallowed_methods, reason = "the command's job is to copy files")]

use crate::support::path::path;
use crate::{Failure, block_on};
use clap::Args;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tempfile::NamedTempFile;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::timeout;

const FILES: [&str; 4] = ["ca.pem", "crl.pem", "node-key.pem", "node.pem"];
const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
pub(super) struct CopyArgs {
    /// The directory with the node's files.
    #[arg(value_parser = path())]
    from: PathBuf,
    /// The directory for the copies.
    #[arg(value_parser = path())]
    to: PathBuf,
    /// Keep running, and copy the files whenever they change.
    #[arg(long)]
    follow: bool,
}

pub(super) fn run(CopyArgs { from, to, follow }: &CopyArgs) -> Result<(), Failure> {
    let failure = |error: io::Error| {
        Failure::io(format!("cannot copy {} to {}", from.display(), to.display()), &error)
    };
    block_on(async {
        // A container's first process ignores the signals that it does not handle.
        let mut terminate = signal(SignalKind::terminate()).map_err(failure)?;
        loop {
            copy_changes(from, to).map_err(failure)?;
            if !follow || timeout(POLL_INTERVAL, terminate.recv()).await.is_ok() {
                return Ok(());
            }
        }
    })
}

/// Replaces each changed file atomically. A file that has vanished keeps its copy, as a running node keeps using it.
fn copy_changes(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for name in FILES {
        let content = match fs::read(from.join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            content => content?,
        };
        if !fs::read(to.join(name)).is_ok_and(|copy| copy == content) {
            let mut file = NamedTempFile::new_in(to)?;
            file.write_all(&content)?;
            file.persist(to.join(name))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::MetadataExt;

    #[test]
    fn only_a_renewed_key_is_replaced_and_its_copy_is_private() {
        let from = tempfile::tempdir().unwrap();
        let to = from.path().join("copy");
        let copy = |content: &str| {
            fs::write(from.path().join("node-key.pem"), content).unwrap();
            copy_changes(from.path(), &to).unwrap();
            assert_eq!(fs::read_to_string(to.join("node-key.pem")).unwrap(), content);
            fs::metadata(to.join("node-key.pem")).unwrap()
        };
        let first = copy("old");
        assert_eq!(copy("old").ino(), first.ino());
        assert_eq!(copy("new").mode() & 0o777, 0o600);
    }
}
