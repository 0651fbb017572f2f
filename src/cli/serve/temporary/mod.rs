//! `duramen serve --temporary`: runs a node for a test. The node picks free ports, prints them, and leaves no files
//! behind.
//!
//! ```text
//! startup.rs   waits for readiness, creates topics, and prints the addresses
//! input.rs     detects that standard input has closed, and parses the commands of --nodes
//! cluster.rs   --nodes: runs each node as a child process, which a command can kill
//! ```

pub(super) mod cluster;
mod input;
mod startup;

pub(super) use input::StdinWatcher;
pub(super) use startup::TemporaryNodeStartupPlan;

use super::ServeArgs;
use clap::{Args, ValueEnum};
use duramen_commands::{Failure, FailureClass};
use duramen_model::TopicName;
use duramen_ops::settings::{CommandLineSetting, Origin, SettingSources};
use tempfile::TempDir;

/// A loopback address with a port that the system chooses.
const FREE_PORT: &str = "127.0.0.1:0";

/// The settings that `--temporary` forces unless a flag sets them. A configuration file or environment variable meant
/// for a real node must not point a test at that node's data, store, ports or cluster.
const FORCED_SETTINGS: [(&str, &str); 14] = [
    ("rpc.addr", FREE_PORT),
    ("http.addr", FREE_PORT),
    ("kafka.addr", FREE_PORT),
    ("gossip.addr", FREE_PORT),
    ("kafka.listeners", ""),
    ("kafka.advertised_addr", "none"),
    ("dns.addr", "none"),
    ("store.url", "none"),
    ("gossip.join", ""),
    ("gossip.multicast", "none"),
    ("gossip.multicast_rounds", "none"),
    ("gossip.advertise", "none"),
    ("cluster.advertise_rpc", "none"),
    ("cluster.founders", ""),
];

/// The default settings of a temporary node. Flags, the configuration file and environment variables override them.
const DEFAULTS: [(&str, &str); 2] = [("kafka.allow_faults", "true"), ("node.ballast_bytes", "0B")];

/// The flags of `duramen serve` for tests.
#[derive(Debug, Default, Args)]
#[command(next_help_heading = "For tests")]
pub struct TemporaryNodeArgs {
    /// Run a throwaway node for a test. The node uses free ports and a temporary directory, allows fault injection, and
    /// prints its addresses as one line of JSON. If standard input is a pipe, the node exits when the pipe closes. A
    /// directory given with --data-dir is not removed.
    #[arg(long = "temporary", conflicts_with = "dry_run")]
    pub is_on: bool,
    /// Create this topic before printing the addresses; can be repeated.
    #[arg(long = "topic", value_name = "NAME[:PARTITIONS]", requires = "is_on")]
    #[arg(value_parser = NewTopic::read)]
    topics: Vec<NewTopic>,
    /// Run a cluster of N nodes, numbered from 1. To kill, stop or start one of them, write a line such as `kill 2`,
    /// `stop 2` or `start 2` to standard input.
    #[arg(long, value_name = "N", requires = "is_on")]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=7))]
    nodes: Option<u8>,
    /// Run as one node of a --nodes cluster.
    #[arg(long, hide = true, requires = "nodes")]
    member: Option<ReadinessCondition>,
}

/// A topic to create, as given by `--topic`.
#[derive(Debug, Clone, PartialEq, Eq)]
struct NewTopic {
    name: TopicName,
    /// The partition count, or `None` to use `kafka.num_partitions`.
    partitions: Option<u32>,
}

/// The condition that a node waits for before it prints its addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum ReadinessCondition {
    /// The node has joined the cluster and has the whole catalogue.
    Joined,
    /// All nodes have joined the cluster, and this node has the whole catalogue and has created the topics.
    Last,
    /// The node has recovered its local data. Used when too few nodes are running for it to rejoin the cluster.
    Recovered,
}

impl NewTopic {
    fn read(text: &str) -> Result<Self, String> {
        let (name, count) = text.split_once(':').map_or((text, None), |(a, b)| (a, Some(b)));
        let partitions = count.map(|count| {
            let partitions = count.parse().ok().filter(|partitions| *partitions > 0);
            partitions.ok_or("expected 1 or more partitions after the colon, as in orders:12")
        });
        let name = TopicName::new(name).map_err(|error| error.to_string())?;
        Ok(Self { name, partitions: partitions.transpose()? })
    }
}

