//! `duramen service`: registers, lists and deregisters user services, which DNS clients can look up by name.

use crate::support::admin::ClusterCommonArgs;
use crate::support::duration::duration;
use crate::support::table::{align, time_ms};
use crate::{Failure, FailureClass, block_on};
use clap::{Args, Subcommand, ValueEnum};
use duramen_client::Client;
use duramen_client::wire::pb::duramen::v1::{
    DeregisterServiceRequest, ListServicesRequest, RegisterServiceRequest, RegisterServiceResponse,
    ServiceRegistration, ServiceRegistrations,
};
use duramen_model::escape::one_line;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep_until, timeout_at};

/// The maximum time to spend finding the node that accepts registrations.
const RETRY_TIMEOUT: Duration = Duration::from_secs(20);
/// The number of health checks within a registration's TTL, chosen so that the registration survives one failed check.
const CHECKS_PER_TTL: u32 = 3;
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(250);

/// Arguments of `duramen service`.
#[derive(Debug, Args)]
pub struct ServiceArgs {
    #[command(subcommand)]
    command: ServiceCommand,
}

#[derive(Debug, Subcommand)]
enum ServiceCommand {
    /// Register a service address for a limited time, or renew its registration.
    Register {
        /// The name of the service.
        name: String,
        /// The address to register, as IP:PORT.
        address: String,
        /// Lifetime of the registration. Register the address again before it expires.
        #[arg(long, value_name = "TIME", default_value = "30s", value_parser = duration)]
        ttl: Duration,
        /// Keep running, run this health check three times per --ttl, and renew the registration whenever it passes;
        /// press Ctrl-C to exit.
        #[arg(long)]
        check: Option<ServiceHealthCheckKind>,
        #[command(flatten)]
        common: ClusterCommonArgs,
    },
    /// List the registered addresses, and when each registration expires.
    List {
        /// List only the addresses of this service.
        name: Option<String>,
        #[command(flatten)]
        common: ClusterCommonArgs,
    },
    /// Deregister an address immediately. Succeeds even if it is not registered.
    Deregister {
        /// The name of the service.
        name: String,
        /// The address, as IP:PORT. If omitted, all addresses of the service are deregistered.
        address: Option<String>,
        #[command(flatten)]
        common: ClusterCommonArgs,
    },
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum ServiceHealthCheckKind {
    /// The address accepts TCP connections.
    Tcp,
}

/// Runs the subcommand.
pub fn run(args: ServiceArgs) -> Result<(), Failure> {
    block_on(async {
        match args.command {
            ServiceCommand::Register { name, address, ttl, check, common } => {
                let request =
                    RegisterServiceRequest { name, address, ttl_ms: ttl.as_millis() as u64 };
                match (check, request.address.parse()) {
                    (Some(ServiceHealthCheckKind::Tcp), Ok(address)) => {
                        keep_registered(&common, &request, address).await
                    }
                    // An invalid address is sent as it is, so that the node reports what is wrong with it.
                    _ => print(&common, &register(&common, &request).await?),
                }
            }
            ServiceCommand::List { name, common } => {
                list(&common, ListServicesRequest { name: name.unwrap_or_default() }).await
            }
            ServiceCommand::Deregister { name, address, common } => {
                deregister(&common, DeregisterServiceRequest { name, address }).await
            }
        }
    })
}

async fn list(common: &ClusterCommonArgs, request: ListServicesRequest) -> Result<(), Failure> {
    let list = async |client: &Client| client.admin().list_services(request.clone()).await;
    let found = common.request_cluster(async |cluster| cluster.ask_any(RETRY_TIMEOUT, list).await);
    common.output_format.print(&found.await?, |ServiceRegistrations { services }| {
        if services.is_empty() {
            return "no address is registered; `duramen service register NAME IP:PORT` adds one\n"
                .into();
        }
        let row = |registration: &ServiceRegistration| {
            vec![
                registration.name.clone(),
                registration.address.clone(),
                time_ms(Some(registration.ends_in_ms)),
            ]
        };
        let head = ["SERVICE", "ADDRESS", "ENDS IN"].map(str::to_owned).to_vec();
        align(&std::iter::once(head).chain(services.iter().map(row)).collect::<Vec<_>>())
    })
}

async fn deregister(
    common: &ClusterCommonArgs,
    request: DeregisterServiceRequest,
) -> Result<(), Failure> {
    let end = async |client: &Client| client.admin().deregister_service(request.clone()).await;
    let ended =
        common.request_cluster(async |cluster| cluster.change_at_any(RETRY_TIMEOUT, end).await);
    common.output_format.print(&ended.await?, |ServiceRegistrations { services }| {
        if services.is_empty() {
            return "it was not registered; `duramen service list` shows all registrations\n"
                .into();
        }
        let line = |registration: &ServiceRegistration| {
            format!(
                "deregistered {} {}\n",
                one_line(&registration.name),
                one_line(&registration.address)
            )
        };
        services.iter().map(line).collect()
    })
}

async fn register(
    common: &ClusterCommonArgs,
    request: &RegisterServiceRequest,
) -> Result<RegisterServiceResponse, Failure> {
    let register = async |client: &Client| client.admin().register_service(request.clone()).await;
    common.request_cluster(async |cluster| cluster.ask_any(RETRY_TIMEOUT, register).await).await
}

fn print(common: &ClusterCommonArgs, registered: &RegisterServiceResponse) -> Result<(), Failure> {
    common
        .output_format
        .print(registered, |registered| format!("{}\n", one_line(&registered.dns_name)))
}

/// Renews the registration after each successful health check, and keeps running while the cluster is unavailable.
///
/// The check runs here rather than on a node, so that no client can make nodes connect to addresses of its choice.
async fn keep_registered(
    common: &ClusterCommonArgs,
    request: &RegisterServiceRequest,
    address: SocketAddr,
) -> Result<(), Failure> {
    let interval = (Duration::from_millis(request.ttl_ms) / CHECKS_PER_TTL).max(CHECK_INTERVAL_MIN);
    let mut last_shown = None;
    loop {
        let next = Instant::now() + interval;
        let connected = timeout_at(next, TcpStream::connect(address)).await;
        let outcome = match connected.unwrap_or_else(|late| Err(late.into())).map(drop) {
            Err(error) => Err(format!("{address} accepts no connection: {error}")),
            Ok(()) => match register(common, request).await {
                Err(Failure {
                    class: FailureClass::Temporary | FailureClass::Unavailable,
                    error,
                    ..
                }) => Err(error),
                registered => Ok(registered?),
            },
        };
        match &outcome {
            _ if last_shown.as_ref() == Some(&outcome) => {}
            Ok(registered) => print(common, registered)?,
            Err(reason) => eprintln!("warning: {}; trying again", one_line(reason)),
        }
        last_shown = Some(outcome);
        sleep_until(next).await;
    }
}
