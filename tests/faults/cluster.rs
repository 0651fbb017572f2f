//! Real nodes in processes of their own: on loopback, or each in a network namespace of its own.

use crate::process::{EXE, Process};
use duramen::testing::free_port;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The environment variable with the path of a released binary, for the upgrade scenario.
pub const RELEASED: &str = "DURAMEN_RELEASED";

/// How the nodes reach each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Net {
    Loopback,
    /// One namespace each, behind a bridge: links can be cut.
    Namespaces,
}

pub struct Node {
    pub name: String,
    pub rpc: String,
    pub http: String,
    pub gossip: String,
    directory: PathBuf,
    process: Option<Process>,
}

pub struct Cluster {
    pub net: Net,
    pub nodes: Vec<Node>,
    pub directory: PathBuf,
    /// The program that nodes are started with from now on.
    pub exe: String,
    flags: Vec<String>,
    /// The cluster exists: from now on every node with an empty directory joins it.
    is_founded: bool,
}

pub fn run(command: &str) -> bool {
    let status = Command::new("sh").args(["-c", command]).stderr(Stdio::null()).status();
    status.is_ok_and(|status| status.success())
}

/// Why namespaces cannot be made here; `None` where they can.
pub fn namespaces_missing() -> Option<String> {
    if !run("command -v ip >/dev/null && command -v iptables >/dev/null") {
        return Some("`ip` and `iptables` are not there: apt-get install iproute2 iptables".into());
    }
    let p = prefix();
    let works = run(&format!(
        "ip link add {p}pb type bridge && ip netns add {p}probe \
         && ip link add {p}pv type veth peer name e0 netns {p}probe \
         && ip link set {p}pv master {p}pb up \
         && ip netns exec {p}probe iptables -A INPUT -s 10.99.0.1 -j DROP"
    ));
    for rest in [format!("netns del {p}probe"), format!("link del {p}pb")] {
        run(&format!("ip {rest}"));
    }
    (!works).then(|| {
        "network namespaces with bridges and packet filters cannot be made here (that takes root, \
         and a kernel that has them)"
            .into()
    })
}

/// Why small file systems cannot be mounted here; `None` where they can.
pub fn mounts_missing() -> Option<String> {
    let at = std::env::temp_dir().join(format!("{}mount", prefix()));
    let at = at.display();
    let works = run(&format!("mkdir {at} && mount -t tmpfs -o size=1m tmpfs {at}"));
    run(&format!("umount {at}; rmdir {at}"));
    (!works).then(|| "file systems cannot be mounted here (that takes root)".into())
}

/// The program under test: the one that `DURAMEN_FAULTS_EXE` names, or that of this build.
pub fn exe() -> String {
    std::env::var("DURAMEN_FAULTS_EXE").unwrap_or_else(|_| EXE.into())
}

/// The program of a released version, where one is named.
pub fn released() -> Option<String> {
    std::env::var(RELEASED).ok()
}

/// The prefix of this process's namespaces and links, which keeps runs apart. It has at
/// most 11 characters, because a link's name has at most 15.
fn prefix() -> String {
    format!("dur{}", std::process::id())
}

fn namespace(number: usize) -> String {
    format!("{}n{number}", prefix())
}

/// The link between the bridge and a node's namespace.
fn link(number: usize) -> String {
    format!("{}v{number}", prefix())
}

/// An address in this process's own network: a node's, or the client's (254).
fn address(number: usize) -> String {
    let id = std::process::id();
    format!("10.{}.{}.{number}", 100 + id / 256 % 100, id % 256)
}

/// Removes what killed runs left behind.
fn sweep() {
    let listed = Command::new("ip").args(["netns", "list"]).output();
    let listed = listed.map(|output| String::from_utf8_lossy(&output.stdout).into_owned());
    for name in listed.unwrap_or_default().lines().filter_map(|line| line.split(' ').next()) {
        let numbers = name.strip_prefix("dur").and_then(|rest| rest.split_once('n'));
        let Some((id, _)) = numbers.filter(|(id, _)| id.parse::<u32>().is_ok()) else { continue };
        if !Path::new(&format!("/proc/{id}")).exists() {
            println!("  takes away what a run that was killed left: {name}");
            run(&format!("ip netns del {name}; ip link del dur{id}br"));
        }
    }
}

impl Cluster {
    /// Prepares nodes, but does not start them.
    pub fn new(directory: &Path, count: usize, net: Net, flags: &[&str]) -> Self {
        let mut nodes = Vec::new();
        if net == Net::Namespaces {
            sweep();
            bridge_up();
        }
        for number in 1..=count {
            let host = match net {
                Net::Loopback => "127.0.0.1".to_owned(),
                Net::Namespaces => {
                    namespace_up(number);
                    address(number)
                }
            };
            let port = |fixed: u16| if net == Net::Loopback { free_port() } else { fixed };
            let name = format!("n{number}");
            nodes.push(Node {
                rpc: format!("{host}:{}", port(8400)),
                http: format!("{host}:{}", port(8080)),
                gossip: format!("{host}:{}", port(8401)),
                directory: directory.join(&name),
                name,
                process: None,
            });
        }
        let flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
        let directory = directory.to_owned();
        let exe = exe();
        Self { net, nodes, directory, exe, flags, is_founded: false }
    }

