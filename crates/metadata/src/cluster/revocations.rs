//! The certificate revocation lists that the nodes share, so that a list that reaches one node holds on all of them.

use super::command::Rejection;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// The maximum total size of the lists, which is enough for 30,000 certificates. They must fit into a snapshot.
pub const REVOCATIONS_BYTES_MAX: usize = 2 << 20;

/// The newest revocation list of one CA.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RevocationList {
    /// A text that identifies the CA.
    pub authority: String,
    /// The list's CRL number, with the more significant half first.
    pub number: [u64; 2],
    pub pem: String,
}

impl fmt::Debug for RevocationList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RevocationList({:?}, {:?})", self.authority, self.number)
    }
}

/// The newest revocation list of each CA. A list is only ever replaced by a newer one.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Revocations(BTreeMap<String, RevocationList>);

impl Revocations {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns all lists as one PEM text.
    pub fn pem(&self) -> String {
        self.0.values().map(|list| list.pem.as_str()).collect()
    }

    /// Returns whether `list` is newer than the stored list of its CA, if there is one.
    pub fn lack(&self, list: &RevocationList) -> bool {
        self.0.get(&list.authority).is_none_or(|stored| stored.number < list.number)
    }

    /// Returns whether the stored list of its CA has the same number as `list`, but other content.
    pub fn conflict_with(&self, list: &RevocationList) -> bool {
        let stored = self.0.get(&list.authority);
        stored.is_some_and(|stored| stored.number == list.number && stored.pem != list.pem)
    }

    /// Checks that `list` can replace the stored list of its CA.
    ///
    /// # Errors
    /// Fails if the lists would exceed [`REVOCATIONS_BYTES_MAX`].
    pub fn check_room(&self, list: &RevocationList) -> Result<(), Rejection> {
        let others = self.0.values().filter(|stored| stored.authority != list.authority);
        let bytes: usize = others.chain([list]).map(|it| it.authority.len() + it.pem.len()).sum();
        if bytes > REVOCATIONS_BYTES_MAX {
            return Err(Rejection::invalid(format!(
                "the nodes share at most {REVOCATIONS_BYTES_MAX} bytes of revocation lists: issue \
                 a list without the certificates that have expired"
            )));
        }
        Ok(())
    }

    /// Stores a list if it is newer, and returns whether it was.
    pub(super) fn add(&mut self, list: &RevocationList) -> Result<bool, Rejection> {
        if !self.lack(list) {
            return Ok(false);
        }
        self.check_room(list)?;
        self.0.insert(list.authority.clone(), list.clone());
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(authority: &str, number: u64, pem: &str) -> RevocationList {
        RevocationList { authority: authority.into(), number: [0, number], pem: pem.into() }
    }

    #[test]
    fn each_authority_keeps_its_newest_list() {
        let mut stored = Revocations::default();
        for (new, is_stored) in [
            (list("a", 2, "a2"), true),
            (list("a", 1, "a1"), false),
            (list("b", 1, "b1"), true),
            (list("a", 3, "a3"), true),
            (list("a", 3, "other"), false),
        ] {
            assert_eq!(stored.add(&new), Ok(is_stored), "{new:?}");
        }
        assert!(stored.add(&list("b", 2, &"x".repeat(REVOCATIONS_BYTES_MAX))).is_err());
        assert_eq!(stored.pem(), "a3b1");
        let lists = [list("a", 3, "other"), list("a", 3, "a3"), list("a", 2, "a2")];
        assert_eq!(lists.map(|it| stored.conflict_with(&it)), [true, false, false]);
    }
}
