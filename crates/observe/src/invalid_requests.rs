//! Tracks a bounded number of clients that send invalid requests, each with a count and its latest rejection reason.

use duramen_model::escape::one_line;
use duramen_model::{Clock, LogThrottle};
use parking_lot::Mutex;
use slog::{Logger, debug, warn};
use std::collections::HashMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of tracked clients. A new client evicts the one whose last invalid request is oldest.
const CLIENTS_MAX: usize = 64;
/// The minimum interval between log lines about one client. In between, its invalid requests are only counted.
const CLIENT_LOG_INTERVAL: Duration = Duration::from_secs(10);
/// The minimum interval between log lines across all clients. With only a per-client limit, many clients together could
/// flood the log.
const LOG_INTERVAL: Duration = Duration::from_secs(1);
/// The length, in characters, to which the reason for rejecting a request is truncated.
const REASON_CHARS_MAX: usize = 200;

/// The invalid requests of one client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientInvalidRequestStats {
    /// The client's address, with the port of its last connection. Clients are distinguished by IP address only.
    pub peer: SocketAddr,
    /// The number of the client's requests that were rejected as invalid.
    pub requests: u64,
    /// The monotonic time of the first invalid request.
    pub since: Duration,
    /// The monotonic time of the last invalid request.
    pub last: Duration,
    /// The reason that the last request was rejected.
    pub reason: String,
}

#[derive(Debug)]
struct MisbehavingClient {
    invalid: ClientInvalidRequestStats,
    /// Limits the rate of log lines about this client.
    last_logged: LogThrottle,
    unlogged: u64,
}

#[derive(Debug, Default)]
struct MisbehavingClientTable {
    known: HashMap<IpAddr, MisbehavingClient>,
    /// Limits the rate of log lines about all clients together.
    last_logged: LogThrottle,
    /// The number of invalid requests of all clients since the last log line.
    unlogged: u64,
}

/// Counts invalid requests by client, and logs them at a limited rate.
pub struct InvalidRequestLog {
    clock: Arc<dyn Clock>,
    logger: Logger,
    clients: Mutex<MisbehavingClientTable>,
}

impl InvalidRequestLog {
    /// Creates an empty tracker that writes its warnings to `logger`.
    pub fn new(clock: Arc<dyn Clock>, logger: Logger) -> Arc<Self> {
        Arc::new(Self { clock, logger, clients: Mutex::default() })
    }

    /// Records that a request from the client `peer` was rejected as invalid because of `reason`.
    pub fn note(&self, peer: SocketAddr, reason: &str) {
        let now = self.clock.monotonic();
        let reason: String = reason.chars().take(REASON_CHARS_MAX).collect();
        let reason = one_line(&reason).into_owned();
        debug!(self.logger, "invalid request"; "peer" => %peer, "reason" => &reason);
        let mut clients = self.clients.lock();
        let MisbehavingClientTable { known, last_logged, unlogged } = &mut *clients;
        let client = peer.ip().to_canonical();
        if known.len() >= CLIENTS_MAX && !known.contains_key(&client) {
            let quiet = known.iter().min_by_key(|(_, known)| known.invalid.last);
            if let Some(quiet) = quiet.map(|(client, _)| *client) {
                known.remove(&quiet);
            }
        }
        let entry = known.entry(client).or_insert_with(|| MisbehavingClient {
            invalid: ClientInvalidRequestStats {
                peer,
                requests: 0,
                since: now,
                last: now,
                reason: String::new(),
            },
            last_logged: LogThrottle::default(),
            unlogged: 0,
        });
        entry.invalid.peer = peer;
        entry.invalid.requests += 1;
        entry.invalid.last = now;
        entry.unlogged += 1;
        *unlogged += 1;
        if entry.last_logged.is_due(now, CLIENT_LOG_INTERVAL) && last_logged.take(now, LOG_INTERVAL)
        {
            warn!(self.logger, "a client sends invalid requests"; "peer" => %peer,
                "requests" => entry.unlogged, "reason" => &reason,
                "untold_of_others" => unlogged.saturating_sub(entry.unlogged));
            entry.last_logged.tell(now);
            entry.unlogged = 0;
            *unlogged = 0;
        }
        entry.invalid.reason = reason;
    }

