//! Manages the processes under test: starts or attaches to them, monitors them through `/proc`, and kills them.

use super::BenchError;
use duramen_client::wire::dial;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{Bearer, with_large_windows};
use duramen_guards::tls::ClientTls;
use duramen_model::{Clock, SystemClock};
use pb::log_client::LogClient;
use rustix::process::{Pid, Signal, kill_process};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;
use std::time::Duration;
use tempfile::TempDir;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};

/// The maximum message size in either direction, which fits the largest batch and its frame.
const MESSAGE_BYTES_MAX: usize = 64 << 20;
/// The maximum time for a process to become ready.
pub const READY_TIMEOUT: Duration = Duration::from_secs(120);
/// `/proc` counts CPU time in hundredths of a second on every Linux (`USER_HZ`).
const TICKS_PER_SECOND: f64 = 100.0;

/// The executable that nodes are started from, if it is not the current one.
pub static NODE_PROGRAM: OnceLock<PathBuf> = OnceLock::new();

/// The gRPC client that the benchmark uses.
pub type LogGrpcClient = LogClient<InterceptedService<Channel, Bearer>>;

/// The address of a server, and the credentials for it.
#[derive(Debug, Clone, Default)]
pub struct ServerAddressAndCredentials {
    pub addr: String,
    /// The TLS settings, or `None` for a plaintext connection.
    pub tls: Option<ClientTls>,
    /// The token sent with each call.
    pub token: Bearer,
}

/// How a node is started, and the credentials that a client then needs.
#[derive(Debug, Clone)]
pub struct NodeOptions {
    pub name: String,
    pub gossip_addr: String,
    /// Additional command-line arguments.
    pub arguments: Vec<OsString>,
    pub tls: Option<ClientTls>,
    pub token: Bearer,
}

impl Default for NodeOptions {
    fn default() -> Self {
        Self {
            name: "bench".into(),
            gossip_addr: "127.0.0.1:0".into(),
            arguments: Vec::new(),
            tls: None,
            token: Bearer::default(),
        }
    }
}

/// A server under load. Dropping it kills the process, if the benchmark started it.
#[derive(Debug)]
pub struct BenchServer {
    pub access: ServerAddressAndCredentials,
    pid: Option<u32>,
    child: Option<Child>,
    /// The directory that holds the node's data, if the benchmark started the node.
    home: Option<TempDir>,
}

impl BenchServer {
    /// Attaches to a node that is already running.
    pub fn attached(access: ServerAddressAndCredentials, pid: Option<u32>) -> Self {
        Self { access, pid, child: None, home: None }
    }

    /// Starts a single node on an empty directory below `parent`.
    pub async fn start(parent: &Path, durability: &str) -> Result<Self, BenchError> {
        Self::start_on(empty_home(parent)?, durability).await
    }

    /// Starts a node on a directory that may already hold data.
    pub async fn start_on(home: TempDir, durability: &str) -> Result<Self, BenchError> {
        Self::start_with(home, durability, NodeOptions::default()).await
    }

    /// Like `start_on`, with other options than those of a single, unsecured node.
    pub async fn start_with(
        home: TempDir,
        durability: &str,
        options: NodeOptions,
    ) -> Result<Self, BenchError> {
        let data_dir = home.path().join("data");
        let ports = data_dir.join("ports.json");
        remove_stale(&ports);
        let diagnostics = home.path().join("node.log");
        let child = serve(&data_dir, durability, &options, &diagnostics)?;
        let NodeOptions { tls, token, .. } = options;
        let pid = Some(child.id());
        let access = ServerAddressAndCredentials { addr: String::new(), tls, token };
        let mut target = Self { access, pid, child: Some(child), home: Some(home) };
        target.access.addr = target.await_ports(&ports, &diagnostics).await?;
        Ok(target)
    }

