//! The operational parts of a node: settings, the logger, the audit log, systemd notifications, the data directory,
//! crash reports, telemetry and signals. Start reading at `settings` and `data_dir`.
//!
//! These modules use the machine's files and clocks directly.

pub mod audit;
pub mod build_info;
pub mod crash;
pub mod data_dir;
pub mod logger;
pub mod lookup;
pub mod notify;
pub mod output;
pub mod settings;
pub mod signals;
pub mod suggest;
pub mod telemetry;
pub mod yaml;
