//! Locates the node, the cluster or the data directory that a command operates on.

use super::{path, secure, wrong_port};
use crate::{Failure, FailureClass};
use clap::Args;
use duramen_client::{
    BreakerListener, Client, ClientOptions, ClusterClient, ClusterOptions, Observer,
};
use duramen_ops::settings::{CLIENTS_VARIABLE, SERVERS_VARIABLE, SettingSources};
use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::Duration;

/// The default address of a node's gRPC port.
pub const RPC_ADDR_DEFAULT: &str = "127.0.0.1:8400";
/// The heading in `--help` of the options that all client commands have.
pub(super) const CONNECTION_HEADING: &str = "Connection options";
/// The default gRPC port.
const RPC_PORT_DEFAULT: u16 = 8400;

/// Returns the node addresses to connect to, taken from the flag, `DURAMEN_ADDR` or `DURAMEN_RPC_ADDR`, in that order
/// of precedence.
pub fn addresses(flag: &[String]) -> Vec<String> {
    addresses_of(flag, |name| Some(std::env::var_os(name)?.to_string_lossy().into_owned()))
}

fn addresses_of(flag: &[String], variable: impl Fn(&str) -> Option<String>) -> Vec<String> {
    let read = |text: String| -> Vec<String> {
        let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
        parts.map(address).collect()
    };
    let from_variable = |name| variable(name).map(read).filter(|nodes| !nodes.is_empty());
    // Port 0 makes a node choose a free port, so such an address cannot be connected to.
    let of_server =
        || from_variable(SERVERS_VARIABLE).filter(|of| !of.iter().any(|at| at.ends_with(":0")));
    match flag {
        [] => from_variable(CLIENTS_VARIABLE)
            .or_else(of_server)
            .unwrap_or_else(|| vec![RPC_ADDR_DEFAULT.into()]),
        given => given.iter().map(|text| address(text)).collect(),
    }
}

/// Normalises an address as a user might write it. `:8400` and `0.0.0.0:8400` mean this machine, a pasted URL such as
/// `http://HOST:8400/` is reduced to its host and port, and a host without a port gets the default port.
fn address(text: &str) -> String {
    let text = text.split_once("://").map_or(text, |(_, rest)| rest).trim_end_matches('/');
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if !host.ends_with(':') && !port.ends_with(']') => (host, port),
        _ => return format!("{text}:{RPC_PORT_DEFAULT}"),
    };
    match host {
        "" | "0.0.0.0" => format!("127.0.0.1:{port}"),
        "[::]" => format!("[::1]:{port}"),
        host => format!("{host}:{port}"),
    }
}

/// Options that select the node to connect to.
#[derive(Debug, Clone, Args)]
pub struct NodeAddress {
    /// Address of the node's gRPC port. If several are given, the first that responds is used [env: DURAMEN_ADDR]
    /// [default: 127.0.0.1:8400].
    #[arg(help_heading = CONNECTION_HEADING, long, visible_alias = "rpc-addr", value_name = "HOST:PORT", value_delimiter = ',')]
    addr: Vec<String>,
    /// The address that responded.
    #[arg(skip)]
    connected_address: OnceLock<String>,
    #[command(flatten)]
    secure: secure::ClientArgs,
}

impl NodeAddress {
    /// Creates a `NodeAddress` with a single address.
    pub fn one(addr: String, secure: secure::ClientArgs) -> Self {
        Self { addr: vec![addr], connected_address: OnceLock::new(), secure }
    }

    /// Like [`NodeAddress::client`], but returns an `Observer` for inspecting the node.
    pub async fn connect(&self) -> Result<Observer, Failure> {
        Ok(self.client().await?.observer())
    }

    /// Connects to the first node that responds, even if that node is unhealthy. The commands that use this method
    /// inspect a single node, so they must not skip an unhealthy one.
    pub async fn client(&self) -> Result<Client, Failure> {
        self.client_with(&self.options()?).await
    }

    /// Like [`NodeAddress::client`], but reuses the credentials in `options`. Credentials may come from a pipe, which
    /// can be read only once.
    pub async fn client_with(&self, options: &ClientOptions) -> Result<Client, Failure> {
        let mut failed = None;
        let mut addresses = addresses(&self.addr).into_iter().peekable();
        while let Some(address) = addresses.next() {
            match Client::connect(&address, options.clone()).await {
                Ok(client) if addresses.peek().is_some() && is_unresponsive(&client).await => {
                    eprintln!("note: {address} does not respond; trying the next address");
                }
                Ok(client) => {
                    self.connected_address.get_or_init(|| address);
                    return Ok(client);
                }
                Err(error) if error.turned_away().is_some() => return Err(error.into()),
                Err(error) => failed = Some(error),
            }
        }
        Err(failed.expect("there is at least one address").into())
    }

