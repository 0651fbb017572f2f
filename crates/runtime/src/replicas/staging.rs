//! Holds rebuilt replicas until the catalogue has given them an id. All functions but the constructor block.
//!
//! A replica is complete once its *seal* exists. From then on its files are never rebuilt, because the controller may
//! apply the request to start from them at any time.

use super::files;
use super::partition::SharedReplicaDeps;
use duramen_hooks::coverage_point;
use duramen_log::stable;
use duramen_metadata::cluster::recovery::RebuiltPartition;
use duramen_model::{GroupId, ReplicaId};
use duramen_ops::data_dir::remove_empty;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

const DIRECTORY: &str = "rebuilding";
const SEAL_MAGIC: [u8; 4] = *b"DSEL";
const SEAL_VERSION: u32 = 1;

/// The files that this node builds for one recovery of one partition.
#[derive(Clone)]
pub struct StagedReplica {
    context: SharedReplicaDeps,
    group: GroupId,
    seal_path: PathBuf,
}

#[derive(Serialize, Deserialize)]
struct Seal {
    attempt: u32,
    rebuilt: RebuiltPartition,
}

impl StagedReplica {
    pub fn new(context: &SharedReplicaDeps, group: GroupId, recovery: u32) -> Self {
        let seal_path = root(context).join(format!("{}-{recovery}", group.raw()));
        Self { context: context.clone(), group, seal_path }
    }

    /// Returns an empty or missing directory to build in. Each attempt has its own, because the threads of an earlier
    /// one keep running when their task is restarted.
    pub fn begin(&self, attempt: u32) -> io::Result<PathBuf> {
        let directory = self.directory(attempt);
        files::reject_symlinks(&self.context.settings.data_dir, &directory)?;
        files::wipe(&*self.context.disk, &directory)?;
        Ok(directory)
    }

    pub fn seal(&self, attempt: u32, rebuilt: RebuiltPartition) -> io::Result<()> {
        let disk = &*self.context.disk;
        disk.sync_dir(&root(&self.context))?;
        let content = serde_json::to_vec(&Seal { attempt, rebuilt })?;
        stable::write(disk, &self.seal_path, SEAL_MAGIC, SEAL_VERSION, &content)
            .map_err(io::Error::other)
    }

    /// Returns the description of the sealed replica, if there is one.
    pub fn sealed(&self) -> io::Result<Option<RebuiltPartition>> {
        let Some(seal) = self.read_seal()? else { return Ok(None) };
        // The process that wrote the seal may have been killed before this sync.
        self.context.disk.sync_dir(&root(&self.context))?;
        Ok(Some(seal.rebuilt))
    }

    /// Moves the sealed replica to `target`. Without one, `target` gets no marker file, so the replica does not start.
    pub fn adopt(&self, me: ReplicaId, target: &Path) -> io::Result<()> {
        let Some(seal) = self.read_seal()? else { return Ok(()) };
        self.context
            .uploads
            .lock_directory(self.group, self.directory(seal.attempt))
            .adopt(me, target)?;
        coverage_point!("recovery.adopted-before-recorded");
        Ok(())
    }

    fn directory(&self, attempt: u32) -> PathBuf {
        self.seal_path.with_extension(attempt.to_string())
    }

    fn read_seal(&self) -> io::Result<Option<Seal>> {
        let disk = &*self.context.disk;
        let seal =
            stable::read_optional(disk, &self.seal_path, SEAL_MAGIC, SEAL_VERSION, |_, content| {
                serde_json::from_slice(content).map_err(|error| error.to_string())
            });
        seal.map_err(io::Error::other)
    }
}

/// Deletes everything but the sealed replicas among `needed`. No replica may be under construction.
pub fn sweep(context: &SharedReplicaDeps, needed: &[(GroupId, u32)]) -> io::Result<()> {
    let disk = &*context.disk;
    let root = root(context);
    let mut unused: BTreeSet<_> =
        files::entries(&root)?.iter().map(|name| root.join(name)).collect();
    for (group, recovery) in needed {
        let staged = StagedReplica::new(context, *group, *recovery);
        if unused.remove(&staged.seal_path)
            && let Some(seal) = staged.read_seal()?
        {
            unused.remove(&staged.directory(seal.attempt));
        }
    }
    for path in unused {
        files::reject_symlinks(&context.settings.data_dir, &path)?;
        if path.is_dir() {
            files::wipe(disk, &path)?;
            remove_empty(&path);
        } else {
            disk.remove(&path)?;
        }
    }
    Ok(())
}

fn root(context: &SharedReplicaDeps) -> PathBuf {
    context.settings.data_dir.join(DIRECTORY)
}
