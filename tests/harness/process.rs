//! The one way in which tests run a program: started, awaited, signalled, and killed when dropped.

use duramen::testing::until_ok;
use serde_json::Value;
use std::io::Write;
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, ExitStatus, Output, Stdio};

/// The `duramen` of this build.
pub const EXE: &str = env!("CARGO_BIN_EXE_duramen");

/// A running program. Killed when dropped, so that a failed test leaves none behind.
pub struct Process {
    /// `None` only within [`Process::output`].
    child: Option<Child>,
}

/// The content of a node's `ports.json`.
pub struct Ports {
    pub pid: u32,
    pub rpc: String,
    pub http: String,
    /// Empty if the node has no such port.
    pub kafka: String,
}

impl Process {
    pub fn spawn(command: &mut Command) -> Self {
        let child = command.spawn().unwrap_or_else(|error| panic!("{command:?}: {error}"));
        Self { child: Some(child) }
    }

    /// Starts a node, and waits until it has written `ports.json`.
    pub fn spawn_node(command: &mut Command, data_dir: &Path) -> (Self, Ports) {
        let file = data_dir.join("ports.json");
        // A node that was killed has left its own.
        let _ = std::fs::remove_file(&file);
        let mut process = Self::spawn(command);
        let ports = process.until_ready("the node writes ports.json", || Ports::read(&file));
        (process, ports)
    }

    /// Waits until `find` returns a value. Fails at once if the program ends before.
    pub fn until_ready<T>(&mut self, what: &str, mut find: impl FnMut() -> Option<T>) -> T {
        until_ok(what, || {
            let ended = self.status();
            let found = find();
            assert!(found.is_some() || ended.is_none(), "it ended with {ended:?} before: {what}");
            found.ok_or("the process runs")
        })
    }

    /// Waits for a line with this message in the program's JSON log, and returns the line.
    pub fn until_logged(&mut self, log: &Path, message: &str) -> Value {
        self.until_ready(&format!("{} has `{message}`", log.display()), || logged(log, message))
    }

    pub fn pid(&self) -> u32 {
        self.child.as_ref().expect("it is not consumed").id()
    }

    /// Takes its standard input, which must be piped.
    pub fn stdin(&mut self) -> ChildStdin {
        self.child().stdin.take().expect("standard input is piped")
    }

    /// Takes its standard output, which must be piped.
    pub fn stdout(&mut self) -> ChildStdout {
        self.child().stdout.take().expect("standard output is piped")
    }

    /// How it ended; `None` while it runs.
    pub fn status(&mut self) -> Option<ExitStatus> {
        self.child().try_wait().expect("it is a child of this process")
    }

    pub fn is_running(&mut self) -> bool {
        self.status().is_none()
    }

    /// Sends a signal by its name, such as `TERM`.
    pub fn signal(&self, signal: &str) {
        signal_to(self.pid(), signal);
    }

    /// Waits until it has ended.
    pub fn wait(&mut self) -> ExitStatus {
        until_ok("the process ends", || self.status().ok_or("it runs"))
    }

    /// Sends a signal, and waits until it has ended.
    pub fn stop(mut self, signal: &str) -> ExitStatus {
        self.signal(signal);
        self.wait()
    }

    /// `kill -9`.
    pub fn kill(self) {
        drop(self);
    }

    /// Reads its piped outputs to their end, however long that takes.
    pub fn output(mut self) -> Output {
        let child = self.child.take().expect("it is not consumed");
        child.wait_with_output().expect("it is a child of this process")
    }

    fn child(&mut self) -> &mut Child {
        self.child.as_mut().expect("it is not consumed")
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Some(child) = &mut self.child {
            // It may have ended already.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

impl Ports {
    fn read(file: &Path) -> Option<Self> {
        let ports: Value = serde_json::from_slice(&std::fs::read(file).ok()?).ok()?;
        let addr = |name: &str| ports[name].as_str().map(str::to_owned);
        let pid = ports["pid"].as_u64()?.try_into().ok()?;
        let kafka = addr("kafka").unwrap_or_default();
        Some(Self { pid, rpc: addr("rpc")?, http: addr("http")?, kafka })
    }
}

/// Runs a command to its end with bytes on standard input.
pub fn run_command(command: &mut Command, input: &[u8]) -> Output {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut process = Process::spawn(command);
    let mut stdin = process.stdin();
    std::thread::scope(|scope| {
        // A command that ends early closes its input. The test judges that.
        scope.spawn(move || stdin.write_all(input).is_ok());
        process.output()
    })
}

pub fn signal_to(pid: u32, signal: &str) {
    // The shell's `kill`: not every machine has the program.
    let sent = Command::new("sh").args(["-c", &format!("kill -{signal} {pid}")]).status();
    assert!(sent.is_ok_and(|status| status.success()), "no {signal} to {pid}");
}

/// The first line with this message in a JSON log.
pub fn logged(log: &Path, message: &str) -> Option<Value> {
    let text = std::fs::read_to_string(log).ok()?;
    let lines = text.lines().filter(|line| line.contains(message));
    lines
        .filter_map(|line| serde_json::from_str(line).ok())
        .find(|line: &Value| line["msg"] == message)
}
