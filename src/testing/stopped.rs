//! A stopped node, which can be checked for leaks and started again.

use super::builder::PersistentTestNodeState;
use super::failure_output;
use super::leaks::{Leak, ResourceLeakChecker};
use super::node::TestNode;
use super::wait::{eventually, until_or};
use crate::node::NodeError;
use duramen_log::disk::SimDisk;
use duramen_ops::settings::Settings;
use std::path::Path;

/// A node that has stopped. Its data directory or simulated disk still exists.
#[derive(Debug)]
pub struct Stopped {
    pub(super) installation: Option<PersistentTestNodeState>,
    pub(super) leak_checker: ResourceLeakChecker,
}

impl Stopped {
    /// Returns the actors, threads, files and sockets that the node leaked in this process, after waiting a while for
    /// them to be released.
    pub fn leaks(&self) -> Vec<Leak> {
        let timeout = self.installation().timeout;
        let gone = eventually(timeout, || self.leak_checker.find_leaks().is_empty().then_some(()));
        if gone.is_some() { Vec::new() } else { self.leak_checker.find_leaks() }
    }

    /// Waits until the node's shard threads and log pool threads have exited. A simulated crash cannot kill threads, so
    /// they could otherwise still be running when the node is restarted.
    pub(super) fn await_threads(&self) {
        let find = || self.leak_checker.threads().is_empty().then_some(());
        until_or(self.installation().timeout, find, || {
            let left = self.leak_checker.threads();
            let listed: String = left.iter().map(|leak| format!("  {leak}\n")).collect();
            format!("the threads of a node that counts as killed to end:\n{listed}")
        });
    }

    /// Checks that the node leaked nothing.
    ///
    /// # Panics
    /// Panics if there are leaks, with a message that lists them.
    pub fn assert_nothing_left(&self) {
        let leaks = self.leaks();
        let listed: String = leaks.iter().map(|leak| format!("  {leak}\n")).collect();
        assert!(leaks.is_empty(), "the node stopped and left behind:\n{listed}");
    }

    /// Returns the node's data directory.
    pub fn data_dir(&self) -> &Path {
        &self.installation().settings.data_dir
    }

    /// Changes the settings with which the node starts again.
    pub fn change_settings(&mut self, change: impl FnOnce(&mut Settings)) {
        if let Some(kept) = &mut self.installation {
            change(&mut kept.settings);
        }
    }

    /// Replaces the simulated disk, for example by a damaged one.
    pub fn sim_disk(&mut self, disk: SimDisk) {
        if let Some(kept) = &mut self.installation {
            kept.sim_disk = Some(disk);
        }
    }

    /// Restarts the node from its stored data, on different ports, and calls [`TestNode::until_settled`].
    ///
    /// # Panics
    /// Panics if the node does not start.
    pub fn start(self) -> TestNode {
        self.try_start().unwrap_or_else(|error| panic!("the node does not start: {error}"))
    }

    /// Like [`Stopped::start`], but returns an error instead of panicking.
    ///
    /// # Errors
    /// Returns the error that prevented the node from starting.
    pub fn try_start(mut self) -> Result<TestNode, NodeError> {
        self.installation.take().expect("started once").start(true)
    }

    /// Like [`Stopped::start`], but returns as soon as recovery has finished. Use this to test a node's behaviour right
    /// after startup.
    ///
    /// # Panics
    /// Panics if the node does not start.
    pub fn start_unsettled(mut self) -> TestNode {
        let started = self.installation.take().expect("started once").start(false);
        started.unwrap_or_else(|error| panic!("the node does not start: {error}"))
    }

    fn installation(&self) -> &PersistentTestNodeState {
        self.installation.as_ref().expect("a node that is started again is consumed")
    }
}

impl Drop for Stopped {
    fn drop(&mut self) {
        failure_output::print_if_panicking();
    }
}
