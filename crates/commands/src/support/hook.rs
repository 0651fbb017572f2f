//! Skips the Helm chart's pre-upgrade commands before the first installation. Argo CD runs them then too.

use super::path::path;
use clap::Args;
use std::path::PathBuf;

#[derive(Debug, Args)]
pub(crate) struct UpgradeHookArgs {
    /// Do nothing unless this file exists.
    #[arg(long, hide = true, env = "DURAMEN_INSTALLATION_MARKER", value_parser = path())]
    installation_marker: Option<PathBuf>,
}

impl UpgradeHookArgs {
    /// Returns whether the command must do nothing, and prints the reason if so.
    pub fn is_skipped(&self) -> bool {
        let Some(marker) = &self.installation_marker else { return false };
        let is_missing = matches!(marker.try_exists(), Ok(false));
        if is_missing {
            eprintln!("note: the cluster is not installed yet: {} is missing", marker.display());
        }
        is_missing
    }
}
