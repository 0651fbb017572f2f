//! `duramen service`: registers services of users, which DNS clients find by name.

use super::{About, Failure, block_on};
use crate::cli::duration::duration;
use crate::model::escape::one_line;
use crate::wire::client::Client;
use crate::wire::pb::duramen::v1::RegisterServiceRequest;
use clap::{Args, Subcommand};
use std::time::Duration;

/// How long to search for the node that takes registrations.
const PATIENCE: Duration = Duration::from_secs(20);

/// Arguments of `duramen service`.
#[derive(Debug, Args)]
pub struct ServiceArgs {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Register an address of a service for a limited time, or extend its registration.
    Register {
        /// The name of the service.
        name: String,
        /// Its address, IP:PORT.
        address: String,
        /// For how long: register it again before this time has passed.
        #[arg(long, value_name = "TIME", default_value = "30s", value_parser = duration)]
        ttl: Duration,
        #[command(flatten)]
        about: About,
    },
}

/// Registers the address, and prints its name in DNS.
pub fn run(args: ServiceArgs) -> Result<(), Failure> {
    let Verb::Register { name, address, ttl, about } = args.verb;
    let request = RegisterServiceRequest { name, address, ttl_ms: ttl.as_millis() as u64 };
    let registered = block_on(about.asked_of_cluster(async |cluster| {
        let register =
            async |client: &Client| client.admin().register_service(request.clone()).await;
        cluster.ask_any(PATIENCE, register).await
    }))?;
    about.shape.print(&registered, |registered| format!("{}\n", one_line(&registered.dns_name)))
}
