//! Runs the replicated services on this node: consumer groups, transactions, the work queue and the directory of users' services.
//! Their logic is in `duramen_services`; these modules connect it to internal topics and to the front ends.

pub(crate) mod directory;
pub(crate) mod groups;
pub(crate) mod hosts;
pub(crate) mod leader_wait;
pub(crate) mod queues;
pub(crate) mod schemas;
