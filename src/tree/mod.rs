//! What every part of a node uses to join the supervision tree: the settings of a supervisor, background tasks
//! (`task.rs`), and the error of a start. `node/start/` builds the tree itself.

mod error;
pub(crate) mod task;

pub use error::NodeError;

use duramen_ops::settings::Settings;
use duramen_supervision::{Exhausted, Intensity, Strategy, SupervisorSpec};
use std::any::Any;
use std::sync::Weak;
use std::time::Duration;

/// Extra time after the clients' grace period, in which a front end closes the remaining connections.
pub(crate) const CLOSE_GRACE: Duration = Duration::from_secs(1);

/// An object that must be gone once a node has stopped, with its name: for leak checks.
pub type Trace = (&'static str, Weak<dyn Any + Send + Sync>);

/// A supervisor with the node's limits on restarts.
pub(crate) fn supervisor(
    name: &'static str,
    strategy: Strategy,
    exhausted: Exhausted,
    settings: &Settings,
) -> SupervisorSpec {
    let intensity = Intensity {
        restarts_max: settings.supervision.restarts_max,
        window: settings.supervision.window,
    };
    SupervisorSpec { intensity, ..SupervisorSpec::new(name, strategy, exhausted) }
}
