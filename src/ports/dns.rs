//! The DNS port and its file of DNS records. The file is read at startup, and again whenever it changes.

use super::{BoundFrontendPort, FrontendDeps, FrontendPortDefinition, NodeBackend, NodeError};
use arc_swap::ArcSwap;
use duramen_frontends::dns::{DnsFrontend, DnsLimits, DnsRecordFile, PROTOCOL};
use duramen_guards::tls::FileStamp;
use duramen_net::listener;
use duramen_ops::settings::{DnsSettings, Settings};
use duramen_runtime::tree::task;
use slog::{Logger, error, info, o, warn};
use std::fs;
use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The interval at which the file of DNS records is checked for changes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of warnings that are logged about lines in the file of DNS records.
const WARNINGS_MAX: usize = 10;
/// The maximum number of attempts to find a port that is free for both UDP and TCP.
const PORT_TRIES: u32 = 16;

pub(super) static PORT: FrontendPortDefinition = FrontendPortDefinition {
    section: "dns",
    title: "DNS",
    protocol: &PROTOCOL,
    serves_probes: false,
    connections_max: |_| None,
    open,
};

fn open(settings: &Settings) -> Result<Option<BoundFrontendPort>, NodeError> {
    let Some(addr) = settings.dns.addr else { return Ok(None) };
    let file = settings.dns.records.clone().map(|path| (FileStamp::of(&path), path));
    let records = Arc::new(ArcSwap::from_pointee(load_records(&settings.dns)?));
    let (tcp, udp) = bind_sockets(addr).map_err(|source| PORT.cannot_listen(addr, source))?;
    let build = |context: &FrontendDeps, backend| {
        if let Some((seen, path)) = file {
            let records = Arc::clone(&records);
            let logger = context.logger.new(o!("actor" => "node/dns-records"));
            log_warnings(&records.load(), &path, &logger);
            task::spawn(&context.root, "dns-records", move || {
                watch(path.clone(), seen, Arc::clone(&records), logger.clone())
            });
        }
        (frontend(context, backend, records), Arc::new(udp))
    };
    Ok(Some(BoundFrontendPort::new(tcp, build, |(frontend, udp), tcp, drain| async move {
        frontend.serve(tcp, udp.try_clone()?, drain).await
    })))
}

fn frontend(
    context: &FrontendDeps,
    backend: NodeBackend,
    records: Arc<ArcSwap<DnsRecordFile>>,
) -> DnsFrontend {
    let Settings { dns, shutdown, .. } = &*context.settings;
    let limits = DnsLimits { queries_per_second: dns.queries_per_second, grace: shutdown.grace };
    DnsFrontend {
        backend,
        control: Arc::clone(&context.admin.view.control),
        directory: context.admin.directory.clone(),
        records,
        upstream: dns.upstream,
        open_recursion: dns.open_recursion,
        faults: context.faults.dns.clone(),
        limits,
    }
}

/// Reads the configured file of DNS records. Blocks briefly on disk I/O.
///
/// # Errors
/// The file cannot be read, or has a line that cannot be used.
pub fn load_records(settings: &DnsSettings) -> Result<DnsRecordFile, NodeError> {
    let Some(file) = &settings.records else { return Ok(DnsRecordFile::default()) };
    read(file).map_err(|cause| NodeError::DnsRecords { file: file.clone(), cause })
}

async fn watch(
    path: PathBuf,
    mut seen: Option<FileStamp>,
    records: Arc<ArcSwap<DnsRecordFile>>,
    logger: Logger,
) {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let now = FileStamp::of(&path);
        if now == seen {
            continue;
        }
        seen = now;
        let step = task::TracedTaskStep::named("LoadRecords");
        let loaded = read(&path);
        step.end(loaded.is_ok());
        match loaded {
            Ok(changed) => {
                log_warnings(&changed, &path, &logger);
                records.store(Arc::new(changed));
                info!(logger, "the DNS records were read again"; "file" => %path.display());
            }
            Err(cause) => error!(logger, "the DNS records have changed and cannot be used; the \
                 previous ones stay in force"; "file" => %path.display(), "error" => cause),
        }
    }
}

fn log_warnings(records: &DnsRecordFile, path: &Path, logger: &Logger) {
    let all = records.warnings();
    for warning in all.iter().take(WARNINGS_MAX) {
        warn!(logger, "a line of the record file is probably a mistake"; "file" => %path.display(),
            "warning" => %warning, "warnings" => all.len());
    }
}

#[allow(clippy::disallowed_methods, reason = "the edge where the record file is read")]
fn read(path: &Path) -> Result<DnsRecordFile, String> {
    let text =
        fs::read(path).and_then(duramen_model::text_of).map_err(|error| error.to_string())?;
    DnsRecordFile::parse(&text).map_err(|error| error.to_string())
}

/// Binds a TCP and a UDP socket to the same port.
fn bind_sockets(addr: SocketAddr) -> io::Result<(TcpListener, UdpSocket)> {
    let open = || {
        let tcp = listener::listen(addr)?;
        let udp = UdpSocket::bind(tcp.local_addr()?)?;
        Ok((tcp, udp))
    };
    let tries = if addr.port() == 0 { PORT_TRIES } else { 1 };
    (1..tries).find_map(|_| open().ok()).map_or_else(open, Ok)
}
