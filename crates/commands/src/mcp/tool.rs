//! Defines tools, and turns a tool call into a command and the command's output into a result.

use super::parameters::{self, ToolArguments, ToolParameter};
use super::program::{ChildCommandLine, SubcommandLauncher, SubcommandQueryTarget};
use super::records;
use super::response::ToolResponse;
use serde_json::{Map, Value, json};

pub struct Tool {
    pub name: &'static str,
    pub description: &'static str,
    pub effect: ToolSideEffect,
    /// The tool's parameters. Two names are special: `node` selects the node that gets the request, and `skip` selects
    /// a page.
    pub parameters: &'static [ToolParameter],
    pub action: ToolImplementation,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ToolSideEffect {
    Reads,
    Adds,
    /// The tool replaces existing state or interrupts clients. MCP clients ask their user before such a call.
    Disrupts,
}

pub enum ToolImplementation {
    Command(fn(&ToolArguments) -> Result<(ChildCommandLine, ToolOutputKind), String>),
    ReadRecords,
}

/// The way in which a command's output is converted to the `data` field of an MCP tool's result.
#[derive(Clone, Copy)]
pub enum ToolOutputKind {
    Object,
    /// The command prints a JSON array, or one object per line. Either becomes a list under the given field name.
    List(&'static str),
    /// The command prints a JSON object, which is used even if the exit code reports an error. That happens when the
    /// cluster is not healthy or a key does not exist.
    ObjectEvenOnFailure,
    /// The command prints a JSON object with one topic or a list of topics. Each topic's list of partitions is replaced
    /// by the number of partitions.
    Topics,
    /// The command reads crash reports from the data directory, and prints a JSON object.
    CrashReports,
}

impl Tool {
    /// Returns the tool's entry in `tools/list`.
    pub fn list_entry(&self) -> Value {
        json!({
            "name": self.name,
            "description": self.description,
            "inputSchema": parameters::schema(self.parameters),
            "outputSchema": ToolResponse::schema(),
            "annotations": {
                "readOnlyHint": self.effect == ToolSideEffect::Reads,
                "destructiveHint": self.effect == ToolSideEffect::Disrupts,
                "openWorldHint": false,
            },
        })
    }

    /// Runs the tool. Returns its result as JSON, or an error message.
    pub async fn call(
        &self,
        launcher: &SubcommandLauncher,
        given: Map<String, Value>,
    ) -> Result<Value, String> {
        let arguments = ToolArguments::check(given, self.parameters)?;
        let mut response = match self.action {
            ToolImplementation::ReadRecords => records::read(launcher, &arguments).await?,
            ToolImplementation::Command(plan) => {
                let (line, output) = plan(&arguments)?;
                let address = match arguments.text("node") {
                    Some(node) => Some(address_of(launcher, node).await?),
                    None => None,
                };
                let mut response = run(launcher, line, output, address.as_deref()).await?;
                // Only reads are paginated, because requesting the next page of a change would repeat the change.
                if self.effect == ToolSideEffect::Reads {
                    let next = response.page(arguments.number("skip").unwrap_or(0));
                    response.next = next.map(|skip| arguments.with("skip", skip.into()));
                }
                response
            }
        };
        response.shorten();
        Ok(response.into_json())
    }
}

/// Runs a command to completion, against the node at `address` if one is given and otherwise against any node.
pub async fn run(
    launcher: &SubcommandLauncher,
    line: ChildCommandLine,
    output: ToolOutputKind,
    address: Option<&str>,
) -> Result<ToolResponse, String> {
    let source = match output {
        ToolOutputKind::CrashReports => SubcommandQueryTarget::DataDirectory,
        _ => address.map_or(SubcommandQueryTarget::Cluster, SubcommandQueryTarget::Node),
    };
    let mut running = launcher.start(line.switch("json", true), source)?;
    let stdout = running.read_remaining().await?;
    let remarks = match running.wait_for_exit().await {
        Err(_) if matches!(output, ToolOutputKind::ObjectEvenOnFailure) && !stdout.is_empty() => {
            String::new()
        }
        ended => ended?,
    };
    let mut data = match output {
        ToolOutputKind::List(name) if stdout.starts_with(b"[") => json!({name: parse(&stdout)?}),
        ToolOutputKind::List(name) => {
            let lines = stdout.split_inclusive(|byte| *byte == b'\n');
            json!({name: lines.map(parse).collect::<Result<Vec<_>, _>>()?})
        }
        _ => parse(&stdout)?,
    };
    if matches!(output, ToolOutputKind::Topics) {
        match data.get_mut("topics").and_then(Value::as_array_mut) {
            Some(topics) => topics.iter_mut().for_each(count_partitions),
            None => count_partitions(&mut data),
        }
    }
    Ok(ToolResponse { data, notes: remarks.lines().map(String::from).collect(), next: None })
}

pub fn parse(stdout: &[u8]) -> Result<Value, String> {
    serde_json::from_slice(stdout)
        .map_err(|error| format!("error: the command printed no valid JSON\ncause: {error}"))
}

fn count_partitions(topic: &mut Value) {
    if let Some(partitions) = topic.get_mut("partitions") {
        *partitions = partitions.as_array().map_or(0, Vec::len).into();
    }
}

/// Looks up a node's address by id or name. Tools use only addresses that the cluster reports, so an MCP client cannot
/// make them send the credentials to another server.
async fn address_of(launcher: &SubcommandLauncher, wanted: &str) -> Result<String, String> {
    let listed =
        run(launcher, ChildCommandLine::new("node list"), ToolOutputKind::List("nodes"), None)
            .await?;
    let nodes = listed.data["nodes"].as_array().into_iter().flatten();
    let nodes = nodes.filter(|node| node["state"] != "removed");
    let number = wanted.parse::<u64>().ok();
    let is_wanted = |node: &&Value| match number {
        Some(number) => node["id"] == number,
        None => node["name"] == wanted,
    };
    let mut found = nodes.filter(is_wanted).filter_map(|node| node["rpc_addr"].as_str());
    match (found.next(), found.next()) {
        (Some(address), None) => Ok(address.into()),
        _ => Err(format!(
            "error: {wanted:?} is not the id or name of exactly one node\ntry:   list_nodes shows \
             all nodes"
        )),
    }
}
