//! The hooks through which the simulation steers and watches a node: [`injected`] bugs, [`coverage`] points, [`knobs`]
//! and [`raft_events`]. They do nothing outside test builds. Internal to duramen.

pub mod coverage;
pub mod injected;
pub mod knobs;
pub mod raft_events;
