//! Waits until a temporary node is ready, creates its topics, and prints its addresses as one JSON line. Once that line
//! is printed, a test can produce immediately, and a cluster of three nodes survives the loss of any one.

use super::{NewTopic, ReadinessCondition, TemporaryNodeArgs};
use duramen::node::Node;
use duramen_api::control::ControlError;
use duramen_api::partition::PartitionApi;
use duramen_commands::support::stdout;
use duramen_commands::{Failure, FailureClass};
use duramen_log::disk::{Disk, RealDisk};
use duramen_metadata::cluster::{Command, RejectionKind, ReplicaState, TopicSettings};
use duramen_ops::settings::Settings;
use serde_json::json;
use std::time::Duration;
use tokio::time::Instant;

/// The maximum time that startup waits without making progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(1);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The number of controller voters needed to survive the loss of one.
const VOTERS_NEEDED: usize = 3;

/// The steps that prepare a temporary node for a test, before the node prints its addresses.
#[derive(Debug)]
pub struct TemporaryNodeStartupPlan {
    topics: Vec<NewTopic>,
    readiness: Option<ReadinessCondition>,
    /// The expected number of cluster members.
    nodes: usize,
}

impl TemporaryNodeStartupPlan {
    pub fn of(args: &TemporaryNodeArgs) -> Self {
        let (topics, nodes) = match args.member {
            None | Some(ReadinessCondition::Last) => {
                (args.topics.clone(), args.nodes.map_or(1, usize::from))
            }
            Some(ReadinessCondition::Joined | ReadinessCondition::Recovered) => (Vec::new(), 1),
        };
        Self { topics, readiness: args.member, nodes }
    }

    /// Waits until the node is ready for a test, and then prints its addresses as one line of JSON. `is_restart` says
    /// whether the node was already a cluster member before this start.
    pub async fn run(
        &self,
        node: &Node,
        settings: &Settings,
        is_restart: bool,
    ) -> Result<(), Failure> {
        if !is_restart {
            check_free_space(settings)?;
        }
        // Do not wait for a majority after a restart, because the caller may start the other nodes only after this node
        // has printed its JSON line.
        let lacks_others = is_restart && !node.cluster().control.image().has_loaded();
        let member = self.readiness.unwrap_or(if lacks_others && self.topics.is_empty() {
            ReadinessCondition::Recovered
        } else {
            ReadinessCondition::Last
        });
        if member != ReadinessCondition::Recovered {
            poll_until(|| check_membership(node, self.nodes)).await?;
            let topics = self.topics.iter().map(|topic| create(node, settings, topic));
            futures_util::future::try_join_all(topics).await?;
        }
        if member == ReadinessCondition::Last {
            poll_until(|| check_partitions_serving(node, self.nodes)).await?;
        }
        let mut line = json!(node.ports().addresses());
        line["gossip"] = poll_until(|| gossip_addr(node)).await?.into();
        line["pid"] = std::process::id().into();
        line["node_id"] = node.node_id().into();
        let data_dir = std::path::absolute(&settings.data_dir);
        line["data_dir"] = data_dir.as_ref().unwrap_or(&settings.data_dir).to_string_lossy().into();
        stdout::write_in_background(format!("{line}\n")).await
    }
}

/// Fails if the data directory's disk has so little free space that the node would reject every write.
fn check_free_space(settings: &Settings) -> Result<(), Failure> {
    let reserve = settings.log.reserve_free_bytes;
    // Ignore errors from the file system here, because the first write reports them.
    let free_bytes = RealDisk.free_bytes(&settings.data_dir).unwrap_or(u64::MAX);
    if free_bytes > reserve.bytes() {
        return Ok(());
    }
    let error = format!("the disk of {} has too little free space", settings.data_dir.display());
    Err(Failure::new(FailureClass::CannotCreate, error)
        .cause(format!(
            "{free_bytes} bytes are free, and log.reserve_free_bytes keeps {reserve} free"
        ))
        .advice(
            "use a larger disk with TMPDIR or --data-dir, or lower DURAMEN_LOG_RESERVE_FREE_BYTES",
        ))
}