    async fn await_ports(
        &mut self,
        ports: &Path,
        diagnostics: &Path,
    ) -> Result<String, BenchError> {
        let clock = SystemClock::new();
        loop {
            if let Some(addr) = read_rpc_addr(ports) {
                return Ok(addr);
            }
            let child = self.child.as_mut().expect("the node was started here");
            let ended = child.try_wait().map_err(BenchError::io("cannot watch the node"))?;
            if ended.is_some() || clock.monotonic() > READY_TIMEOUT {
                let why = read_text(diagnostics).unwrap_or_else(|| "it printed nothing".into());
                return Err(BenchError::NotReady { what: "node", reason: why.trim().to_owned() });
            }
            tokio::time::sleep(Duration::from_micros(200)).await;
        }
    }

    /// Opens a new connection, with flow control windows as large as the server's.
    pub async fn connect(&self) -> Result<LogGrpcClient, BenchError> {
        connect(&self.access).await
    }

    /// Returns the state of the first partition of the topic `log`.
    pub async fn describe(&self) -> Result<pb::Partition, BenchError> {
        let message = "it describes no partition".to_owned();
        self.partitions("log").await?.into_iter().next().ok_or(BenchError::Refused { message })
    }

    /// Returns the state of the node's replicas of a topic.
    pub async fn partitions(&self, topic: &str) -> Result<Vec<pb::Partition>, BenchError> {
        let request = pb::DescribeRequest { topic: topic.into() };
        Ok(self.connect().await?.describe(request).await?.into_inner().partitions)
    }

    /// Returns the number of syncs performed by the disk that holds the data directory, on behalf of any program.
    pub fn disk_syncs(&self) -> Option<u64> {
        /// The index of the "flush I/Os" field in a block device's `stat` file.
        const FLUSHES: usize = 15;
        let device = rustix::fs::stat(self.home.as_ref()?.path()).ok()?.st_dev;
        let major = rustix::fs::major(device);
        let minor = rustix::fs::minor(device);
        let device = PathBuf::from(format!("/sys/dev/block/{major}:{minor}"));
        // Linux counts flushes only for whole disks. If the device is a disk partition, read its parent's statistics.
        let stat = if device.join("partition").exists() { "../stat" } else { "stat" };
        read_text(&device.join(stat))?.split_whitespace().nth(FLUSHES)?.parse().ok()
    }

    /// Returns the CPU seconds that the process has used so far, in user and system mode together.
    pub fn cpu_seconds(&self) -> Option<f64> {
        let stat = read_text(Path::new(&format!("/proc/{}/stat", self.pid?)))?;
        // Split only after the second field, the process name in parentheses, because the name may contain spaces.
        let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
        let ticks = |at: usize| fields.get(at)?.parse::<f64>().ok();
        Some((ticks(11)? + ticks(12)?) / TICKS_PER_SECOND)
    }

    /// Resident memory in bytes.
    pub fn resident_bytes(&self) -> Option<u64> {
        Some(self.status("VmRSS:")? << 10)
    }

    pub fn threads(&self) -> Option<u64> {
        self.status("Threads:")
    }

    fn status(&self, field: &str) -> Option<u64> {
        let status = read_text(Path::new(&format!("/proc/{}/status", self.pid?)))?;
        let line = status.lines().find_map(|line| line.strip_prefix(field))?;
        line.split_whitespace().next()?.parse().ok()
    }

    /// Returns the disk space allocated to the files in the data directory, in bytes.
    pub fn disk_bytes(&self) -> u64 {
        self.home.as_ref().map_or(0, |home| blocks_below(&home.path().join("data")))
    }

    /// Returns the directory that holds the node's files, if the benchmark started the node.
    pub fn home(&self) -> Option<&Path> {
        self.home.as_ref().map(TempDir::path)
    }

    /// Kills the node with SIGKILL, and returns its directory.
    pub fn kill(self) -> Result<TempDir, BenchError> {
        self.stop(Signal::KILL)
    }

