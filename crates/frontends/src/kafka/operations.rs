//! Computes a client's authorized operations on a topic, a group or the cluster (KIP-430), and checks cluster
//! permissions. A failed permission check is recorded in the audit log. Computing the authorized operations records
//! nothing, because the client has not attempted them.

use super::errors::{Code, KafkaError};
use super::session::KafkaSession;
use duramen_metadata::access::{ANYONE, Action, Denied, Named, Operation};
use duramen_model::Proof;

/// The bit for Kafka's `CLUSTER_ACTION` operation, which brokers use among themselves. No ACL here can grant it.
const CLUSTER_ACTION: i32 = 1 << 9;
/// A placeholder topic name for checking a permission on all topics. No valid topic name begins with `?`, so only ACLs
/// for all topics match it.
const ANY_TOPIC: &str = "?";

fn bits<const N: usize>(operations: [(Operation, bool); N]) -> i32 {
    operations.into_iter().map(|(operation, may)| i32::from(may) << operation as u8).sum()
}

impl KafkaSession {
    /// Returns whether the client is barred from administrative changes even though access control is off. This applies
    /// to an unauthenticated client on another machine, unless `allows_anonymous_admin` is set.
    pub fn is_untrusted_remote(&self) -> bool {
        let is_unknown = self.auth.caller().proof == Proof::None && !self.route.is_local_client;
        is_unknown && !self.auth.is_access_control_on() && !self.app.limits.allows_anonymous_admin
    }

    fn check_cluster(&self, action: Action) -> Result<(), KafkaError> {
        self.auth.check(action, ANYONE).map_err(|denied| match denied {
            Denied::NotKnownYet { .. } => (Code::NotController, denied.to_string()),
            denied => (Code::ClusterAuthorizationFailed, denied.to_string()),
        })
    }

    /// Checks that the client may describe the cluster. As in Kafka, permission to change the cluster implies this.
    pub fn may_describe_cluster(&self) -> Result<(), KafkaError> {
        if self.auth.may(Action::Admin, ANYONE) {
            return Ok(());
        }
        self.check_cluster(Action::Describe)
    }

    /// Checks that the client may change the cluster. Without access control, this is allowed to the same clients that
    /// may change topics.
    pub fn may_administer(&self) -> Result<(), KafkaError> {
        if self.is_untrusted_remote() {
            let message = "the cluster can only be changed from the node's own machine, or with a \
                 certificate";
            return Err((Code::ClusterAuthorizationFailed, message.into()));
        }
        self.check_cluster(Action::Admin)
    }

    pub(super) fn topic_operations(&self, topic: &str) -> i32 {
        let may = |action| self.auth.may(action, topic);
        let is_ordinary = !self.app.is_internal(topic);
        let may_change = |action| is_ordinary && !self.is_untrusted_remote() && may(action);
        bits([
            (Operation::Read, may(Action::Consume)),
            (Operation::Write, is_ordinary && may(Action::Produce)),
            (Operation::Create, may_change(Action::Create)),
            (Operation::Delete, may_change(Action::Delete)),
            (Operation::Alter, may_change(Action::Alter)),
            (Operation::AlterConfigs, may_change(Action::AlterConfigs)),
            (Operation::Describe, self.auth.may_see_topic(topic) == Ok(true)),
            (Operation::DescribeConfigs, may(Action::Describe)),
        ])
    }

    /// Returns the operations that ACLs allow the client on a consumer group, as Kafka's bit set. Access to the group's
    /// members and committed offsets may additionally require permissions on the topics involved.
    pub(super) fn operations_on_group(&self, group: &str) -> i32 {
        let may = |action| self.auth.permits_named(action, Named::Group, group) == Ok(true);
        let consumes =
            self.auth.may(Action::Consume, &self.auth.any_permitted_object(Action::Consume));
        let [reads, deletes] = [Action::Consume, Action::Delete].map(|it| consumes && may(it));
        bits([
            (Operation::Read, reads),
            (Operation::Delete, deletes),
            (Operation::Describe, may(Action::Describe)),
            (Operation::DescribeConfigs, may(Action::Describe)),
            (Operation::AlterConfigs, reads && deletes),
        ])
    }

    pub fn cluster_operations(&self) -> i32 {
        let is_admin = self.auth.may(Action::Admin, ANYONE);
        let describes = self.auth.may(Action::Describe, ANYONE);
        let administers = is_admin && !self.is_untrusted_remote();
        let operations = bits([
            (
                Operation::Create,
                self.auth.may(Action::Create, ANY_TOPIC) && !self.is_untrusted_remote(),
            ),
            (Operation::Alter, administers),
            (Operation::AlterConfigs, administers),
            (Operation::Describe, describes || is_admin),
            (Operation::DescribeConfigs, describes),
            (Operation::IdempotentWrite, true),
        ]);
        if administers { operations | CLUSTER_ACTION } else { operations }
    }
}
