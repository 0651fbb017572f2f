//! `duramen dns`: injects faults into the responses of a node's DNS port, to test DNS clients.

use crate::support::duration::duration;
use crate::support::observer::{NodeCommonArgs, await_response, connect};
use crate::support::table::align;
use crate::{Failure, FailureClass, block_on};
use clap::{Args, Subcommand};
use duramen_client::wire::pb::duramen::v1::{DnsFault, DnsFaults};
use std::time::Duration;

/// Arguments of `duramen dns`.
#[derive(Debug, Args)]
pub struct DnsArgs {
    #[command(subcommand)]
    command: DnsCommand,
}

#[derive(Debug, Subcommand)]
enum DnsCommand {
    /// Delay, drop, truncate or fail a fraction of DNS responses, to test clients.
    #[command(subcommand)]
    Fault(DnsFaultCommand),
}

#[derive(Debug, Subcommand)]
enum DnsFaultCommand {
    /// Add a fault rule, which lasts until the node stops. The first matching rule applies.
    Add(DnsFaultAddArgs),
    /// List the fault rules.
    List {
        #[command(flatten)]
        common: NodeCommonArgs,
    },
    /// Delete all fault rules.
    Clear {
        #[command(flatten)]
        common: NodeCommonArgs,
    },
}

#[derive(Debug, Args)]
struct DnsFaultAddArgs {
    /// The domain name to match, including its subdomains. A dot matches all names.
    name: String,
    #[command(flatten)]
    kind: DnsFaultKindArgs,
    /// Fraction of responses to affect, from 0 to 1.
    #[arg(long, default_value_t = 1.0)]
    share: f64,
    #[command(flatten)]
    common: NodeCommonArgs,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct DnsFaultKindArgs {
    /// Delay the response by this long, for example 200ms.
    #[arg(long, value_name = "TIME", value_parser = duration)]
    delay: Option<Duration>,
    /// Send no response.
    #[arg(long)]
    drop: bool,
    /// Send a truncated UDP response without records, so that the client retries over TCP.
    #[arg(long)]
    truncate: bool,
    /// Respond with a server failure (SERVFAIL).
    #[arg(long)]
    fail: bool,
}

impl DnsFaultKindArgs {
    fn name(&self) -> &'static str {
        match self {
            Self { delay: Some(_), .. } => "delay",
            Self { drop: true, .. } => "drop",
            Self { truncate: true, .. } => "truncate",
            _ => "fail",
        }
    }
}

/// Changes or lists the node's injected DNS faults, and prints them.
pub fn run(args: DnsArgs) -> Result<(), Failure> {
    let DnsCommand::Fault(command) = args.command;
    let (added, clears, NodeCommonArgs { output_format, node }) = match command {
        DnsFaultCommand::Add(DnsFaultAddArgs { name, kind, share, common }) => {
            let delay_ms = kind.delay.map_or(0, |delay| delay.as_millis() as u64);
            let fault = DnsFault { name, fault: kind.name().into(), delay_ms, share };
            (Some(fault), false, common)
        }
        DnsFaultCommand::List { common } => (None, false, common),
        DnsFaultCommand::Clear { common } => (None, true, common),
    };
    node.require_single_address()?;
    let faults = block_on(async {
        let mut observer = connect(&node).await?;
        match added {
            Some(fault) => await_response(&node, observer.add_dns_fault(fault)).await,
            None if clears => await_response(&node, observer.clear_dns_faults()).await,
            None => await_response(&node, observer.dns_faults()).await,
        }
    });
    let faults = faults.map_err(|failure| match failure.class {
        FailureClass::BadInput | FailureClass::Runtime => {
            failure.advice("`duramen dns fault --help` has examples")
        }
        _ => failure,
    })?;
    output_format.print(&faults, as_text)
}

fn as_text(faults: &DnsFaults) -> String {
    if faults.faults.is_empty() {
        return "no rules: all responses are sent unchanged\n".into();
    }
    let row = |fault: &DnsFault| {
        let delay = match fault.delay_ms {
            0 => String::new(),
            delay_ms => format!(" {delay_ms}ms"),
        };
        vec![fault.name.clone(), format!("{}{delay}", fault.fault), fault.share.to_string()]
    };
    let head = ["NAME", "FAULT", "SHARE"].map(str::to_owned).to_vec();
    align(&std::iter::once(head).chain(faults.faults.iter().map(row)).collect::<Vec<_>>())
}
