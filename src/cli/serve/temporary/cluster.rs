//! `duramen serve --temporary --nodes N` runs each node as a child process, so that a test can kill and restart it.
//!
//! The parent process owns the temporary directory, and removes it even if the test runner is killed. Each child exits
//! when its pipe from the parent closes.

use super::input::{StdinCommand, StdinWatcher};
use super::{ReadinessCondition, directory};
use crate::cli::serve::ServeArgs;
use clap::ValueEnum;
use duramen_commands::support::stdout;
use duramen_commands::{Failure, FailureClass, block_on};
use duramen_ops::settings::SettingSources;
use duramen_ops::signals::{SignalAction, UnixSignalListener};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::TcpSocket;
use tokio::process::{Child, ChildStdin};
use tokio::sync::mpsc;

/// The ports that a node keeps across a restart, named by their keys in its JSON startup line.
const PORTS: [&str; 5] = ["rpc", "http", "kafka", "gossip", "dns"];
/// The maximum number of log bytes that are shown if a node fails to start.
const LOG_BYTES_SHOWN: u64 = 4000;

struct TemporaryCluster {
    directory: PathBuf,
    nodes: Vec<NodeSubprocess>,
}

struct NodeSubprocess {
    name: String,
    data_dir: PathBuf,
    log: PathBuf,
    tls_dir: Option<PathBuf>,
    /// The JSON line that the node printed at its last start.
    startup_line: Value,
    /// The child process and the pipe to its standard input. The pipe is kept outside `Child`, because `Child::wait`
    /// would close it and thereby stop the node.
    process: Option<(Child, Option<ChildStdin>)>,
    /// Sockets that keep other processes from taking the node's ports while it is down.
    reserved_ports: Vec<TcpSocket>,
}

/// Runs `count` nodes until standard input closes or a signal arrives. This function blocks.
pub fn run(args: &ServeArgs, count: u8) -> Result<(), Failure> {
    check(args, count)?;
    let tls_dirs = tls_dirs(args, count)?;
    block_on(async {
        let mut signals = UnixSignalListener::listen()
            .map_err(|error| Failure::io("cannot listen for signals", &error))?;
        let (mut input, lines) = StdinWatcher::with_lines()?;
        let directory = directory()?;
        let mut cluster = TemporaryCluster::new(directory.path(), tls_dirs);
        let outcome = tokio::select! {
            failure = cluster.serve(lines) => failure,
            () = input.closed() => Ok(()),
            // SIGHUP also stops the cluster, because it means that the terminal is gone.
            () = async {
                while matches!(signals.next().await, SignalAction::DumpTree | SignalAction::ReopenFiles) {}
            } => Ok(()),
        };
        for node in &mut cluster.nodes {
            node.stop_with_signal(Signal::KILL).await;
        }
        let removed = directory.close();
        outcome.and(removed.map_err(|error| Failure::io("cannot remove the directory", &error)))
    })
}

/// Rejects flags that this process sets for each node, or that several nodes cannot share.
fn check(args: &ServeArgs, count: u8) -> Result<(), Failure> {
    let is_shared = |addr: &Option<String>| {
        count > 1 && addr.as_ref().is_some_and(|addr| !addr.ends_with(":0") && addr != "none")
    };
    let flags = [
        ("--data-dir", args.data_dir.is_some()),
        ("--node-name", args.node_name.is_some()),
        ("--join", !args.join.is_empty()),
        ("--discover", args.discover),
        ("--peer-addr", args.peer_addr.is_some()),
        ("--kafka-listener", !args.kafka_listener.is_empty()),
        ("--rpc-addr", is_shared(&args.rpc_addr)),
        ("--http-addr", is_shared(&args.http_addr)),
        ("--kafka-addr", is_shared(&args.kafka_addr)),
        ("--gossip-addr", is_shared(&args.gossip_addr)),
        ("--dns-addr", is_shared(&args.dns_addr)),
    ];
    let Some((flag, _)) = flags.iter().find(|(_, is_given)| *is_given) else { return Ok(()) };
    Err(Failure::new(FailureClass::Config, format!("{flag} cannot be used with --nodes {count}"))
        .cause("each node gets a name, a directory and free ports of its own")
        .advice(format!(
            "leave {flag} out, or start each node with --temporary and without --nodes"
        )))
}