/// Polls until `check` succeeds. An error from `check` describes what is still missing.
async fn poll_until<T>(check: impl Fn() -> Result<T, String>) -> Result<T, Failure> {
    let mut last = String::new();
    let mut since = Instant::now();
    loop {
        match check() {
            Ok(found) => return Ok(found),
            Err(missing) if missing != last => {
                last = missing;
                since = Instant::now();
            }
            Err(missing) if since.elapsed() > STALL_TIMEOUT => {
                let error = format!("the node was not ready within {STALL_TIMEOUT:?}");
                let advice = "the lines of its log may show why";
                return Err(Failure::new(FailureClass::Temporary, error)
                    .cause(missing)
                    .advice(advice));
            }
            Err(_) => {}
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn gossip_addr(node: &Node) -> Result<String, String> {
    let own = node.presence().now().get(node.node_id()).map(|own| own.gossip_addr.clone());
    own.ok_or_else(|| "its gossip has not started".into())
}

fn check_membership(node: &Node, nodes: usize) -> Result<(), String> {
    let control = &node.cluster().control;
    let has_loaded = control.image().has_loaded();
    let catalogue = control.catalogue();
    let is_listed = control.node().is_some_and(|me| catalogue.nodes.contains_key(&me));
    if !has_loaded || !is_listed {
        return Err("it is not a member of a cluster with a majority".into());
    }
    if nodes >= VOTERS_NEEDED && catalogue.controller.voters.len() < VOTERS_NEEDED {
        return Err("the controller has too few voters".into());
    }
    Ok(())
}

fn check_partitions_serving(node: &Node, nodes: usize) -> Result<(), String> {
    let view = node.cluster();
    let me = node.cluster().control.node();
    for (group, name, topic, placement) in view.control.catalogue().partitions() {
        let number = group.partition().map_or(0, |(_, number)| number);
        let voters = placement.replicas.iter().filter(|one| one.state == ReplicaState::Member);
        let is_readable = || {
            let replica = node.partitions().get(name.as_str(), number);
            replica.is_some_and(|replica| replica.readable().is_ok())
        };
        let missing = match view.leader(group).node {
            _ if voters.count() < nodes.min(topic.replication_factor as usize) => {
                "too few replicas"
            }
            None => "no leader",
            leader if leader == me && !is_readable() => "a leader that does not serve",
            _ => continue,
        };
        return Err(format!("partition {name}/{number} has {missing}"));
    }
    Ok(())
}

/// Creates a topic, unless it already exists with the requested partition count.
async fn create(node: &Node, settings: &Settings, wanted: &NewTopic) -> Result<(), Failure> {
    let control = &node.cluster().control;
    let name = &wanted.name;
    let failure = |class| Failure::new(class, format!("cannot create the topic {name}"));
    let partitions = wanted.partitions;
    let started_at = Instant::now();
    let command = || Command::CreateTopic {
        name: name.clone(),
        partitions: partitions.unwrap_or(settings.kafka.num_partitions),
        replication_factor: settings.cluster.replication_factor,
        settings: TopicSettings::default(),
    };
    loop {
        if let Some(topic) = control.catalogue().topics.get(name) {
            let has = topic.partitions.len();
            return if partitions.is_none_or(|partitions| partitions as usize == has) {
                Ok(())
            } else {
                Err(failure(FailureClass::BadInput)
                    .cause(format!("it exists, and its number of partitions is {has}"))
                    .advice(format!("give --topic {name}:{has}, or another name")))
            };
        }
        match control.change(command()).await {
            Err(ControlError::Rejected(no)) if no.kind != RejectionKind::Exists => {
                return Err(failure(FailureClass::BadInput).cause(no.to_string()));
            }
            Err(error) if started_at.elapsed() > STALL_TIMEOUT => {
                return Err(failure(FailureClass::Temporary).cause(error.to_string()));
            }
            Err(_) => tokio::time::sleep(RETRY_INTERVAL).await,
            Ok(_) => {}
        }
    }
}