    /// Returns the client options, including the command's credentials, for connecting to any node.
    pub fn options(&self) -> Result<ClientOptions, Failure> {
        self.secure.options()
    }

    /// Returns the address of the connected node, or the first address to try if no connection has been made yet.
    pub fn address(&self) -> String {
        self.connected_address
            .get()
            .cloned()
            .unwrap_or_else(|| addresses(&self.addr).swap_remove(0))
    }

    /// Runs `attempt` at the first reachable node, and after a failure at each further one. If all fail, returns the first
    /// failure.
    pub async fn at_first_usable<T>(
        &self,
        attempt: impl AsyncFn(&Self) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let first_failure = match attempt(self).await {
            Ok(done) => return Ok(done),
            Err(failure) => failure,
        };
        let mut remaining = self.remaining();
        while let Some(next) = remaining {
            if let Ok(done) = attempt(&next).await {
                return Ok(done);
            }
            remaining = next.remaining();
        }
        Err(first_failure)
    }

    /// Returns the addresses that follow the connected node's address in the list, or `None` if there are none.
    fn remaining(&self) -> Option<Self> {
        let reached = self.connected_address.get()?;
        let given = addresses(&self.addr).into_iter();
        let addr: Vec<_> = given.skip_while(|address| address != reached).skip(1).collect();
        let secure = self.secure.clone();
        (!addr.is_empty()).then(|| Self { addr, connected_address: OnceLock::new(), secure })
    }

    /// Fails if several addresses are given. Commands that change a single node call this first.
    pub fn require_single_address(&self) -> Result<(), Failure> {
        let addresses = addresses(&self.addr);
        if addresses.len() == 1 {
            return Ok(());
        }
        let error =
            format!("{} nodes are given, but this command changes only one", addresses.len());
        Err(Failure::new(FailureClass::BadInput, error).cause(addresses.join(", ")).advice(
            format!(
                "name one of them, for example --addr {}; `duramen cluster status` lists all nodes",
                addresses[0]
            ),
        ))
    }
}

/// Returns whether a node accepts connections but does not respond, as a frozen process does. An error counts as a
/// response.
///
/// The probe uses the health service, because a node that is starting or cut off from its cluster makes other requests
/// wait.
async fn is_unresponsive(client: &Client) -> bool {
    const PROBE_TIMEOUT: Duration = Duration::from_millis(1500);
    tokio::time::timeout(PROBE_TIMEOUT, client.is_ready()).await.is_err()
}

/// The location of a node's data. The node does not have to be running.
#[derive(Debug, Args)]
pub struct DataDirectoryArgs {
    /// The node's data directory [default: the one that `duramen serve` would use].
    #[arg(long, value_name = "DIR", value_parser = path::path())]
    pub data_dir: Option<PathBuf>,
}

impl DataDirectoryArgs {
    /// Returns the data directory, from the flag or else from the node's settings.
    pub fn path(&self) -> Result<PathBuf, Failure> {
        Ok(match &self.data_dir {
            Some(named) => named.clone(),
            None => SettingSources::gather(Vec::new(), None)?.data_dir()?,
        })
    }
}

/// Options that select the cluster to connect to.
#[derive(Debug, Clone, Args)]
pub struct ClusterAddress {
    /// gRPC addresses of one or more cluster nodes; the others are discovered automatically. If several are given, the
    /// first node that can serve requests is used [env: DURAMEN_ADDR] [default: 127.0.0.1:8400].
    #[arg(
        help_heading = CONNECTION_HEADING,
        long,
        visible_alias = "rpc-addr",
        value_name = "HOST:PORT[,HOST:PORT...]",
        value_delimiter = ','
    )]
    addr: Vec<String>,
    /// Print a line on standard error when the command stops using an unreachable node, and when it
    /// tries that node again.
    #[arg(help_heading = CONNECTION_HEADING, long)]
    verbose: bool,
    #[command(flatten)]
    secure: secure::ClientArgs,
}

impl ClusterAddress {
    /// Keeps only the first address.
    pub fn keep_first(&mut self) {
        self.addr = addresses(&self.addr);
        self.addr.truncate(1);
    }