    /// Starts them all: the first founds the cluster, the others join it.
    pub fn start(&mut self) {
        for number in 0..self.nodes.len() {
            self.start_node(number);
        }
    }

    pub fn start_node(&mut self, number: usize) {
        let seed =
            self.nodes[if number == 0 { 1.min(self.nodes.len() - 1) } else { 0 }].gossip.clone();
        let log = self.directory.join(format!("n{}.log", number + 1));
        let log = File::options().create(true).append(true).open(log).expect("a log file");
        let node = &mut self.nodes[number];
        assert!(node.process.is_none(), "{} runs", node.name);
        let mut command = match self.net {
            Net::Loopback => Command::new(&self.exe),
            Net::Namespaces => {
                // `ip netns exec` replaces itself with the node, so signals reach the node.
                let mut command = Command::new("ip");
                command.args(["netns", "exec", &namespace(number + 1), &self.exe]);
                command
            }
        };
        command.args(["serve", "--log-format", "json", "--node-name", &node.name]);
        command.arg("--data-dir").arg(&node.directory);
        command.args(["--rpc-addr", &node.rpc, "--http-addr", &node.http]);
        command.args(["--gossip-addr", &node.gossip, "--insecure-listen"]);
        // A node that was a member finds the others by its data directory.
        if (number > 0 || self.is_founded) && !node.directory.join("CLUSTER").exists() {
            command.args(["--join", &seed]);
        }
        self.is_founded = true;
        if let Ok(spec) = std::env::var("DURAMEN_FAULTS_LOG") {
            command.args(["--log", &spec]);
        }
        command.args(&self.flags);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        node.process = Some(Process::spawn(&mut command));
    }

    pub fn is_up(&self, number: usize) -> bool {
        self.nodes[number].process.is_some()
    }

    pub fn pid(&self, number: usize) -> u32 {
        self.nodes[number].process.as_ref().expect("the node runs").pid()
    }

    pub fn addresses(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.rpc.clone()).collect()
    }

    /// `kill -9`.
    pub fn kill(&mut self, number: usize) {
        self.nodes[number].process = None;
    }

    /// SIGTERM, and waits for the end.
    pub fn stop(&mut self, number: usize) {
        if let Some(process) = self.nodes[number].process.take() {
            process.stop("TERM");
        }
    }

    /// SIGSTOP.
    pub fn pause(&self, number: usize) {
        self.nodes[number].process.as_ref().expect("the node runs").signal("STOP");
    }

    /// Drops all packets between two nodes, which are counted from 0.
    pub fn cut_both(&self, one: usize, other: usize) {
        for (from, to) in [(one + 1, other + 1), (other + 1, one + 1)] {
            let inside = namespace(to);
            let source = address(from);
            assert!(run(&format!("ip netns exec {inside} iptables -A INPUT -s {source} -j DROP")));
        }
    }

    pub fn heal(&self) {
        if self.net == Net::Namespaces {
            for number in 1..=self.nodes.len() {
                run(&format!("ip netns exec {} iptables -F", namespace(number)));
            }
        }
    }

    /// The last lines that a node logged.
    pub fn last_lines(&self, number: usize, count: usize) -> String {
        let log = self.directory.join(format!("n{}.log", number + 1));
        let text = std::fs::read_to_string(log).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(count)..].join("\n")
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for number in 0..self.nodes.len() {
            self.kill(number);
        }
        if self.net == Net::Namespaces {
            for number in 1..=self.nodes.len() {
                // A namespace lives on while its sockets linger, and the next cluster needs the name of its link.
                run(&format!("ip link del {}; ip netns del {}", link(number), namespace(number)));
            }
            run(&format!("ip link del {}br", prefix()));
        }
    }
}

fn bridge_up() {
    let bridge = format!("{}br", prefix());
    let client = address(254);
    assert!(
        run(&format!(
            "ip link add {bridge} type bridge && ip link set {bridge} up \
             && ip addr add {client}/24 dev {bridge}"
        )),
        "no bridge can be made"
    );
}

fn namespace_up(number: usize) {
    let space = namespace(number);
    let link = link(number);
    let made = run(&format!(
        "ip netns add {space} && ip link add {link} type veth peer name e0 netns {space} \
         && ip link set {link} master {}br up && ip -n {space} addr add {}/24 dev e0 \
         && ip -n {space} link set e0 up && ip -n {space} link set lo up",
        prefix(),
        address(number)
    ));
    assert!(made, "no namespace can be made");
}
