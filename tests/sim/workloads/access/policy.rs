//! Draws ACLs, changes the cluster's policy, and records each change in the model.

use super::model::{self, ANY, Acl, Entry, Lifetime, Line, ROLE, Requirement, Window};
use super::{OTHER_TOPIC, SUBJECTS, TOPIC};
use crate::cluster::Cluster;
use crate::operator::{apply_change, unless_it_is_gone};
use crate::plan::pick;
use crate::story;
use duramen::testing::Chance;
use duramen_client::Admin;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_sim::elapsed;
use pb::change_access_request::Change;
use std::cell::RefCell;

/// The ACL of the other workloads' clients, which is never removed.
const APPLICATION: Line = Line::allow("application", ANY, ANY);
const INITIAL_LINES: usize = 22;
const DENY_ONE_IN: u64 = 5;

/// Objects, and the operations that go with them. No pattern for groups or transactional ids matches those of other
/// workloads.
const ACL_FAMILIES: [(&[&str], &[&str]); 9] = [
    (&[TOPIC, "guarded*"], &["produce", "consume"]),
    (&[TOPIC, OTHER_TOPIC, "guarded*", "guarded-*"], &["produce", "consume", ANY]),
    (&[TOPIC, "guarded*", "guarded-*", "guard"], &["create", "delete", "alter", "describe"]),
    (&[ANY], &["produce", "consume", "describe", "observe", "admin", "alter"]),
    (
        &["topic:guarded", "topic:guarded-*", "topic:*"],
        &["Read", "Write", "Create", "Delete", "Alter", "AlterConfigs", "Describe", "All"],
    ),
    (&["topic:guarded*"], &["Read", "Write"]),
    (&["cluster:*"], &["Describe", "Describe", "Alter"]),
    (&["group:guarded-*", "group:guarded-offsets"], &["Read", "Read", "Describe", "Delete", "All"]),
    (&["transaction:guarded-*", "transaction:guarded-ada"], &["Write", "Describe", "All"]),
];

#[derive(Default)]
pub struct Policy {
    entries: RefCell<Vec<Entry>>,
}

impl Policy {
    /// With `has_public_acls`, some ACLs apply to every client.
    pub async fn create(&self, cluster: &Cluster, has_public_acls: bool, chance: &mut Chance) {
        let mut lines = vec![APPLICATION, Line::Member(pick(chance, &SUBJECTS))];
        lines.extend((0..INITIAL_LINES).map(|_| draw_line(chance)));
        if has_public_acls {
            let actions = ["produce", "consume", "describe"];
            lines.push(Line::allow(ANY, OTHER_TOPIC, pick(chance, &actions)));
            lines.push(Line::deny(ANY, OTHER_TOPIC, pick(chance, &actions)));
        }
        self.add(cluster, lines).await;
    }

    pub async fn change(&self, cluster: &Cluster, chance: &mut Chance) {
        match chance.below(4) {
            0 => self.add(cluster, vec![draw_line(chance), draw_line(chance)]).await,
            1 => {
                let action = pick(chance, &["produce", "consume"]);
                self.add(cluster, vec![Line::deny(pick(chance, &SUBJECTS), TOPIC, action)]).await;
            }
            _ => {
                let removed = self.begin_removal(6, chance);
                if !removed.is_empty() {
                    send(cluster, Change::Remove(text(&removed))).await;
                    self.end_removal();
                }
            }
        }
    }

    /// Loads a policy without about half of the lines. This must be the last change, because a repeated attempt would
    /// undo later ones.
    pub async fn replace(&self, cluster: &Cluster, chance: &mut Chance) {
        self.begin_removal(2, chance);
        let is_kept = |entry: &&Entry| entry.lifetime.removal_sent.is_none();
        let kept: Vec<_> =
            self.entries.borrow().iter().filter(is_kept).map(|entry| entry.line).collect();
        send(cluster, Change::Load(text(&kept))).await;
        self.end_removal();
    }

    /// Adds those of the lines that the policy has never had.
    async fn add(&self, cluster: &Cluster, mut lines: Vec<Line>) {
        let first = self.entries.borrow().len();
        let lifetime = Lifetime { add_sent: Some(elapsed()), ..Lifetime::default() };
        lines.retain(|&line| {
            let mut entries = self.entries.borrow_mut();
            let is_new = entries.iter().all(|entry| entry.line != line);
            if is_new {
                entries.push(Entry { line, lifetime, is_removable: false });
            }
            is_new
        });
        if lines.is_empty() {
            return;
        }
        let is_final = send(cluster, Change::Add(text(&lines))).await;
        for entry in &mut self.entries.borrow_mut()[first..] {
            entry.lifetime.add_acknowledged = Some(elapsed());
            entry.is_removable = is_final && entry.line != APPLICATION;
        }
    }

    fn begin_removal(&self, one_in: u64, chance: &mut Chance) -> Vec<Line> {
        let mut removed = Vec::new();
        for entry in self.entries.borrow_mut().iter_mut() {
            if entry.is_removable && chance.below(one_in) == 0 {
                entry.is_removable = false;
                entry.lifetime.removal_sent = Some(elapsed());
                removed.push(entry.line);
            }
        }
        removed
    }

    fn end_removal(&self) {
        for entry in self.entries.borrow_mut().iter_mut() {
            if entry.lifetime.removal_sent.is_some() {
                entry.lifetime.removal_acknowledged.get_or_insert(elapsed());
            }
        }
    }

    /// See [`model::expectation`].
    pub fn expectation(
        &self,
        window: &Window,
        subject: &str,
        requirement: &Requirement,
    ) -> Option<bool> {
        model::expectation(&self.entries.borrow(), window, subject, requirement)
    }

    /// Compares the model with the policy that a node lists.
    pub fn check_listing(&self, node: usize, window: &Window, listing: &str) {
        for Entry { line, lifetime, .. } in self.entries.borrow().iter() {
            let line = line.to_string();
            let is_listed = listing.lines().any(|listed| listed == line);
            if is_listed && !lifetime.is_possible(window) {
                story::broken("a removed ACL stays removed", format!("n{node} lists {line}"));
            } else if !is_listed && lifetime.is_certain(window) {
                story::broken("an ACL is kept", format!("n{node} lacks {line}"));
            }
        }
    }
}

pub fn draw_line(chance: &mut Chance) -> Line {
    let subject = match chance.below(16) {
        0 => return Line::Member(pick(chance, &SUBJECTS)),
        1..=3 => ROLE,
        _ => pick(chance, &SUBJECTS),
    };
    let (objects, operations) = pick(chance, &ACL_FAMILIES);
    Line::Acl(Acl {
        subject,
        object: pick(chance, objects),
        operation: pick(chance, operations),
        is_deny: chance.below(DENY_ONE_IN) == 0,
    })
}

pub fn text(lines: &[Line]) -> String {
    lines.iter().map(Line::to_string).collect::<Vec<_>>().join("\n")
}

/// Returns whether the change was sent only once.
pub async fn send(cluster: &Cluster, change: Change) -> bool {
    story::say(format!("the policy changes: {change:?}"));
    cluster.beginnings.send_replace(cluster.any_node());
    let request = pb::ChangeAccessRequest { change: Some(change), force: true };
    let call =
        async |mut admin: Admin| unless_it_is_gone(admin.change_access(request.clone()).await);
    let is_final = apply_change(cluster, "the policy is changed", call).await;
    story::say("the change of the policy is acknowledged");
    is_final
}
