//! Cuts and delays the links between machines.

use crate::cluster::Cluster;
use crate::story;
use duramen_sim::Machine;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

/// One direction of a link: the sending machine, and the receiving one.
pub type Link = (usize, usize);

/// Counts the faults that cut each link, so that the end of one fault does not heal another.
#[derive(Default)]
pub struct LinkCuts(RefCell<BTreeMap<Link, u32>>);

/// Ends a cut when it is dropped.
#[must_use]
pub struct CutGuard<'a> {
    cuts: &'a LinkCuts,
    links: Vec<Link>,
}

impl LinkCuts {
    pub fn is_any_cut(&self) -> bool {
        self.0.borrow().values().any(|count| *count > 0)
    }

    pub fn cut(&self, links: Vec<Link>) -> CutGuard<'_> {
        for &link in &links {
            *self.0.borrow_mut().entry(link).or_default() += 1;
            set_cut(link, true);
        }
        CutGuard { cuts: self, links }
    }
}

impl Drop for CutGuard<'_> {
    fn drop(&mut self) {
        let mut counts = self.cuts.0.borrow_mut();
        for link in &self.links {
            let count = counts.get_mut(link).unwrap();
            *count -= 1;
            set_cut(*link, *count > 0);
        }
    }
}

/// Cuts a node off from all others, or reconnects it, regardless of other faults. Clients still reach the node.
pub fn isolate(cluster: &Cluster, node: usize, is_cut: bool) {
    for link in links_of(cluster, node) {
        set_cut(link, is_cut);
    }
}

/// Returns all links between nodes.
pub fn links(cluster: &Cluster) -> impl Iterator<Item = Link> {
    let from = |from| cluster.nodes_except(&[from]).into_iter().map(move |to| (from, to));
    cluster.nodes().into_iter().flat_map(from)
}

/// Returns the links between this node and the others, in both directions.
pub fn links_of(cluster: &Cluster, node: usize) -> Vec<Link> {
    links(cluster).filter(|(from, to)| *from == node || *to == node).collect()
}

pub fn set_delay(links: &[Link], delay: Duration) {
    story::say(format!("the links {links:?} have a delay of {delay:?}"));
    for &(from, to) in links {
        Machine::new(from).set_link_delay(Machine::new(to), delay);
    }
}

pub fn set_cut((from, to): Link, is_cut: bool) {
    Machine::new(from).set_cut(Machine::new(to), is_cut);
}