    /// Sends the node a signal, waits until it has exited, and returns its directory.
    pub fn stop(mut self, signal: Signal) -> Result<TempDir, BenchError> {
        let child = self.child.as_mut().expect("only a node that was started here is stopped");
        kill_process(Pid::from_child(child), signal)
            .map_err(|error| BenchError::io("cannot stop the node")(error.into()))?;
        child.wait().map_err(BenchError::io("cannot wait for the node to exit"))?;
        self.child = None;
        Ok(self.home.take().expect("a node that was started here has a directory"))
    }
}

impl Drop for BenchServer {
    fn drop(&mut self) {
        if let Some(child) = &mut self.child {
            // Killing and waiting fail only if the process has already exited.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Connects to a server.
pub async fn connect(access: &ServerAddressAndCredentials) -> Result<LogGrpcClient, BenchError> {
    let ServerAddressAndCredentials { addr, tls, token } = access;
    let failed = |source| BenchError::Connect { addr: addr.clone(), source };
    let endpoint = Endpoint::from_shared(format!("http://{addr}"));
    let endpoint = with_large_windows(endpoint.map_err(|source| failed(source.into()))?);
    let channel = dial::connect(endpoint, addr, tls.as_ref()).await.map_err(failed)?;
    Ok(LogClient::new(InterceptedService::new(channel, token.clone()))
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX))
}

/// Creates a directory below `parent` that is removed when the value is dropped.
pub fn empty_home(parent: &Path) -> Result<TempDir, BenchError> {
    let home = tempfile::Builder::new().prefix(".duramen-bench-").tempdir_in(parent);
    home.map_err(BenchError::io(format!(
        "cannot make a temporary directory in {}",
        parent.display()
    )))
}

/// Returns the path of the running executable.
pub fn own_program() -> Result<PathBuf, BenchError> {
    std::env::current_exe().map_err(BenchError::io("cannot find the path of this executable"))
}

#[allow(clippy::disallowed_methods, reason = "a benchmark's own files, not the log's")]
fn serve(
    data_dir: &Path,
    durability: &str,
    options: &NodeOptions,
    diagnostics: &Path,
) -> Result<Child, BenchError> {
    let diagnostics = std::fs::File::create(diagnostics)
        .map_err(BenchError::io(format!("cannot create {}", diagnostics.display())))?;
    Command::new(NODE_PROGRAM.get().cloned().map_or_else(own_program, Ok)?)
        .arg("serve")
        .arg("--data-dir")
        .arg(data_dir)
        .args(["--rpc-addr", "127.0.0.1:0", "--http-addr", "127.0.0.1:0"])
        .args(["--node-name", &options.name, "--gossip-addr", &options.gossip_addr])
        .args(["--durability", durability])
        .args(&options.arguments)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(diagnostics)
        .spawn()
        .map_err(BenchError::io("cannot start a node"))
}

#[allow(clippy::disallowed_methods, reason = "a benchmark's own files, not the log's")]
fn remove_stale(ports: &Path) {
    // Remove any stale ports file that a killed node left behind. The error is ignored, because there may be none.
    let _ = std::fs::remove_file(ports);
}

#[allow(clippy::disallowed_methods, reason = "a benchmark's own files, not the log's")]
fn read_text(path: &Path) -> Option<String> {
    std::fs::read_to_string(path).ok()
}

fn read_rpc_addr(ports: &Path) -> Option<String> {
    let ports: serde_json::Value = serde_json::from_str(&read_text(ports)?).ok()?;
    Some(ports.get("rpc")?.as_str()?.to_owned())
}

fn blocks_below(directory: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt;
    let Ok(entries) = std::fs::read_dir(directory) else { return 0 };
    let bytes = entries.flatten().map(|entry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => blocks_below(&entry.path()),
        Ok(metadata) => metadata.blocks() * 512,
        Err(_) => 0,
    });
    bytes.sum()
}
