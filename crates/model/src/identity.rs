//! The identifiers of nodes, replicas, topics and Raft groups. The cluster assigns each id only once, so that a
//! returning node or replica is never mistaken for an earlier one.

use std::fmt;

/// The id of a node in its cluster. Ids start at 1 and are never reused.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize,
)]
pub struct NodeId(pub u32);

/// Formats the id as a bare number. A form such as `n3` could be mistaken for a node's name, because operators often
/// choose such names regardless of the ids.
impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl NodeId {
    /// Formats the id like `n3`, for machine-readable text such as actor paths and metric labels.
    pub fn label(self) -> String {
        format!("n{}", self.0)
    }

    /// Formats the node like `n3 (node 2)`, for all human-readable text. If the name is empty, only the id is shown, as
    /// in `node 2`.
    pub fn named(self, name: &str) -> String {
        self.named_at(name, "")
    }

    /// Formats the node like `n3 (node 2, 10.0.0.3:8400)`. An empty name or address is omitted.
    pub fn named_at(self, name: &str, address: &str) -> String {
        match (name, address) {
            ("", "") => format!("node {self}"),
            ("", _) => format!("node {self} ({address})"),
            (_, "") => format!("{name} (node {self})"),
            _ => format!("{name} (node {self}, {address})"),
        }
    }
}

/// The id, name and UUID of a node, any of which can identify it in a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeNames<'a> {
    /// The node's id.
    pub id: NodeId,
    /// The node's name.
    pub name: &'a str,
    /// The UUID of the node's data directory.
    pub uuid: &'a str,
    /// Whether the node is still a member of its cluster.
    pub is_member: bool,
}

/// The reason why a given name, id or UUID does not identify exactly one node.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NodeNotFound {
    /// No node has this name, id or UUID.
    #[error("there is no such node")]
    Unknown,
    /// The text is the name of one node and the id of another.
    #[error(
        "{asked} can be two nodes: node {asked} is called {numbered}, and node {named} is called \
         {asked}; name the one that is meant by its uuid, which `duramen node list --json` shows"
    )]
    Ambiguous {
        /// The text that was given to identify a node.
        asked: String,
        /// The name of the node whose id equals the text.
        numbered: String,
        /// The id of the node whose name equals the text.
        named: NodeId,
    },
}

/// Finds a node by UUID, name or id. All commands and API calls identify nodes this way. `n3` is treated as a name
/// first, and means id 3 only if no node is or was called `n3`.
///
/// # Errors
/// Returns [`NodeNotFound`] if `query` matches no node, or is ambiguous.
pub fn find_node<'a>(
    nodes: impl DoubleEndedIterator<Item = NodeNames<'a>> + Clone,
    query: &str,
) -> Result<NodeId, NodeNotFound> {
    if let Some(node) = nodes.clone().find(|node| node.uuid == query) {
        return Ok(node.id);
    }
    let by_number = |digits: &str| {
        let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
        if !is_number {
            return None;
        }
        let number = NodeId(digits.parse().ok()?);
        nodes.clone().find(|node| node.id == number)
    };
    let named = nodes.clone().find(|node| node.is_member && node.name == query);
    let numbered = by_number(query);
    match (named, numbered) {
        (Some(named), Some(numbered)) if numbered.is_member && named.id != numbered.id => {
            Err(NodeNotFound::Ambiguous {
                asked: query.into(),
                numbered: numbered.name.into(),
                named: named.id,
            })
        }
        (Some(node), _) | (None, Some(node)) => Ok(node.id),
        (None, None) => {
            let gone = nodes.clone().rfind(|node| node.name == query);
            let found = gone.or_else(|| by_number(query.strip_prefix('n')?));
            found.map(|node| node.id).ok_or(NodeNotFound::Unknown)
        }
    }
}

/// The id of one replica of a Raft group. It consists of the node id and an incarnation number, which is never reused
/// on that node. A replica that has lost its files rejoins with a new incarnation, so that the other replicas do not
/// rely on the lost votes and entries. The value is also the replica's Raft id. It is never 0, which Raft uses for
/// "none".
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize,
)]
#[serde(try_from = "u64", into = "u64")]
pub struct ReplicaId(u64);

impl TryFrom<u64> for ReplicaId {
    type Error = &'static str;

    fn try_from(raw: u64) -> Result<Self, Self::Error> {
        Self::from_raw(raw).ok_or("invalid replica id")
    }
}

impl From<ReplicaId> for u64 {
    fn from(replica: ReplicaId) -> Self {
        replica.raw()
    }
}

impl ReplicaId {
    /// The id of the first replica of a Raft group that was created on a single node.
    pub const FIRST: Self = Self::new(NodeId(1), 1);

    /// Creates the id of the replica with the given node and incarnation.
    ///
    /// # Panics
    /// Panics if the node id or the incarnation is 0, because both start at 1.
    pub const fn new(node: NodeId, incarnation: u32) -> Self {
        assert!(node.0 > 0 && incarnation > 0, "nodes and incarnations are counted from 1");
        Self((node.0 as u64) << 32 | incarnation as u64)
    }

    /// Reverses [`ReplicaId::raw`]. Returns `None` if the number is not a valid replica id.
    pub const fn from_raw(raw: u64) -> Option<Self> {
        if raw >> 32 == 0 || raw as u32 == 0 { None } else { Some(Self(raw)) }
    }

