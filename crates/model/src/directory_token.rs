//! The token by which a node notices that it runs on an old copy of its data directory.
//!
//! A node renews its token in its directory first, and then in a place that copies do not share: the controller's log,
//! or the object store. A process that finds a newer token there than its own runs on a copy.

use serde::{Deserialize, Serialize};

/// The token of a node's data directory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DirectoryToken {
    /// The number of renewals.
    pub count: u64,
    /// A random number that tells two copies with the same count apart.
    pub nonce: u64,
}

impl DirectoryToken {
    /// Returns whether another process has written `shared`. That token may lag, because the directory is written first.
    pub fn is_outgrown_by(self, shared: Self) -> bool {
        shared.count >= self.count && shared != self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_token_from_another_process_locks_a_node_out() {
        let own = DirectoryToken { count: 5, nonce: 1 };
        let shared = [(4, 9), (5, 1), (5, 2), (6, 1)];
        let outgrown =
            shared.map(|(count, nonce)| own.is_outgrown_by(DirectoryToken { count, nonce }));
        assert_eq!(outgrown, [false, false, true, true]);
    }
}
