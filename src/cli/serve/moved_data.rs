//! Keeps a systemd service from starting empty after its data was moved. The shipped unit passes `--data-dir`, which
//! overrides the `data_dir` of the settings file, and empty nodes would bootstrap a new cluster.

use duramen_commands::{Failure, FailureClass};
use duramen_ops::data_dir::is_initialised;
use duramen_ops::settings::SettingSources;
use std::path::Path;

/// Fails if `data_dir` is the service's empty state directory, and the settings name another one that has a node's data.
/// Outside systemd, several nodes may share a settings file and differ only in their flags.
pub(super) fn check(sources: &SettingSources, data_dir: &Path) -> Result<(), Failure> {
    let is_state_directory = |(name, value): &(String, String)| {
        name == "STATE_DIRECTORY" && Path::new(value) == data_dir
    };
    if !sources.environment.iter().any(is_state_directory) || is_initialised(data_dir) {
        return Ok(());
    }
    let without_flags = SettingSources { flags: Vec::new(), ..sources.clone() };
    let Some(moved) = without_flags.data_dir().ok().filter(|it| is_initialised(it)) else {
        return Ok(());
    };
    let error =
        format!("{} is empty, but {} has a node's data", data_dir.display(), moved.display());
    let advice = format!(
        "mount or move the data at {}; or change --data-dir and ReadWritePaths with `systemctl edit duramen`; \
         or remove data_dir from the settings to start empty",
        data_dir.display()
    );
    Err(Failure::new(FailureClass::Config, error)
        .cause("the service's --data-dir overrides the setting data_dir")
        .advice(advice))
}