    /// Returns the id as a single number.
    pub const fn raw(self) -> u64 {
        self.0
    }

    /// Returns the node that holds the replica.
    pub const fn node(self) -> NodeId {
        NodeId((self.0 >> 32) as u32)
    }

    /// Returns the incarnation, which distinguishes this replica from all others that its node ever had.
    pub const fn incarnation(self) -> u32 {
        self.0 as u32
    }
}

/// Formats the id like `n2#7`, which is also the form that `duramen tap` accepts.
impl fmt::Display for ReplicaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}#{}", self.node(), self.incarnation())
    }
}

impl fmt::Debug for ReplicaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The id of a topic in its cluster. Ids start at 1 and are never reused, not even for a topic of the same name.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize,
)]
pub struct TopicId(pub u32);

/// The id of a Raft group. The controller and each partition have one Raft group each.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupId(u64);

impl GroupId {
    /// The controller's Raft group, which replicates the catalogue.
    pub const CONTROLLER: Self = Self(0);
    /// The Raft group of partition 0 of the topic `log`, which is created when a cluster is bootstrapped.
    pub const LOG: Self = Self::partition_of(TopicId(1), 0);

    /// Returns the id of the Raft group of a topic's partition.
    ///
    /// # Panics
    /// Panics if the topic id is 0, because topic ids start at 1.
    pub const fn partition_of(topic: TopicId, partition: u32) -> Self {
        assert!(topic.0 > 0, "topics are counted from 1");
        Self((topic.0 as u64) << 32 | partition as u64)
    }

    /// Reverses [`GroupId::raw`]. Returns `None` if the number is not a valid group id.
    pub const fn from_raw(raw: u64) -> Option<Self> {
        if raw != 0 && raw >> 32 == 0 { None } else { Some(Self(raw)) }
    }

    /// Returns the id as a single number.
    pub const fn raw(self) -> u64 {
        self.0
    }

    /// Returns the group's topic and partition, or `None` for the controller's group.
    pub const fn partition(self) -> Option<(TopicId, u32)> {
        if self.0 == 0 { None } else { Some((TopicId((self.0 >> 32) as u32), self.0 as u32)) }
    }
}

/// Formats the id as `controller`, or like `1/0` for partition 0 of topic 1.
impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.partition() {
            None => f.write_str("controller"),
            Some((topic, partition)) => write!(f, "{}/{partition}", topic.0),
        }
    }
}

impl fmt::Debug for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_number_is_read_back_or_refused(raw: u64) {
            if let Some(replica) = ReplicaId::from_raw(raw) {
                prop_assert_eq!(ReplicaId::new(replica.node(), replica.incarnation()).raw(), raw);
            }
            if let Some(group) = GroupId::from_raw(raw) {
                let again = group.partition().map_or(GroupId::CONTROLLER, |(topic, partition)| {
                    GroupId::partition_of(topic, partition)
                });
                prop_assert_eq!(again.raw(), raw);
            }
        }
    }

    #[test]
    fn a_node_is_named_by_uuid_name_or_number_and_n3_is_a_name_first() {
        let node = |id, name, uuid, is_member| NodeNames { id: NodeId(id), name, uuid, is_member };
        let nodes = [
            node(1, "a", "u1", true),
            node(2, "n3", "u2", true),
            node(3, "n1", "u3", true),
            node(4, "n9", "u4", false),
            node(5, "6", "u5", true),
            node(6, "f", "u6", true),
            node(9, "i", "u9", true),
            node(11, "n9", "u11", false),
            node(12, "11", "u12", true),
        ];
        let find = |asked| find_node(nodes.iter().copied(), asked).map(|node| node.0);
        for (asked, number) in [
            ("a", 1),
            ("n3", 2),
            ("3", 3),
            ("n1", 3),
            ("u2", 2),
            ("n2", 2),
            ("n9", 11), // The node named n9 was removed, and is unrelated to id 9.
            ("9", 9),
            ("n6", 6),
            ("11", 12), // The node with id 11 is no longer a member.
        ] {
            assert_eq!(find(asked), Ok(number), "{asked}");
        }
        for asked in ["", "n", "+3", "n+3", "nn3", "7", "n7", "N3"] {
            assert_eq!(find(asked), Err(NodeNotFound::Unknown), "{asked}");
        }
        let message = find("6").unwrap_err().to_string();
        assert!(
            message.starts_with("6 can be two nodes: node 6 is called f, and node 5"),
            "{message}"
        );
    }

    #[test]
    fn numbers_that_name_no_replica_are_refused() {
        assert_eq!(ReplicaId::from_raw(0), None);
        assert_eq!(ReplicaId::from_raw(1), None, "the raft id of a lone voter of format 1");
        assert_eq!(ReplicaId::from_raw(7 << 32), None);
        assert!(serde_json::from_str::<ReplicaId>("0").is_err(), "nor in a file");
        let read = serde_json::from_str("8589934599").ok();
        assert_eq!(read, Some(ReplicaId::new(NodeId(2), 7)));
        assert_eq!(GroupId::from_raw(5), None);
        assert_eq!(ReplicaId::new(NodeId(2), 7).to_string(), "n2#7");
        assert_eq!(GroupId::LOG.to_string(), "1/0");
    }
}
