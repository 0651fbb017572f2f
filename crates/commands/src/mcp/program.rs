//! Runs a subcommand of this program as a child process, without a shell.

use super::parameters::ToolArguments;
use crate::support::secure::ChildProcessCredentials;
use std::ffi::OsString;
use std::path::PathBuf;
use std::process::Stdio;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdout, Command};
use tokio::task::JoinHandle;

/// The maximum number of bytes read from a command's output at once. A record of 8 MiB fits even if every byte is
/// escaped.
const OUTPUT_BYTES_MAX: u64 = 64 << 20;
/// The maximum number of bytes kept from a command's standard error.
const ERROR_BYTES_MAX: u64 = 4 << 10;

/// The command line of a `duramen` subcommand that runs as a child process. Text from the MCP client only appears as
/// `--flag=TEXT` or after `--`, so it can never be parsed as a flag.
pub struct ChildCommandLine {
    command: &'static str,
    flags: Vec<String>,
    operands: Vec<String>,
    input: String,
}

impl ChildCommandLine {
    /// Starts a command line from a subcommand and its fixed flags, separated by spaces.
    pub fn new(command: &'static str) -> Self {
        Self { command, flags: Vec::new(), operands: Vec::new(), input: String::new() }
    }

    pub fn flag(mut self, flag: &'static str, value: &str) -> Self {
        self.flags.push(format!("--{flag}={value}"));
        self
    }

    /// Adds the tool argument `name` to the command line as the value of `flag`, if the call has that argument.
    pub fn option(self, flag: &'static str, arguments: &ToolArguments, name: &str) -> Self {
        arguments.words(name).iter().fold(self, |line, word| line.flag(flag, word))
    }

    pub fn switch(mut self, flag: &'static str, is_set: bool) -> Self {
        self.flags.extend(is_set.then(|| format!("--{flag}")));
        self
    }

    /// Adds the tool argument `name` to the command line as a positional argument, if the call has that argument.
    pub fn operand(mut self, arguments: &ToolArguments, name: &str) -> Self {
        self.operands.extend(arguments.words(name));
        self
    }

    pub fn input(self, input: String) -> Self {
        Self { input, ..self }
    }
}

/// The path of this executable, and the options of `duramen mcp` that are passed on to every command.
pub struct SubcommandLauncher {
    pub path: PathBuf,
    pub addresses: String,
    pub credentials: ChildProcessCredentials,
    pub data_dir: Option<PathBuf>,
}

/// Where a subcommand gets its data: from the cluster, from one node, or from a local data directory.
#[derive(Clone, Copy)]
pub enum SubcommandQueryTarget<'a> {
    Cluster,
    /// The node at this address.
    Node(&'a str),
    DataDirectory,
}

impl SubcommandLauncher {
    #[allow(clippy::disallowed_methods, reason = "the task exits with the child process")]
    pub fn start(
        &self,
        line: ChildCommandLine,
        source: SubcommandQueryTarget<'_>,
    ) -> Result<RunningSubcommand, String> {
        let mut command = Command::new(&self.path);
        command.args(line.command.split(' ')).args(line.flags);
        let address = match source {
            SubcommandQueryTarget::Cluster => Some(self.addresses.as_str()),
            SubcommandQueryTarget::Node(address) => Some(address),
            SubcommandQueryTarget::DataDirectory => None,
        };
        if let Some(address) = address {
            command.arg(format!("--addr={address}")).args(&self.credentials.flags);
            command.envs(self.credentials.variables.iter().cloned());
        } else if let Some(data_dir) = &self.data_dir {
            let mut flag = OsString::from("--data-dir=");
            flag.push(data_dir);
            command.arg(flag);
        }
        command.arg("--").args(line.operands).kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().map_err(|error| {
            format!("error: cannot run `duramen {}`\ncause: {error}", line.command)
        })?;
        let pipes = (child.stdin.take(), child.stdout.take(), child.stderr.take());
        let (Some(mut stdin), Some(stdout), Some(mut stderr)) = pipes else {
            unreachable!("all three are piped");
        };
        let errors = tokio::spawn(async move {
            let mut kept = Vec::new();
            // Pipe errors are ignored: a pipe only fails if the command has exited, and then its exit code gives the
            // reason.
            let write = async move { stdin.write_all(line.input.as_bytes()).await };
            let read = async {
                (&mut stderr).take(ERROR_BYTES_MAX).read_to_end(&mut kept).await?;
                tokio::io::copy(&mut stderr, &mut tokio::io::sink()).await
            };
            let _ = tokio::join!(write, read);
            String::from_utf8_lossy(&kept).trim_end().to_owned()
        });
        Ok(RunningSubcommand { child, output: BufReader::new(stdout), errors })
    }
}

/// A running command. Dropping it kills the process.
pub struct RunningSubcommand {
    child: Child,
    output: BufReader<ChildStdout>,
    errors: JoinHandle<String>,
}

impl RunningSubcommand {
    /// Reads the next line of output. Returns an empty vector at the end of the output.
    pub async fn read_line(&mut self) -> Result<Vec<u8>, String> {
        let mut line = Vec::new();
        let read = (&mut self.output).take(OUTPUT_BYTES_MAX).read_until(b'\n', &mut line).await;
        within_limit(read).map(|()| line)
    }

    /// Reads all remaining output.
    pub async fn read_remaining(&mut self) -> Result<Vec<u8>, String> {
        let mut rest = Vec::new();
        let read = (&mut self.output).take(OUTPUT_BYTES_MAX).read_to_end(&mut rest).await;
        within_limit(read).map(|()| rest)
    }

    /// Waits for the command to exit and returns its standard error, as an `Err` if the command failed.
    pub async fn wait_for_exit(mut self) -> Result<String, String> {
        let status = self.child.wait().await;
        let errors = self.errors.await.unwrap_or_default();
        match status {
            Ok(status) if status.success() => Ok(errors),
            Ok(status) if errors.is_empty() => {
                Err(format!("error: the command exited with {status}"))
            }
            Ok(_) => Err(errors),
            Err(error) => Err(format!("error: cannot wait for the command\ncause: {error}")),
        }
    }
}

fn within_limit(read: std::io::Result<usize>) -> Result<(), String> {
    match read {
        Ok(bytes) if (bytes as u64) < OUTPUT_BYTES_MAX => Ok(()),
        Ok(_) => Err(format!(
            "error: the command printed more than {} MiB\ntry:   request less data",
            OUTPUT_BYTES_MAX >> 20
        )),
        Err(error) => Err(format!("error: cannot read the command's output\ncause: {error}")),
    }
}
