//! Handles SIGHUP: reloads the configuration, applies the settings that can change at runtime, and logs those that need
//! a restart.

use duramen_ops::logger::LoggerHandle;
use duramen_ops::settings::fields::{self, Applies};
use duramen_ops::settings::{CommandLineSetting, Loaded, SettingSources, Settings, SettingsError};
use slog::{Logger, error, info, warn};
use std::path::PathBuf;

/// Reloads the configuration from the same sources as at startup.
#[derive(Debug)]
pub struct ConfigReloader {
    flags: Vec<CommandLineSetting>,
    config: Option<PathBuf>,
    running: Loaded,
}

impl ConfigReloader {
    /// Creates a reloader from the configuration's sources and the configuration in use.
    pub fn new(flags: Vec<CommandLineSetting>, config: Option<PathBuf>, running: Loaded) -> Self {
        Self { flags, config, running }
    }

    /// Returns the settings in use.
    pub fn settings(&self) -> &Settings {
        &self.running.settings
    }

    /// Returns the settings in use, with the origin of each.
    pub fn loaded(&self) -> &Loaded {
        &self.running
    }

    /// Reloads and applies the configuration. An invalid configuration changes nothing. This function blocks briefly.
    pub fn reload(&mut self, handle: &LoggerHandle, logger: &Logger) {
        let newer = match self.read() {
            Ok(newer) => newer,
            Err(error) => {
                error!(logger, "the configuration is not valid, nothing was changed";
                    "error" => %error);
                return;
            }
        };
        for warning in &newer.warnings {
            warn!(logger, "{warning}");
        }
        let applies =
            |key: &&str| fields::find(key).is_some_and(|field| field.applies == Applies::OnSighup);
        let changed = self.running.changed_keys(&newer.settings);
        let (applied, needing_restart): (Vec<_>, Vec<_>) = changed.into_iter().partition(applies);
        for field in fields::FIELDS.iter().filter(|field| applies(&field.key)) {
            self.running.take_over(field, &newer);
        }
        handle.set_spec(newer.settings.logger.spec);
        info!(logger, "the configuration was read again"; "taken_over" => applied.join(" "));
        if !needing_restart.is_empty() {
            warn!(logger, "some settings changed that need a restart"; "keys" => needing_restart.join(" "));
        }
    }

    fn read(&self) -> Result<Loaded, SettingsError> {
        SettingSources::gather(self.flags.clone(), self.config.as_deref())?.merge_and_validate()
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "tests write the configuration file")]
mod tests {
    use super::*;
    use duramen_model::{ManualClock, Timestamp};
    use duramen_ops::logger;
    use duramen_ops::settings::LogFormat;
    use std::sync::Arc;

    #[test]
    fn the_log_levels_are_taken_over_and_a_faulty_file_changes_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("node.toml");
        std::fs::write(&file, "").unwrap();
        let read = || SettingSources::gather(Vec::new(), Some(&file)).unwrap().merge_and_validate();
        let mut reloader = ConfigReloader::new(Vec::new(), Some(file.clone()), read().unwrap());
        let clock = Arc::new(ManualClock::at(Timestamp(0)));
        let spec = reloader.settings().logger.spec.clone();
        let (logger, handle) = logger::start_on(std::io::sink(), LogFormat::Text, spec, clock);

        std::fs::write(&file, "[logger]\nspec = \"debug\"\n[rpc]\nstreams_max = 3\n").unwrap();
        reloader.reload(&handle, &logger);
        assert_eq!(handle.spec().to_string(), "debug");
        assert!(reloader.loaded().origin("logger.spec").to_string().ends_with("node.toml:2"));
        assert_ne!(reloader.settings().rpc.streams_max, 3, "that one needs a restart");

        std::fs::write(&file, "[logger]\nspec = \"trace\"\nnonsense = 1\n").unwrap();
        reloader.reload(&handle, &logger);
        assert_eq!(handle.spec().to_string(), "debug");
    }
}