    /// Falls back to the node's certificate if the TLS directory has none for a client.
    pub(crate) fn allowing_node_certificate(self) -> Self {
        Self { secure: self.secure.allowing_node_certificate(), ..self }
    }

    /// Asks the nodes to record the appends of this command in their audit logs.
    pub fn request_audit(&mut self) {
        self.secure.is_audited = true;
    }

    /// Reads the password or token now, which may prompt the user.
    pub fn read_password(&self) -> Result<(), Failure> {
        self.secure.bearer().map(drop)
    }

    /// Connects to the first address without sending a request.
    pub async fn first(&self) -> Result<Client, Failure> {
        let address = addresses(&self.addr).swap_remove(0);
        Ok(Client::connect(&address, self.secure.options()?).await?)
    }

    /// Connects to the first node that can serve requests. If none can, connects to the healthiest node that responds.
    /// All commands that operate on a cluster connect through this method.
    pub async fn connect(&self, traceparent: Option<String>) -> Result<ClusterClient, Failure> {
        let addresses = addresses(&self.addr);
        let on_change = self.verbose.then(|| {
            BreakerListener::by(|address, from, to| {
                eprintln!("the circuit breaker for {address} changed from {from} to {to}");
            })
        });
        let client = self.secure.options()?;
        let options = ClusterOptions { told: on_change, client, ..ClusterOptions::default() };
        let cluster = ClusterClient::connect_to_fit_node(&addresses, options, traceparent).await?;
        // Connecting fetches the cluster's node list. An empty list may mean that the user gave an HTTP port by
        // mistake.
        if cluster.knows_no_node()
            && let Some(failure) = wrong_port::http_port(&addresses).await
        {
            return Err(failure);
        }
        Ok(cluster)
    }

    /// Returns the addresses that the user gave, and the connection options. The addresses are reordered so that a node
    /// that can serve requests comes first.
    ///
    /// This is for commands that open their own connections, and that report the error themselves if no node is
    /// reachable.
    pub async fn nodes(&self) -> Result<(Vec<String>, ClientOptions), Failure> {
        let options = self.options()?;
        let mut addresses = addresses(&self.addr);
        if addresses.len() > 1
            && let Ok(cluster) = self.connect(None).await
        {
            addresses = cluster.given_addresses();
        }
        Ok((addresses, options))
    }

    /// Returns the client options, including the command's credentials, for connecting to any node.
    pub fn options(&self) -> Result<ClientOptions, Failure> {
        self.secure.options()
    }

    /// Connects to the node at `address`, with the credentials that the command was given.
    pub async fn connect_to(&self, address: &str) -> Result<Client, Failure> {
        Ok(Client::connect(address, self.secure.options()?).await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flag_wins_over_the_clients_variable_and_that_over_the_servers() {
        let of = |flag: &[&str], variables: &[(&str, &str)]| {
            let flag: Vec<String> = flag.iter().map(ToString::to_string).collect();
            addresses_of(&flag, |name| {
                let found = variables.iter().find(|(known, _)| *known == name);
                found.map(|(_, value)| (*value).to_owned())
            })
        };
        let both = [("DURAMEN_ADDR", "a:1, b:2"), ("DURAMEN_RPC_ADDR", "c:3")];
        assert_eq!(of(&["f:9"], &both), ["f:9"]);
        assert_eq!(of(&[], &both), ["a:1", "b:2"]);
        assert_eq!(of(&[], &[("DURAMEN_ADDR", ""), both[1]]), ["c:3"], "empty says nothing");
        assert_eq!(of(&[], &[("DURAMEN_RPC_ADDR", "127.0.0.1:0")]), [RPC_ADDR_DEFAULT]);
        assert_eq!(of(&[], &[("DURAMEN_RPC_ADDR", "0.0.0.0:8500")]), ["127.0.0.1:8500"]);
        assert_eq!(of(&[], &[]), [RPC_ADDR_DEFAULT]);
    }

    #[test]
    fn an_address_is_taken_as_people_write_it() {
        for (written, meant) in [
            ("n1:9", "n1:9"),
            (":8400", "127.0.0.1:8400"),
            ("http://127.0.0.1:8400/", "127.0.0.1:8400"),
            ("n1.example.net", "n1.example.net:8400"),
            ("[::]:7", "[::1]:7"),
            ("[fe80::1]", "[fe80::1]:8400"),
            ("[fe80::1]:5", "[fe80::1]:5"),
        ] {
            assert_eq!(address(written), meant, "{written}");
        }
    }
}
