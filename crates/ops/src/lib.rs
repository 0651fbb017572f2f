//! Operations: what an operator deals with. Settings, the logger, the audit log,
//! notices to systemd, the data directory, crash reports, telemetry, signals.
//!
//! These modules use the machine's files and clocks directly.

pub mod audit;
pub mod build_info;
pub mod crash;
pub mod data_dir;
pub mod logger;
#[doc(hidden)]
pub mod lookup;
pub mod notify;
#[doc(hidden)]
pub mod output;
pub mod settings;
pub mod signals;
pub mod suggest;
pub mod telemetry;
