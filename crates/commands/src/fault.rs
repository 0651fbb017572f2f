//! `duramen fault`: injects faults into the requests of Kafka clients, to test those clients.

use crate::support::duration::duration;
use crate::support::observer::{NodeCommonArgs, await_response, connect};
use crate::support::table::align;
use crate::{Failure, FailureClass, block_on};
use clap::{Args, Subcommand};
use duramen_client::wire::pb::duramen::v1::{KafkaFault, KafkaFaults};
use std::time::Duration;

/// Arguments of `duramen fault`.
#[derive(Debug, Args)]
pub struct FaultArgs {
    #[command(subcommand)]
    command: FaultCommand,
}

#[derive(Debug, Subcommand)]
enum FaultCommand {
    /// Inject a fault into the next requests of a given type. The node must have been started with --temporary or
    /// --allow-faults. If several faults match, the oldest applies.
    Add(FaultAddArgs),
    /// List the faults, and how many requests each has affected.
    List {
        #[command(flatten)]
        common: NodeCommonArgs,
    },
    /// Remove all faults.
    Clear {
        #[command(flatten)]
        common: NodeCommonArgs,
    },
}

#[derive(Debug, Args)]
struct FaultAddArgs {
    /// The request type: produce, fetch, offset-commit, heartbeat or end-txn.
    request: String,
    #[command(flatten)]
    effect: FaultEffectArgs,
    /// Number of requests to affect.
    #[arg(long, value_name = "N", default_value_t = 1)]
    times: u32,
    /// Affect only requests for this topic. An injected error does not apply to other topics in the same request.
    #[arg(long)]
    topic: Option<String>,
    /// Affect only requests from clients with this client.id.
    #[arg(long, value_name = "ID")]
    client_id: Option<String>,
    #[command(flatten)]
    common: NodeCommonArgs,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct FaultEffectArgs {
    /// Respond with this Kafka error, given by name or code, and store nothing.
    #[arg(long, value_name = "NAME", allow_negative_numbers = true)]
    error: Option<String>,
    /// Wait this long before processing the request, for example 2s.
    #[arg(long, value_name = "TIME", value_parser = duration)]
    delay: Option<Duration>,
    /// Process the request, then close the connection without sending the response.
    #[arg(long)]
    lose_answer: bool,
    /// Close the connection before processing the request.
    #[arg(long)]
    disconnect: bool,
}

/// Runs `duramen fault`: adds or clears injected faults if requested, and prints the node's list of faults.
pub fn run(args: FaultArgs) -> Result<(), Failure> {
    let (added, clears, NodeCommonArgs { output_format, node }) = match args.command {
        FaultCommand::Add(FaultAddArgs { request, effect, times, topic, client_id, common }) => {
            let fault = KafkaFault {
                request,
                error: effect.error,
                delay_ms: effect.delay.map(|delay| delay.as_millis() as u64),
                lose_answer: Some(effect.lose_answer),
                disconnect: Some(effect.disconnect),
                times: Some(times),
                topic,
                client_id,
                fired: 0,
            };
            (Some(fault), false, common)
        }
        FaultCommand::List { common } => (None, false, common),
        FaultCommand::Clear { common } => (None, true, common),
    };
    node.require_single_address()?;
    let faults = block_on(async {
        let mut observer = connect(&node).await?;
        match added {
            Some(fault) => await_response(&node, observer.add_kafka_fault(fault)).await,
            None if clears => await_response(&node, observer.clear_kafka_faults()).await,
            None => await_response(&node, observer.kafka_faults()).await,
        }
    });
    let faults = faults.map_err(|failure| match failure.class {
        FailureClass::BadInput | FailureClass::Runtime => {
            failure.advice("`duramen fault --help` has examples")
        }
        _ => failure,
    })?;
    output_format.print(&faults, as_text)
}

fn as_text(faults: &KafkaFaults) -> String {
    if faults.faults.is_empty() {
        return "no faults: all requests are served as usual\n".into();
    }
    let row = |fault: &KafkaFault| {
        let effect = match (&fault.error, fault.delay_ms) {
            (Some(error), _) => error.clone(),
            (_, Some(delay_ms)) => format!("delay {delay_ms}ms"),
            _ if fault.lose_answer() => "lose answer".into(),
            _ => "disconnect".into(),
        };
        let or_any = |name: &Option<String>| name.clone().unwrap_or_else(|| "*".into());
        let fired = format!("{} of {}", fault.fired, fault.times());
        vec![fault.request.clone(), effect, or_any(&fault.topic), or_any(&fault.client_id), fired]
    };
    let head = ["REQUEST", "FAULT", "TOPIC", "CLIENT", "FIRED"].map(str::to_owned).to_vec();
    align(&std::iter::once(head).chain(faults.faults.iter().map(row)).collect::<Vec<_>>())
}
