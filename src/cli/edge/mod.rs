//! `duramen edge`: an HTTP cache in front of an origin server. It reads requests to purge URLs from a topic.

mod purges;

use super::serve;
use bytes::Bytes;
use clap::{Args, Subcommand};
use duramen_commands::support::path::path;
use duramen_commands::support::shape::OutputFormatArgs;
use duramen_commands::support::table::{align, time_ms};
use duramen_commands::{Failure, FailureClass, block_on};
use duramen_edge::{CacheListing, EdgeCache, LIST_PATH};
use duramen_http_client::{HttpTransportError, SingleHostHttpClient};
use duramen_model::{SystemClock, format_size, with_causes};
use duramen_net::drain::GracefulShutdownSignal;
use duramen_net::listener::listen;
use duramen_ops::logger;
use duramen_ops::settings::{ByteSize, LoggerSettings};
use duramen_ops::signals::{SignalAction as Asked, UnixSignalListener};
use http::{Request, Uri};
use http_body_util::{BodyExt, Empty};
use purges::{CachePurgeConsumer, CachePurgeTopicArgs, PurgeArgs};
use slog::{Logger, info};
use std::error::Error;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// The default listen address of an edge cache.
const LISTEN_DEFAULT: &str = "127.0.0.1:8088";
/// The timeout for fetching the list of entries from a running edge cache.
const LIST_TIMEOUT: Duration = Duration::from_secs(10);

/// Arguments of `duramen edge`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct EdgeArgs {
    #[command(subcommand)]
    action: Option<EdgeSubcommand>,
    /// The origin server whose responses are cached, for example http://127.0.0.1:3000 or https://www.example.com.
    #[arg(long, value_name = "URL", value_parser = parse_origin, required = true)]
    origin: Option<Uri>,
    /// The CA that signed the certificate of an https:// origin [default: the CAs that this machine
    /// trusts].
    #[arg(long, value_name = "FILE", value_parser = path())]
    origin_ca: Option<PathBuf>,
    /// Address to listen on; port 0 chooses a free port. Clients need neither certificates nor tokens.
    #[arg(long, value_name = "HOST:PORT", default_value = LISTEN_DEFAULT)]
    listen: SocketAddr,
    /// Memory limit for cached responses.
    #[arg(long, value_name = "SIZE", default_value = "256MiB")]
    capacity: ByteSize,
    #[command(flatten)]
    purges: CachePurgeTopicArgs,
}

#[derive(Debug, Subcommand)]
enum EdgeSubcommand {
    /// Remove the cached responses for a URL from all edge caches.
    Purge(Box<PurgeArgs>),
    /// List the contents of an edge cache on this machine.
    Ls(EdgeListArgs),
}

#[derive(Debug, Args)]
struct EdgeListArgs {
    /// Address of the edge cache.
    #[arg(long, value_name = "HOST:PORT", default_value = LISTEN_DEFAULT)]
    listen: SocketAddr,
    #[command(flatten)]
    shape: OutputFormatArgs,
}

fn parse_origin(text: &str) -> Result<Uri, &'static str> {
    let is_origin = |uri: &Uri| {
        matches!(uri.scheme_str(), Some("http" | "https"))
            && uri.path_and_query().is_none_or(|path| path == "/")
            && uri.authority().is_some_and(|authority| !authority.as_str().contains('@'))
    };
    let uri = text.parse().ok().filter(is_origin);
    uri.ok_or("expected http:// or https:// with a host and no path, such as http://127.0.0.1:3000")
}

/// Runs the given subcommand. If there is none, runs an edge cache until it receives a signal. This function blocks.
pub fn run(args: EdgeArgs) -> Result<(), Failure> {
    match args.action {
        Some(EdgeSubcommand::Purge(purge)) => block_on(purges::purge(*purge)),
        Some(EdgeSubcommand::Ls(EdgeListArgs { listen, shape })) => {
            shape.print(&block_on(fetch_listing(listen))?, as_table)
        }
        None => {
            let clock = Arc::new(SystemClock::new());
            let (logger, handle) = logger::start(&LoggerSettings::default(), clock);
            serve::raise_open_files(&logger);
            let outcome = block_on(serve_clients(args, &logger));
            // Flush the logger, so that its remaining lines appear before any error that the command prints.
            drop(handle);
            outcome
        }
    }
}

