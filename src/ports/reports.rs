//! The node's settings, crash reports and registered services as JSON, for the HTTP port.

use arc_swap::ArcSwapOption;
use duramen_admin::http::{NodeReportKind, NodeReportSource};
use duramen_api::directory::{DirectoryApi, RegisteredServiceAddress};
use duramen_model::with_causes;
use duramen_ops::crash::{self, CrashFileError};
use duramen_ops::settings::fields::FIELDS;
use duramen_ops::settings::{Loaded, Settings};
use serde_json::{Value, json};
use std::io;
use std::sync::Arc;

pub(crate) struct NodeJsonReportSource {
    pub settings: Arc<Settings>,
    /// The current settings with their origins, once `Node::show_settings` has been called.
    pub loaded_settings: Arc<ArcSwapOption<Loaded>>,
    pub directory: Option<Arc<dyn DirectoryApi>>,
}

impl NodeJsonReportSource {
    fn settings(&self) -> Value {
        let loaded = self.loaded_settings.load_full();
        let defaults = Settings::default();
        let settings = loaded.as_ref().map_or(&*self.settings, |loaded| &loaded.settings);
        let shown = FIELDS.iter().map(|field| {
            json!({
                "key": field.key,
                "value": field.show_redacted(settings),
                "default": field.show_redacted(&defaults),
                "origin": loaded.as_ref().map(|loaded| loaded.origin(field.key).to_string()),
                "sentence": field.sentence.trim(),
            })
        });
        shown.collect()
    }

    fn services(&self) -> Value {
        let all = self.directory.iter().flat_map(|directory| directory.list());
        let shown = all.map(|RegisteredServiceAddress { service, address, left }| {
            json!({"name": service, "address": address, "ends_in_ms": left.as_millis() as u64})
        });
        shown.collect()
    }
}

impl NodeReportSource for NodeJsonReportSource {
    fn json(&self, report: NodeReportKind) -> io::Result<String> {
        let crashes = crash::directory(&self.settings.data_dir);
        let value = match report {
            NodeReportKind::Settings => json!({"settings": self.settings()}),
            NodeReportKind::Services => json!({"services": self.services()}),
            NodeReportKind::Crashes => {
                json!({"crashes": crash::list(&crashes).map_err(crash_file_io_error)?})
            }
            NodeReportKind::Crash(name) => {
                return crash::read(&crashes, &name).map_err(crash_file_io_error);
            }
        };
        Ok(value.to_string())
    }
}

fn crash_file_io_error(error: CrashFileError) -> io::Error {
    match error {
        CrashFileError::Io { .. } => io::Error::other(with_causes(&error)),
        _ => io::Error::new(io::ErrorKind::NotFound, error),
    }
}
