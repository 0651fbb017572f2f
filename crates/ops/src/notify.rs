//! Notifications to systemd (`Type=notify-reload`): ready, reloading, stopping, status and watchdog.
//!
//! Notifications are sent only if `NOTIFY_SOCKET` is set. A failure to send one is logged and otherwise ignored,
//! because a node does not depend on a service manager.

use sd_notify::NotifyState;
use slog::{Logger, debug, warn};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

/// Reports the node's state to systemd with `sd_notify`. Does nothing if no service manager started the node.
#[derive(Debug, Clone)]
pub struct ServiceManagerNotifier {
    logger: Logger,
}

impl ServiceManagerNotifier {
    /// Creates a notifier that logs failures to `logger`.
    pub fn new(logger: Logger) -> Self {
        Self { logger }
    }

    /// Reports that the node is ready: recovery is complete and the ports are open. Also completes a reload.
    pub fn ready(&self, status: &str) {
        self.send(&[NotifyState::Ready, NotifyState::Status(status)]);
    }

    /// Reports that a reload has begun. [`ServiceManagerNotifier::ready`] completes it.
    pub fn reloading(&self) {
        // The service manager treats a reload as failed unless the notification includes the reload's start time.
        match NotifyState::monotonic_usec_now() {
            Ok(now) => self.send(&[NotifyState::Reloading, now]),
            Err(error) => {
                warn!(self.logger, "cannot read the clock to report the reload"; "error" => %error)
            }
        }
    }

    /// Reports that the node is stopping.
    pub fn stopping(&self) {
        self.send(&[NotifyState::Stopping]);
    }

    /// Sets the status line for `systemctl status`, such as the progress of recovery.
    pub fn status(&self, status: &str) {
        self.send(&[NotifyState::Status(status)]);
    }

    /// Extends the service manager's startup timeout. Otherwise, a node with a long recovery would be killed and
    /// restarted in an endless loop.
    pub fn extend_start(&self, by: Duration) {
        let micros = u32::try_from(by.as_micros()).unwrap_or(u32::MAX);
        self.send(&[NotifyState::ExtendTimeoutUsec(micros)]);
    }

    /// Returns the interval at which the service manager expects watchdog notifications, if it expects any.
    pub fn watchdog_interval(&self) -> Option<Duration> {
        let mut micros = 0;
        sd_notify::watchdog_enabled(false, &mut micros).then(|| Duration::from_micros(micros))
    }

    /// Sends periodic watchdog notifications to the service manager until the future is dropped. Before each one,
    /// `round_trip` must get a response from the root supervisor, so that a hung node is not reported as healthy.
    /// Returns immediately if the watchdog is not enabled.
    pub async fn feed_watchdog(&self, mut round_trip: impl AsyncFnMut() -> bool) {
        let Some(interval) = self.watchdog_interval() else { return };
        // Notify at a third of the watchdog interval, so that two notifications may be late before the service manager
        // acts.
        let mut ticks = tokio::time::interval(interval / 3);
        loop {
            ticks.tick().await;
            if round_trip().await {
                self.send(&[NotifyState::Watchdog]);
            } else {
                warn!(self.logger, "skipped a watchdog notification: the node's self-check failed");
            }
        }
    }

    fn send(&self, notices: &[NotifyState<'_>]) {
        let socket = std::env::var_os("NOTIFY_SOCKET");
        let abstract_name = socket.as_ref().and_then(|name| name.as_bytes().strip_prefix(b"@"));
        let sent = match abstract_name {
            Some(name) => send_to_abstract(name, notices),
            // Passing `false` keeps `NOTIFY_SOCKET` in the environment, because the next notification needs it too.
            None => sd_notify::notify(false, notices),
        };
        if let Err(error) = sent {
            debug!(self.logger, "the service manager was not notified"; "error" => %error);
        }
    }
}

/// Sends notifications to a Linux abstract socket, which the `sd_notify` crate does not support. Service managers other
/// than systemd may use such a socket, in which case `NOTIFY_SOCKET` starts with `@`.
#[cfg(target_os = "linux")]
fn send_to_abstract(name: &[u8], notices: &[NotifyState<'_>]) -> io::Result<()> {
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::{SocketAddr, UnixDatagram};
    let manager = SocketAddr::from_abstract_name(name)?;
    let text: String = notices.iter().map(|notice| format!("{notice}\n")).collect();
    UnixDatagram::unbound()?.send_to_addr(text.as_bytes(), &manager).map(|_| ())
}

#[cfg(not(target_os = "linux"))]
fn send_to_abstract(_: &[u8], _: &[NotifyState<'_>]) -> io::Result<()> {
    Err(io::Error::other("only Linux has abstract sockets"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(target_os = "linux")]
    fn a_service_manager_on_an_abstract_socket_hears_the_notices() {
        use std::os::linux::net::SocketAddrExt;
        use std::os::unix::net::{SocketAddr, UnixDatagram};
        let name = format!("duramen-test-{}", std::process::id());
        let address = SocketAddr::from_abstract_name(&name).unwrap();
        let manager = UnixDatagram::bind_addr(&address).unwrap();
        let notices = [NotifyState::Ready, NotifyState::Status("serving")];
        send_to_abstract(name.as_bytes(), &notices).unwrap();
        let mut heard = [0; 64];
        let length = manager.recv(&mut heard).unwrap();
        assert_eq!(&heard[..length], b"READY=1\nSTATUS=serving\n");
    }

    #[test]
    fn without_a_service_manager_notices_go_nowhere_and_the_watchdog_asks_for_nothing() {
        let notifier = ServiceManagerNotifier::new(Logger::root(slog::Discard, slog::o!()));
        notifier.ready("serving");
        notifier.reloading();
        notifier.stopping();
        assert_eq!(notifier.watchdog_interval(), None);
    }
}