/// Returns a separate `--tls-dir` for each node that needs one, because a certificate is valid for only one node name.
/// The first node's files are in the directory itself, where `duramen tls init` writes them. Those of the other nodes
/// are in the subdirectories that `duramen tls node` creates.
fn tls_dirs(args: &ServeArgs, count: u8) -> Result<Vec<Option<PathBuf>>, Failure> {
    // Ignore invalid settings here, because each node reports them when it starts.
    let tls =
        SettingSources::gather(args.flags()?, args.config.as_deref())?.merge_and_validate().ok();
    let Some(tls) = tls.map(|loaded| loaded.settings.tls).filter(|tls| tls.is_on() && count > 1)
    else {
        return Ok(vec![None; count.into()]);
    };
    let dir = if tls.cert_file.is_none() && tls.peer_cert_file.is_none() { tls.dir } else { None };
    let of_node = |number| match dir.as_ref().map(|dir| dir.join(format!("nodes/n{number}"))) {
        Some(own) if own.is_dir() => Ok(Some(own)),
        Some(_) if number == 1 => Ok(None),
        _ => Err(Failure::new(
            FailureClass::Config,
            format!("node n{number} has no certificate of its own"),
        )
        .cause(format!("with --nodes {count}, it is looked for in nodes/n{number} below --tls-dir"))
        .advice("run `duramen tls init --node-name n1`, then `duramen tls node n2` and so on")),
    };
    (1..=count).map(of_node).collect()
}

impl TemporaryCluster {
    fn new(directory: &Path, tls_dirs: Vec<Option<PathBuf>>) -> Self {
        let node = |(tls_dir, number): (_, u8)| NodeSubprocess {
            tls_dir,
            name: format!("n{number}"),
            data_dir: directory.join(format!("n{number}")),
            log: directory.join(format!("n{number}.log")),
            startup_line: json!({}),
            process: None,
            reserved_ports: Vec::new(),
        };
        Self {
            directory: directory.to_owned(),
            nodes: tls_dirs.into_iter().zip(1..).map(node).collect(),
        }
    }

    /// Starts all nodes, and then executes commands from standard input. Returns only on failure.
    async fn serve(&mut self, mut lines: mpsc::Receiver<String>) -> Result<(), Failure> {
        let count = self.nodes.len();
        // Start the nodes one at a time, because they get their ids in the order in which they join.
        for at in 0..count {
            self.start(
                at,
                if at + 1 == count { ReadinessCondition::Last } else { ReadinessCondition::Joined },
            )
            .await?;
        }
        let mut response = self.describe();
        loop {
            stdout::write_in_background(format!("{response}\n")).await?;
            let Some(line) = lines.recv().await else { return std::future::pending().await };
            let done = match StdinCommand::read(&line, count) {
                Ok(command) => self.execute(command).await.map_err(|failure| failure.to_string()),
                Err(expected) => Err(expected),
            };
            response = done.map_or_else(|error| json!({ "error": error }), |()| self.describe());
        }
    }

    async fn execute(&mut self, command: StdinCommand) -> Result<(), Failure> {
        match command {
            StdinCommand::Kill(number) => {
                self.nodes[number - 1].stop_with_signal(Signal::KILL).await
            }
            StdinCommand::Stop(number) => {
                self.nodes[number - 1].stop_with_signal(Signal::TERM).await
            }
            StdinCommand::Start(number) if self.nodes[number - 1].pid().is_some() => {
                let running =
                    Failure::new(FailureClass::BadInput, format!("node {number} is running"));
                return Err(running.advice("kill or stop it first"));
            }
            StdinCommand::Start(number) => {
                let others = self.nodes.iter_mut().filter_map(NodeSubprocess::pid).count();
                let is_whole = others + 1 == self.nodes.len();
                self.start(
                    number - 1,
                    if is_whole {
                        ReadinessCondition::Joined
                    } else {
                        ReadinessCondition::Recovered
                    },
                )
                .await?;
            }
        }
        Ok(())
    }

    async fn start(&mut self, at: usize, member: ReadinessCondition) -> Result<(), Failure> {
        let others = self.nodes.iter().enumerate().filter(|(other, _)| *other != at);
        let seeds = others.filter_map(|(_, node)| node.startup_line["gossip"].as_str());
        let seeds: Vec<_> = seeds.map(|addr| format!("--join={addr}")).collect();
        let node = &mut self.nodes[at];
        let logged = fs::metadata(&node.log).map_or(0, |log| log.len());
        let Err(error) = node.start(member, seeds).await else { return Ok(()) };
        node.stop_with_signal(Signal::KILL).await;
        let log = node.log_from(logged).unwrap_or_else(|error| error.to_string());
        Err(Failure::new(
            FailureClass::Runtime,
            format!("node {} did not start: {error}", node.name),
        )
        .cause(format!("its log ends with:\n{}", log.trim_end())))
    }

