//! Interns the paths of actors and other senders as small ids, so that a message's `Stamp` can be `Copy`.

use parking_lot::RwLock;
use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, LazyLock};

/// The id of an interned actor path. Paths stay in a process-wide table forever. Restarts do not grow that table,
/// because a restarted actor keeps its path.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub struct PathId(u32);

#[derive(Default)]
struct PathInterner {
    paths: Vec<Arc<str>>,
    ids: HashMap<Arc<str>, u32>,
}

static TABLE: LazyLock<RwLock<PathInterner>> = LazyLock::new(|| {
    let nobody: Arc<str> = "".into();
    let ids = HashMap::from([(Arc::clone(&nobody), 0)]);
    RwLock::new(PathInterner { paths: vec![nobody], ids })
});

impl PathId {
    /// The id for code that runs outside any actor, such as a test.
    pub const NOBODY: Self = Self(0);

    /// Returns the id of a path, and interns the path if it is new.
    pub fn of(path: &str) -> Self {
        let known = TABLE.read().ids.get(path).copied();
        if let Some(id) = known {
            return Self(id);
        }
        let mut table = TABLE.write();
        if let Some(id) = table.ids.get(path) {
            return Self(*id);
        }
        let id = u32::try_from(table.paths.len()).expect("fewer than four billion paths");
        let path: Arc<str> = path.into();
        table.paths.push(Arc::clone(&path));
        table.ids.insert(path, id);
        Self(id)
    }

    /// Returns the interned path that this id stands for, or an empty string for [`PathId::NOBODY`].
    pub fn path(self) -> Arc<str> {
        let table = TABLE.read();
        Arc::clone(&table.paths[self.0 as usize])
    }
}

impl fmt::Display for PathId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.path())
    }
}

impl fmt::Debug for PathId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_path_has_the_same_number_and_the_empty_path_has_the_default() {
        let raft = PathId::of("node/partitions/log/0/raft");
        assert_eq!(PathId::of("node/partitions/log/0/raft"), raft);
        assert_eq!(&*raft.path(), "node/partitions/log/0/raft");
        assert_eq!((PathId::of(""), PathId::default()), (PathId::NOBODY, PathId::NOBODY));
        assert_ne!(PathId::of("node/http"), raft);
    }
}
