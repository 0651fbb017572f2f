//! Names that 0.3.0 documented, kept so that its users' programs still compile. Nothing in duramen uses them.
//!
//! Rust cannot warn about a re-export. Traits, enums and tuple structs are re-exported all the same, because a type alias
//! cannot name a trait, import a variant or act as a constructor.

pub(crate) mod audit {
    use crate::audit as current;
    use std::path::Path;

    #[doc(hidden)]
    #[deprecated = "use `AuditLogTailer`"]
    pub type AuditTail = current::AuditLogTailer;

    #[doc(hidden)]
    #[deprecated = "use `last_copied_line`"]
    pub fn copied(directory: &Path) -> u64 {
        current::last_copied_line(directory)
    }
}

pub(crate) mod crash {
    use crate::crash as current;

    #[doc(hidden)]
    #[deprecated = "use `CrashReportSummary`"]
    pub type Summary = current::CrashReportSummary;
}

pub(crate) mod data_dir {
    use crate::data_dir as current;
    use std::io;
    use std::path::Path;

    #[doc(hidden)]
    #[deprecated = "use `read_cluster_and_replicas`"]
    pub fn recorded(
        path: &Path,
    ) -> Result<(Option<current::Cluster>, current::Replicas), current::DataDirError> {
        current::read_cluster_and_replicas(path)
    }

    #[doc(hidden)]
    #[deprecated = "use `write_atomically`"]
    pub fn write_whole(directory: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
        current::write_atomically(directory, name, bytes)
    }
}

pub(crate) mod notify {
    use crate::notify as current;

    #[doc(hidden)]
    #[deprecated = "use `ServiceManagerNotifier`"]
    pub type Notifier = current::ServiceManagerNotifier;
}

pub(crate) mod settings {
    use crate::settings as current;

    #[doc(hidden)]
    pub use current::SettingProblem as Fault;

    #[doc(hidden)]
    #[deprecated = "use `CommandLineSetting`"]
    pub type Flag = current::CommandLineSetting;

    #[doc(hidden)]
    #[deprecated = "use `SettingSources`"]
    pub type Sources = current::SettingSources;

    impl current::SettingSources {
        #[doc(hidden)]
        #[deprecated = "use `take_client_rpc_addr`"]
        pub fn take_out_nodes_of_clients(&mut self) -> Option<String> {
            self.take_client_rpc_addr()
        }

        #[doc(hidden)]
        #[deprecated = "use `merge_and_validate`"]
        pub fn layer(&self) -> Result<current::Loaded, current::SettingsError> {
            self.merge_and_validate()
        }
    }
}

pub(crate) mod signals {
    use crate::signals as current;

    #[doc(hidden)]
    pub use current::SignalAction as Request;

    #[doc(hidden)]
    #[deprecated = "use `UnixSignalListener`"]
    pub type Signals = current::UnixSignalListener;

    #[doc(hidden)]
    #[deprecated = "use `wait_for_stop_signal`"]
    pub async fn stopped() -> current::StopSignal {
        current::wait_for_stop_signal().await
    }
}

pub(crate) mod telemetry {
    use crate::telemetry as current;
    use duramen_observe::metrics::MetricsSource;
    use std::sync::Arc;

    #[doc(hidden)]
    #[deprecated = "use `TelemetryExporterHandle`"]
    pub type Telemetry = current::TelemetryExporterHandle;

    impl current::TelemetryExporterHandle {
        #[doc(hidden)]
        #[deprecated = "use `set_metrics_source`"]
        pub fn measure(&self, source: Arc<dyn MetricsSource>) {
            self.set_metrics_source(source);
        }
    }
}