impl TemporaryNodeArgs {
    /// Returns the number of nodes that this process starts as child processes, or `None` if it runs a node itself.
    pub fn children(&self) -> Option<u8> {
        if self.member.is_none() { self.nodes } else { None }
    }
}

/// Creates a temporary directory, which is removed when the returned value is dropped.
fn directory() -> Result<TempDir, Failure> {
    tempfile::Builder::new().prefix("duramen-").tempdir().map_err(|error| {
        Failure::new(FailureClass::CannotCreate, "cannot create a temporary directory")
            .cause(error.to_string())
            .advice("set TMPDIR to a directory that you can write")
    })
}

/// Adds the flags that `--temporary` implies. Returns the data directory if one was created, and a warning for each
/// setting from a file or environment variable that is ignored.
pub(super) fn isolate(
    args: &ServeArgs,
    sources: &mut SettingSources,
) -> Result<(Option<TempDir>, Vec<String>), Failure> {
    let directory = args.data_dir.is_none().then(directory).transpose()?;
    let path = directory.as_ref().map(|directory| directory.path().to_string_lossy());
    let data_dir = path.as_deref().map(|path| ("data_dir", path));
    let before = sources.merge_and_validate().ok();
    let mut warnings = Vec::new();
    for (key, value) in FORCED_SETTINGS.into_iter().chain(data_dir) {
        if sources.flags.iter().any(|flag| flag.key == key) {
            continue;
        }
        let origin = before.as_ref().map(|before| before.origin(key));
        if let Some(origin) = origin.filter(|origin| *origin != Origin::Default) {
            warnings.push(format!("--temporary does not take {key} from {origin}"));
        }
        sources.flags.push(CommandLineSetting { name: "--temporary", key, value: value.into() });
    }
    for (key, value) in DEFAULTS {
        if before.as_ref().is_none_or(|before| before.origin(key) == Origin::Default) {
            sources.flags.push(CommandLineSetting {
                name: "--temporary",
                key,
                value: value.into(),
            });
        }
    }
    Ok((directory, warnings))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn nothing_that_leads_to_a_real_node_comes_from_a_file_or_a_variable() {
        let file = "data_dir = \"/var/lib/duramen\"\nkafka.num_partitions = 3\n\
                    kafka.advertised_addr = \"real:9092\"\nkafka.allow_faults = false\n\
                    store.url = \"/mnt/store\"\ngossip.join = [\"10.0.0.7:8401\"]\n";
        let mut sources = SettingSources {
            file: Some(("node.toml".into(), file.into())),
            environment: vec![("DURAMEN_RPC_ADDR".into(), "127.0.0.1:8400".into())],
            flags: vec![CommandLineSetting {
                name: "--http-addr",
                key: "http.addr",
                value: "[::1]:81".into(),
            }],
            home: None,
        };
        let (directory, warnings) = isolate(&ServeArgs::default(), &mut sources).unwrap();
        let settings = sources.merge_and_validate().unwrap().settings;
        assert_eq!(settings.data_dir, directory.unwrap().path());
        assert!(settings.store.url.is_none() && settings.gossip.join.is_empty());
        assert_eq!((settings.rpc.addr.port(), settings.http.addr.port()), (0, 81));
        assert_eq!(settings.kafka.num_partitions, 3);
        assert!(settings.kafka.advertised_addr.is_none() && !settings.kafka.allow_faults);
        assert_eq!(settings.node.ballast_bytes.bytes(), 0);
        assert_eq!(warnings.len(), 5, "{warnings:?}");
    }

    proptest! {
        #[test]
        fn a_topic_is_read_as_it_is_written_or_rejected(text in "[a-z:.0-9 -]{0,12}") {
            if let Ok(NewTopic { name, partitions }) = NewTopic::read(&text) {
                let count = text.strip_prefix(name.as_str()).unwrap().strip_prefix(':');
                prop_assert_eq!(count.map(|count| count.parse().unwrap()), partitions);
                prop_assert_ne!(partitions, Some(0));
            }
        }
    }
}
