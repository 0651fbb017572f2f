//! Defines tools, and turns a tool call into a command and the command's output into a result.

use super::answer::Answer;
use super::parameters::{self, Arguments, Parameter};
use super::program::{Line, Program, Source};
use super::records;
use serde_json::{Map, Value, json};

pub struct Tool {
    pub name: &'static str,
    pub description: &'static str,
    pub effect: Effect,
    /// The tool's parameters. Two names are special: `node` selects the node that gets the request, and `skip` selects
    /// a page.
    pub parameters: &'static [Parameter],
    pub action: Action,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    Reads,
    Adds,
    /// The tool replaces existing state or interrupts clients. MCP clients ask their user before such a call.
    Disrupts,
}

pub enum Action {
    Command(fn(&Arguments) -> Result<(Line, Output), String>),
    ReadRecords,
}

/// The way in which a command's output is converted to `data`.
#[derive(Clone, Copy)]
pub enum Output {
    Object,
    /// An array, or one object per line. Either becomes a list with this name.
    List(&'static str),
    /// An object that is valid even if the command exits with an error, because the cluster is not healthy or the key
    /// does not exist.
    Verdict,
    /// An object with a list of topics, or a single topic. Each list of partitions is replaced by its length.
    Topics,
    /// An object from a command that reads the data directory.
    CrashReports,
}

impl Tool {
    /// Returns the tool's entry in `tools/list`.
    pub fn listed(&self) -> Value {
        json!({
            "name": self.name,
            "description": self.description,
            "inputSchema": parameters::schema(self.parameters),
            "outputSchema": Answer::schema(),
            "annotations": {
                "readOnlyHint": self.effect == Effect::Reads,
                "destructiveHint": self.effect == Effect::Disrupts,
                "openWorldHint": false,
            },
        })
    }

    /// Runs the tool. Returns its result as JSON, or an error message.
    pub async fn call(
        &self,
        program: &Program,
        given: Map<String, Value>,
    ) -> Result<Value, String> {
        let arguments = Arguments::check(given, self.parameters)?;
        let mut answer = match self.action {
            Action::ReadRecords => records::read(program, &arguments).await?,
            Action::Command(plan) => {
                let (line, output) = plan(&arguments)?;
                let address = match arguments.text("node") {
                    Some(node) => Some(address_of(program, node).await?),
                    None => None,
                };
                let mut answer = run(program, line, output, address.as_deref()).await?;
                // Only reads are paginated, because requesting the next page of a change would repeat the change.
                if self.effect == Effect::Reads {
                    let next = answer.page(arguments.number("skip").unwrap_or(0));
                    answer.next = next.map(|skip| arguments.with("skip", skip.into()));
                }
                answer
            }
        };
        answer.shorten();
        Ok(answer.into_json())
    }
}

/// Runs a command to completion, against the node at `address` if one is given and otherwise against any node.
pub async fn run(
    program: &Program,
    line: Line,
    output: Output,
    address: Option<&str>,
) -> Result<Answer, String> {
    let source = match output {
        Output::CrashReports => Source::DataDirectory,
        _ => address.map_or(Source::Cluster, Source::Node),
    };
    let mut running = program.start(line.switch("json", true), source)?;
    let printed = running.rest().await?;
    let remarks = match running.end().await {
        Err(_) if matches!(output, Output::Verdict) && !printed.is_empty() => String::new(),
        ended => ended?,
    };
    let mut data = match output {
        Output::List(name) if printed.starts_with(b"[") => json!({name: parse(&printed)?}),
        Output::List(name) => {
            let lines = printed.split_inclusive(|byte| *byte == b'\n');
            json!({name: lines.map(parse).collect::<Result<Vec<_>, _>>()?})
        }
        _ => parse(&printed)?,
    };
    if matches!(output, Output::Topics) {
        match data.get_mut("topics").and_then(Value::as_array_mut) {
            Some(topics) => topics.iter_mut().for_each(count_partitions),
            None => count_partitions(&mut data),
        }
    }
    Ok(Answer { data, notes: remarks.lines().map(String::from).collect(), next: None })
}

pub fn parse(printed: &[u8]) -> Result<Value, String> {
    serde_json::from_slice(printed)
        .map_err(|error| format!("error: the command printed no valid JSON\ncause: {error}"))
}

fn count_partitions(topic: &mut Value) {
    if let Some(partitions) = topic.get_mut("partitions") {
        *partitions = partitions.as_array().map_or(0, Vec::len).into();
    }
}

/// Looks up a node's address by id or name. Addresses only come from the cluster, so a client cannot have the
/// credentials sent elsewhere.
async fn address_of(program: &Program, wanted: &str) -> Result<String, String> {
    let listed = run(program, Line::new("node list"), Output::List("nodes"), None).await?;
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
            "error: {wanted:?} is not the id or name of exactly one node\ntry:   list_nodes shows all"
        )),
    }
}
