//! `duramen man`: generates the manual pages of all commands from their clap definitions.

use crate::Failure;
use std::path::Path;

/// Writes a page for each command.
pub fn run(directory: &Path, command: clap::Command) -> Result<(), Failure> {
    // Replace the long description with a short one, because `whatis` and `apropos` show it on one line.
    let description = command.get_about().cloned().unwrap_or_default();
    let command = command.about("A durable commit log in one binary").long_about(description);
    let written = std::fs::create_dir_all(directory)
        .and_then(|()| clap_mangen::generate_to(command, directory));
    written.map_err(|error| Failure::io(format!("cannot write to {}", directory.display()), &error))
}
