//! Limits each [`Excuse`] to one node, and to the time of its fault plus a grace period.

use crate::faults::Impairment;
use crate::faults::history::FaultHistory;
use crate::node::Excuse;
use std::cell::RefCell;
use std::rc::{Rc, Weak};

/// The number of ticks, a second apart, in which a node may still report the effects of a fault that has ended.
const GRACE_TICKS: u32 = 3;
/// The grace period does not run while one of these delays the node's reports.
pub const DELAYS: [Impairment; 3] =
    [Impairment::Paused, Impairment::ThreadHung, Impairment::DiskSlow];

#[derive(Default)]
pub struct Excuses(RefCell<Vec<Grant>>);

struct Grant {
    node: usize,
    excuse: Excuse,
    /// Alive while the fault lasts.
    guard: Weak<Excuse>,
    grace_ticks: u32,
}

impl Excuses {
    /// Excuses the node. The grace period begins when the result is dropped.
    pub fn grant(&self, node: usize, excuse: Excuse) -> Rc<Excuse> {
        let guard = Rc::new(excuse);
        let grant = Grant { node, excuse, guard: Rc::downgrade(&guard), grace_ticks: GRACE_TICKS };
        self.0.borrow_mut().push(grant);
        guard
    }

    /// Returns the excuse of a process that starts now. Faults that have ended cannot affect it.
    pub fn of_new_process(&self, node: usize) -> Excuse {
        let grants = self.0.borrow();
        let active = grants.iter().filter(|it| it.node == node && it.guard.strong_count() > 0);
        active.map(|grant| grant.excuse).max().unwrap_or_default()
    }

    /// Advances the node's grace periods, and returns its strongest remaining excuse.
    pub fn tick(&self, node: usize, history: &FaultHistory) -> Excuse {
        let now = duramen_sim::elapsed();
        let is_delayed = DELAYS.iter().any(|delay| history.affected(node, *delay, now..=now));
        let mut grants = self.0.borrow_mut();
        grants.retain(|grant| grant.grace_ticks > 0);
        let mut strongest = Excuse::Nothing;
        for grant in grants.iter_mut().filter(|grant| grant.node == node) {
            if grant.guard.strong_count() == 0 && !is_delayed {
                grant.grace_ticks -= 1;
            }
            strongest = strongest.max(grant.excuse);
        }
        strongest
    }
}
