//! The stored answers of one URL. They differ in the public name, or in the request headers that `Vary` names. All
//! are one entry of the cache, so a purge covers all of them.

use super::stored::{Asked, Stored};
use std::sync::Arc;

/// Answers that are kept for one URL under one public name.
pub const VARIANTS_MAX: usize = 32;
/// Answers that are kept for one URL under all names.
pub const ANSWERS_MAX: usize = 1024;

/// See the module. The newest comes first; at a limit, the oldest is removed.
#[derive(Debug, Default)]
pub struct Variants(Vec<Arc<Stored>>);

impl Variants {
    /// The newest answer to a request, fresh or not.
    pub fn find(&self, asked: &Asked) -> Option<&Arc<Stored>> {
        self.0.iter().find(|stored| stored.matches(asked))
    }

    /// These answers, with `new` in place of all answers to a request.
    pub fn replaced(&self, asked: &Asked, new: Option<Stored>) -> Self {
        let others = self.0.iter().filter(|old| !old.matches(asked)).cloned();
        let mut of_the_name = 0;
        let all = new.map(Arc::new).into_iter().chain(others).filter(|stored| {
            let has_the_name = *stored.name() == asked.name;
            of_the_name += usize::from(has_the_name);
            !has_the_name || of_the_name <= VARIANTS_MAX
        });
        Self(all.take(ANSWERS_MAX).collect())
    }

    /// All of them.
    pub fn all(&self) -> impl Iterator<Item = &Stored> {
        self.0.iter().map(|stored| &**stored)
    }

    /// The memory that they take (unit: bytes).
    pub fn len_bytes(&self) -> usize {
        self.all().map(Stored::len_bytes).sum()
    }
}
