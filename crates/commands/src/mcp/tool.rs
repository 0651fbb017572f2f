//! What a tool is, and how a call becomes a command and the command's output an answer.

use super::answer::Answer;
use super::parameters::{self, Arguments, Parameter};
use super::program::{Line, Program, Source};
use super::records;
use serde_json::{Map, Value, json};

pub struct Tool {
    pub name: &'static str,
    pub description: &'static str,
    pub effect: Effect,
    /// Two names have a meaning of their own: `node` chooses the node that is asked, and `skip` a page.
    pub parameters: &'static [Parameter],
    pub action: Action,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    Reads,
    Adds,
    /// It replaces a state, or interrupts clients. Programs ask their user before such a call.
    Disrupts,
}

pub enum Action {
    Command(fn(&Arguments) -> Result<(Line, Output), String>),
    ReadRecords,
}

/// How a command's output becomes `data`.
#[derive(Clone, Copy)]
pub enum Output {
    Object,
    /// An array, or an object on each line: they become a list of this name.
    List(&'static str),
    /// An object, also if the command's exit code says no: the cluster is not healthy, or there is no such key.
    Verdict,
    /// An object with topics, or one topic. Their partitions are only counted.
    Topics,
    /// An object, from the data directory.
    CrashReports,
}

impl Tool {
    /// As `tools/list` shows it.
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

    /// Returns the answer as JSON, or the text of an error.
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
                // To ask for the next page of a change would make the change again.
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

/// Runs a command to its end, at the node with this address or else at any.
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

/// Only the cluster names addresses: a client cannot have the credentials sent elsewhere.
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
