//! Adds the controller to the supervision tree. The controller consists of Raft group 0, the actor that applies that
//! group's log to the catalogue, and the actor that bootstraps or joins a cluster.
//!
//! ```text
//! node/controller              one-for-one: the catalogue outlives a restart of its group
//! ├─ (group 0)                 started by `FormationHost::plant`, like a partition
//! ├─ catalogue                                                            (control thread)
//! └─ formation                                                            (control thread)
//! ```

use duramen_actors::controller::{
    Control, ControllerActor, FormationActor, FormationHost, FormationOptions, MaintenanceOptions,
    formation_spec, spec,
};
use duramen_supervision::{ActorThread, Supervisor};
use std::sync::Arc;

/// Adds the controller's actors below `supervisor`. They start with the supervision tree, and the formation actor then
/// starts the controller's Raft group through `home`.
pub fn spawn_controller(
    supervisor: &Supervisor,
    control: &Control,
    home: Arc<dyn FormationHost>,
    formation: FormationOptions,
    maintenance: MaintenanceOptions,
) {
    let own = control.clone();
    let _ = supervisor.child(spec(), ActorThread::Control, move |_, env| {
        ControllerActor::new(env, own.clone(), maintenance.clone())
    });
    let own = control.clone();
    let _ = supervisor.child(formation_spec(), ActorThread::Control, move |_, env| {
        FormationActor::new(env, own.clone(), Arc::clone(&home), formation.clone())
    });
}
