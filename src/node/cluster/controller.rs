//! The controller's place in the tree: group 0, the actor that applies its log to the catalogue, and
//! the actor that makes the node a member of its cluster.
//!
//! ```text
//! node/controller              one-for-one: the catalogue outlives a restart of its group
//! ├─ (group 0)                 started by `Home::plant`, like a partition
//! ├─ catalogue                                                            (control thread)
//! └─ formation                                                            (control thread)
//! ```

use crate::actors::controller::{
    Control, ControllerActor, DutyOptions, FormationActor, FormationOptions, Home, formation_spec,
    spec,
};
use crate::supervision::{ActorThread, Supervisor};
use std::sync::Arc;

/// Adds the controller's actors below their supervisor. They start with the tree.
/// Formation then starts group 0 through `home`.
pub fn controller_below(
    supervisor: &Supervisor,
    control: &Control,
    home: Arc<dyn Home>,
    formation: FormationOptions,
    duties: DutyOptions,
) {
    let own = control.clone();
    let _ = supervisor.child(spec(), ActorThread::Control, move |_, env| {
        ControllerActor::new(env, own.clone(), duties.clone())
    });
    let own = control.clone();
    let _ = supervisor.child(formation_spec(), ActorThread::Control, move |_, env| {
        FormationActor::new(env, own.clone(), Arc::clone(&home), formation.clone())
    });
}
