//! Helpers that a node's components use to join the supervision tree: supervisor settings, background tasks and the
//! startup error type. Start reading at `task.rs`. The tree itself is built in `node/start/`.

mod error;
pub mod task;

pub use error::{NodeError, UnsafeAccess};

use duramen_ops::settings::Settings;
use duramen_supervision::{Exhausted, Intensity, Strategy, SupervisorSpec};
use std::any::Any;
use std::sync::Weak;
use std::time::Duration;

/// Extra time after the clients' grace period, in which a front end closes the remaining connections.
pub const CLOSE_GRACE: Duration = Duration::from_secs(1);

/// A named weak reference to an object that must be dropped once a node has stopped. Used for leak checks.
pub type Trace = (&'static str, Weak<dyn Any + Send + Sync>);

/// Returns the specification of a supervisor with the node's restart limits.
pub fn supervisor(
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