    fn describe(&mut self) -> Value {
        let nodes: Vec<Value> = self.nodes.iter_mut().map(NodeSubprocess::describe).collect();
        let all = |port| nodes.iter().filter_map(|node| node[port].as_str()).collect::<Vec<_>>();
        json!({
            "pid": std::process::id(),
            "dir": self.directory.to_string_lossy(),
            "kafka": all("kafka").join(","),
            "rpc": all("rpc").join(","),
            "nodes": nodes,
        })
    }
}

impl NodeSubprocess {
    /// Starts the node, and waits for its JSON startup line. The node gets this process's arguments, followed by
    /// node-specific flags that override them.
    #[allow(clippy::disallowed_methods, reason = "the edge where a child's log is opened")]
    async fn start(&mut self, member: ReadinessCondition, seeds: Vec<String>) -> io::Result<()> {
        let mut command = tokio::process::Command::new(std::env::current_exe()?);
        command.args(std::env::args_os().skip(1)).args(seeds).arg("--member");
        command.args(member.to_possible_value().iter().map(|value| value.get_name()));
        command.arg("--node-name").arg(&self.name).arg("--data-dir").arg(&self.data_dir);
        command.args(self.addresses().map(|(port, addr)| format!("--{port}-addr={addr}")));
        if let Some(dir) = &self.tls_dir {
            command.arg("--tls-dir").arg(dir);
        }
        let log = File::options().create(true).append(true).open(&self.log)?;
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log).kill_on_drop(true);
        let mut child = command.spawn()?;
        let input = child.stdin.take();
        let output = child.stdout.take();
        let (child, _) = self.process.insert((child, input));
        let mut output = BufReader::new(output.ok_or(io::ErrorKind::BrokenPipe)?).lines();
        let Some(line) = output.next_line().await? else {
            return Err(io::Error::other(child.wait().await?.to_string()));
        };
        self.startup_line = serde_json::from_str(&line)?;
        self.reserved_ports.clear();
        Ok(())
    }

    /// Sends a signal to the node if it is running, and waits for it to exit.
    async fn stop_with_signal(&mut self, signal: Signal) {
        let pid = self.pid().and_then(|pid| Pid::from_raw(pid.cast_signed()));
        if let (Some(pid), Some((child, _))) = (pid, &mut self.process) {
            // Errors are ignored, because signalling and waiting fail only if the process has already exited.
            let _ = kill_process(pid, signal);
            let _ = child.wait().await;
        }
        self.process = None;
        // Reserve the ports only on Linux. On other systems, a bound socket that does not listen would make clients
        // hang and prevent the node from binding.
        if cfg!(target_os = "linux") && self.reserved_ports.is_empty() {
            self.reserved_ports =
                self.addresses().filter_map(|(_, addr)| reserve(addr).ok()).collect();
        }
    }

    /// Returns the node's process id, or `None` if it is not running.
    fn pid(&mut self) -> Option<u32> {
        let (child, _) = self.process.as_mut()?;
        child.try_wait().is_ok_and(|status| status.is_none()).then(|| child.id())?
    }

    fn addresses(&self) -> impl Iterator<Item = (&'static str, SocketAddr)> {
        PORTS
            .into_iter()
            .filter_map(|port| Some((port, self.startup_line[port].as_str()?.parse().ok()?)))
    }

    fn describe(&mut self) -> Value {
        let mut shown = self.startup_line.clone();
        shown["name"] = self.name.as_str().into();
        shown["pid"] = self.pid().into();
        shown["log"] = self.log.to_string_lossy().into();
        shown
    }

    /// Returns the tail of what the node has logged since byte position `start`.
    #[allow(clippy::disallowed_methods, reason = "the edge where a child's log is read")]
    fn log_from(&self, start: u64) -> io::Result<String> {
        let log = File::open(&self.log)?;
        let end = log.metadata()?.len();
        let start = start.clamp(end.saturating_sub(LOG_BYTES_SHOWN), end);
        let mut text = vec![0; (end - start) as usize];
        log.read_exact_at(&mut text, start)?;
        Ok(String::from_utf8_lossy(&text).into_owned())
    }
}

/// Reserves a stopped node's port by binding it without listening. Connections are refused, and the system does not
/// assign the port to another process. The node can still listen on it when it restarts.
fn reserve(addr: SocketAddr) -> io::Result<TcpSocket> {
    let socket = if addr.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(addr)?;
    Ok(socket)
}