    /// Returns all tracked clients, the most recent first.
    pub fn list(&self) -> Vec<ClientInvalidRequestStats> {
        let clients = self.clients.lock();
        let mut list: Vec<_> = clients.known.values().map(|known| known.invalid.clone()).collect();
        list.sort_unstable_by_key(|invalid| std::cmp::Reverse(invalid.last));
        list
    }
}

impl fmt::Debug for InvalidRequestLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "InvalidRequestLog({})", self.list().len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_model::{ManualClock, Timestamp};
    use slog::{Drain, Level, OwnedKVList, Record, o};
    use std::convert::Infallible;
    use std::sync::atomic::{AtomicUsize, Ordering};

    /// Counts warnings.
    #[derive(Default)]
    struct WarningCounter(AtomicUsize);

    impl Drain for WarningCounter {
        type Ok = ();
        type Err = Infallible;

        fn log(&self, record: &Record<'_>, _: &OwnedKVList) -> Result<(), Infallible> {
            let is_one = record.level() == Level::Warning;
            self.0.fetch_add(usize::from(is_one), Ordering::Relaxed);
            Ok(())
        }
    }

    fn noted() -> (Arc<InvalidRequestLog>, Arc<ManualClock>, Arc<WarningCounter>) {
        let clock = Arc::new(ManualClock::at(Timestamp(0)));
        let warnings = Arc::<WarningCounter>::default();
        let logger = Logger::root(Arc::clone(&warnings), o!());
        (InvalidRequestLog::new(Arc::clone(&clock) as _, logger), clock, warnings)
    }

    fn peer(host: u8, port: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, host], port))
    }

    #[test]
    fn a_client_is_remembered_with_its_last_reason_and_the_quietest_makes_room() {
        let (log, clock, _) = noted();
        log.note(peer(1, 1), "first");
        log.note(peer(1, 1), "second");
        let list = log.list();
        assert_eq!((list[0].requests, list[0].reason.as_str()), (2, "second"));
        for host in 2..=(CLIENTS_MAX as u8 + 1) {
            clock.advance(Duration::from_millis(1));
            log.note(peer(host, 1), "x");
        }
        let list = log.list();
        assert_eq!(list.len(), CLIENTS_MAX);
        assert!(list.iter().all(|invalid| invalid.peer != peer(1, 1)), "the quietest went");
        assert_eq!(list[0].peer, peer(CLIENTS_MAX as u8 + 1, 1), "the newest comes first");
    }

    #[test]
    fn a_client_that_reconnects_for_each_mistake_is_one_client_and_logged_once() {
        let (log, _, warnings) = noted();
        for port in 1..=500 {
            log.note(peer(1, port), "x");
        }
        let list = log.list();
        assert_eq!((list.len(), list[0].requests, list[0].peer), (1, 500, peer(1, 500)));
        assert_eq!(warnings.0.load(Ordering::Relaxed), 1);
    }

    #[test]
    fn many_clients_at_once_are_a_line_a_second() {
        let (log, clock, warnings) = noted();
        for round in 1..=3 {
            for host in 1..=20 {
                log.note(peer(host, 1), "x");
            }
            assert_eq!(warnings.0.load(Ordering::Relaxed), round);
            clock.advance(LOG_INTERVAL);
        }
    }

    #[test]
    fn a_reason_moves_no_cursor() {
        let (log, _, _) = noted();
        log.note(peer(1, 1), "\x1b[2Jtwo\nlines");
        assert_eq!(log.list()[0].reason, "\\u{1b}[2Jtwo\\nlines");
    }
}
