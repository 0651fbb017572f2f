//! Manifests: the YAML files that `duramen apply` reads and `duramen export` writes.
//!
//! `format.rs` has their structure. `read.rs` turns files into a request for a plan, and `write.rs` does the reverse. Only
//! the nodes interpret names and settings.

mod format;
mod read;
#[cfg(test)]
mod tests;
mod write;

pub use format::ManifestFile;
pub use read::{ManifestReader, Secrets};

use crate::{Failure, FailureClass};

/// The maximum number of problems that an error lists.
const SHOWN_MAX: usize = 20;

/// Reports problems, each of which begins with its file and line.
pub(crate) fn problems_failure(class: FailureClass, problems: &[String]) -> Failure {
    let mut listed = problems.iter().take(SHOWN_MAX).cloned().collect::<Vec<_>>();
    listed.extend((problems.len() > SHOWN_MAX).then(|| "and more".into()));
    Failure::new(class, "the files cannot be applied; nothing was changed").cause(listed.join("\n"))
}