#[allow(clippy::disallowed_methods, reason = "an edge has no supervision tree")]
async fn serve_clients(args: EdgeArgs, logger: &Logger) -> Result<(), Failure> {
    let EdgeArgs { origin, origin_ca, listen: address, capacity, purges, .. } = args;
    let mut signals = UnixSignalListener::listen()
        .map_err(|error| Failure::io("cannot listen for signals", &error))?;
    let address_of_origin = origin.expect("clap requires --origin");
    let origin = SingleHostHttpClient::new(address_of_origin.clone(), origin_ca.as_deref())
        .map_err(|error| {
            let file = origin_ca.as_ref().map(|file| format!(" from {}", file.display()));
            let what = format!("cannot read the CA certificates{}", file.unwrap_or_default());
            Failure::io(what, &error).advice(
                "give the PEM file of the CA that signed the origin's certificate as --origin-ca",
            )
        })?;
    let socket = listen(address).map_err(|error| cannot_listen(address, &error))?;
    let address = socket.local_addr().unwrap_or(address);
    let clock = Arc::new(SystemClock::new());
    let edge = Arc::new(EdgeCache::new(origin, capacity.bytes(), clock, logger.clone()));
    // Start following the purge topic before the first response is cached, so that no purge of a cached response is
    // missed.
    let follower = CachePurgeConsumer::begin(purges, logger.clone()).await;
    tokio::spawn(follower.follow(Arc::clone(&edge)));
    info!(logger, "ready"; "listen" => %address, "origin" => %address_of_origin);
    let (switch, drain) = GracefulShutdownSignal::channel();
    let mut serving = pin!(edge.serve(socket, drain));
    loop {
        tokio::select! {
            ended = &mut serving => {
                return ended.map_err(|error| Failure::io("cannot accept connections", &error));
            }
            asked = signals.next() => match asked {
                Asked::Drain(_) => switch.begin(),
                Asked::LeaveNow(signal) => {
                    let error = "stopped before all responses were sent";
                    return Err(Failure::new(FailureClass::Signal(signal), error));
                }
                Asked::Reload | Asked::DumpTree | Asked::ReopenFiles => {}
            },
        }
    }
}

fn cannot_listen(address: SocketAddr, error: &std::io::Error) -> Failure {
    let failure = Failure::io(format!("cannot listen at {address}"), error)
        .advice("choose another address with --listen HOST:PORT (port 0 takes a free one)");
    match error.kind() {
        ErrorKind::AddrInUse => Failure { class: FailureClass::Unavailable, ..failure },
        _ => failure,
    }
}

async fn fetch_listing(address: SocketAddr) -> Result<CacheListing, Failure> {
    let failed = |cause: String| {
        Failure::new(FailureClass::Unavailable, format!("no edge responds at {address}"))
            .cause(cause)
            .advice("give the address of an edge on this machine as --listen HOST:PORT")
    };
    let uri = Uri::try_from(format!("http://{address}")).expect("an address is a host and a port");
    let edge = SingleHostHttpClient::new(uri, None).map_err(|error| failed(error.to_string()))?;
    let body = Empty::<Bytes>::new().map_err(|never| match never {}).boxed_unsync();
    let request = Request::get(LIST_PATH).body(body).expect("it is a path");
    let response = edge.send_request(request, LIST_TIMEOUT).await;
    // Show the underlying cause. The message of `HttpTransportError` speaks of an origin server, but this request goes to the
    // edge cache.
    let cause =
        |error: HttpTransportError| error.source().map_or_else(|| error.to_string(), with_causes);
    let response = response.map_err(|error| failed(cause(error)))?;
    let body = response.collect().await.map_err(|error| failed(error.to_string()))?.to_bytes();
    serde_json::from_slice(&body).map_err(|_| failed("another program is listening there".into()))
}

fn as_table(listing: &CacheListing) -> String {
    let heads = ["URL", "BYTES", "AGE", "FRESH FOR", "HITS", "HOST"].map(str::to_owned).to_vec();
    let seconds = |count: u64| match count {
        0..60 => format!("{count} s"),
        _ => time_ms(Some(count.saturating_mul(1000))),
    };
    let rows = listing.entries.iter().map(|entry| {
        let age = seconds(entry.age_s);
        let fresh_for = seconds(entry.fresh_for_s);
        let bytes = format_size(entry.bytes as u64);
        vec![entry.url.clone(), bytes, age, fresh_for, entry.hits.to_string(), entry.host.clone()]
    });
    let mut text = align(&std::iter::once(heads).chain(rows).collect::<Vec<_>>());
    if listing.left_out > 0 {
        text.push_str(&format!("… and {} more\n", listing.left_out));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_origin_is_a_scheme_and_a_host() {
        for good in ["http://127.0.0.1:3000", "https://www.example.com/", "http://[::1]:80"] {
            assert!(parse_origin(good).is_ok(), "{good}");
        }
        for bad in ["127.0.0.1:3000", "ftp://a", "http://a/b", "http://a?b", "http://a:b@c", ""] {
            assert!(parse_origin(bad).is_err(), "{bad}");
        }
    }
}
