//! The actions that ACLs allow or deny. The methods of all ports map to these actions.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// The kind of operation that a request performs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Action {
    /// Append records to a topic.
    Produce,
    /// Read records of a topic.
    Consume,
    /// Create a topic.
    Create,
    /// Change a topic, apart from its settings.
    Alter,
    /// Change a topic's settings. Only Kafka's ACLs tell this from [`Action::Alter`]; the action `alter` grants both.
    #[serde(skip)]
    AlterConfigs,
    /// Delete a topic.
    Delete,
    /// See a topic, or the composition of the cluster.
    Describe,
    /// Inspect a node's components, messages and metrics.
    Observe,
    /// Administer the cluster: its nodes, its leaders, the components of a node, and the policy itself.
    Admin,
    /// Act as a node of the cluster.
    Peer,
}

impl Action {
    /// All actions that a policy can name.
    pub const ALL: [Self; 9] = [
        Self::Produce,
        Self::Consume,
        Self::Create,
        Self::Alter,
        Self::Delete,
        Self::Describe,
        Self::Observe,
        Self::Admin,
        Self::Peer,
    ];

    /// Returns the actions that a change of a topic needs. Its shape is its partitions and its replication factor. A
    /// request that changes nothing counts as one for the settings.
    pub fn alterations(alters_shape: bool, alters_settings: bool) -> impl Iterator<Item = Self> {
        let settings = (alters_settings || !alters_shape).then_some(Self::AlterConfigs);
        alters_shape.then_some(Self::Alter).into_iter().chain(settings)
    }

    /// Returns whether the action applies to topics. The other actions apply to the node or the cluster, and their
    /// object in an ACL is `*`.
    pub(crate) fn applies_to_topics(self) -> bool {
        !matches!(self, Self::Observe | Self::Admin | Self::Peer)
    }

    /// Returns the action's name, as it is written in a policy.
    pub fn name(self) -> &'static str {
        match self {
            Self::Produce => "produce",
            Self::Consume => "consume",
            Self::Create => "create",
            Self::Alter | Self::AlterConfigs => "alter",
            Self::Delete => "delete",
            Self::Describe => "describe",
            Self::Observe => "observe",
            Self::Admin => "admin",
            Self::Peer => "peer",
        }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Action {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        Self::ALL.into_iter().find(|action| action.name() == text).ok_or(())
    }
}

/// The actions that an ACL covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub enum Actions {
    /// `*`, which covers every action except [`Action::Peer`]. That action must be granted explicitly, so that no
    /// client becomes a node by accident.
    All,
    /// A single action.
    One(Action),
}

impl Actions {
    /// Returns the actions that these cover.
    pub(super) fn each(self) -> impl Iterator<Item = Action> {
        let all = Action::ALL.into_iter().chain([Action::AlterConfigs]);
        all.filter(move |action| self.cover(*action))
    }

    /// Returns whether these actions include `action`.
    pub fn cover(self, action: Action) -> bool {
        match self {
            Self::All => action != Action::Peer,
            Self::One(one) => {
                one == action || (one, action) == (Action::Alter, Action::AlterConfigs)
            }
        }
    }
}

impl fmt::Display for Actions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::All => "*",
            Self::One(action) => action.name(),
        })
    }
}

impl FromStr for Actions {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        if text == "*" { Ok(Self::All) } else { text.parse().map(Self::One) }
    }
}

impl From<Actions> for String {
    fn from(actions: Actions) -> Self {
        actions.to_string()
    }
}

impl TryFrom<String> for Actions {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse().map_err(|()| "no such action")
    }
}
