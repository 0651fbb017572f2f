//! Settings of children and supervisors. They can be built in a `const`, so that an actor's restart policy can be
//! declared next to the actor.

use std::borrow::Cow;
use std::time::Duration;

/// The kinds of exit after which a child is restarted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Restart {
    /// Always restart.
    Permanent,
    /// Restart after every exit except [`super::ExitReason::Normal`].
    Transient,
    /// Never restart.
    Temporary,
}

/// The restart strategy, which selects the siblings that are restarted when a child crashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Strategy {
    /// Restart no siblings, because the children are independent.
    OneForOne,
    /// Also restart the children that were added later, which depend on the crashed child.
    RestForOne,
    /// Restart all children.
    OneForAll,
}

/// The order in which a supervisor starts and stops children that do not depend on one another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    /// Start the children one at a time, and stop them in reverse order.
    InTurn,
    /// Start and stop the children concurrently. This is meant for many similar children, and applies only to
    /// [`Strategy::OneForOne`].
    Together,
}

/// The restart limit. A supervisor gives up if more than `restarts_max` crashes happen within `window`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Intensity {
    /// The maximum number of restarts that are allowed within `window`.
    pub restarts_max: u32,
    /// The period over which crashes are counted. A child that runs for this long has its backoff reset.
    pub window: Duration,
}

/// The delay before a crashed child restarts. It starts at `min` and doubles with each further crash, up to `max`.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Backoff {
    /// The delay after the first crash.
    pub min: Duration,
    /// The maximum delay.
    pub max: Duration,
    /// The maximum fraction of a delay that is randomly subtracted, from 0 to 1.
    pub jitter: f64,
}

impl Backoff {
    /// The default backoff: 20 ms, doubling up to 5 s, with 20% jitter.
    pub const DEFAULT: Self =
        Self { min: Duration::from_millis(20), max: Duration::from_secs(5), jitter: 0.2 };
}

/// The limit for requests in progress at one actor. Further requests are rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Admission {
    /// The maximum number of admitted requests that await a reply.
    pub messages_max: usize,
    /// The maximum total size in bytes of the admitted requests that await a reply. An idle actor admits one request of
    /// any size.
    pub bytes_max: usize,
}

/// The settings that control how one actor is supervised.
#[derive(Debug, Clone, PartialEq)]
pub struct ChildSpec {
    /// The last segment of the actor's path.
    pub name: Cow<'static, str>,
    /// The kinds of exit after which the actor is restarted.
    pub restart: Restart,
    /// The delay before a restart after a crash.
    pub backoff: Backoff,
    /// The time that the actor has to stop before it is aborted. If it has not exited after the same time again, its
    /// thread is abandoned.
    pub shutdown_grace: Duration,
    /// The time after which an actor that has work but makes no progress counts as hung.
    pub hang_after: Duration,
    /// The limit for requests in progress.
    pub admission: Admission,
    /// The mailbox capacity, beyond which `tell` fails. Messages sent with `complete` are exempt from this limit.
    pub mailbox_len_max: usize,
}

impl ChildSpec {
    /// Creates a spec with the default settings, including the restart policy `Restart::Permanent`.
    pub const fn new(name: &'static str) -> Self {
        Self {
            name: Cow::Borrowed(name),
            restart: Restart::Permanent,
            backoff: Backoff::DEFAULT,
            shutdown_grace: Duration::from_secs(5),
            hang_after: Duration::from_secs(10),
            admission: Admission { messages_max: 4096, bytes_max: 64 << 20 },
            mailbox_len_max: 8192,
        }
    }

    /// Replaces the name, for children that are created at run time.
    #[must_use]
    pub fn named(mut self, name: impl Into<Cow<'static, str>>) -> Self {
        self.name = name.into();
        self
    }
}

/// The action to take when the restart limit is exceeded, or a child reports that a restart would not help.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exhausted {
    /// This supervisor fails, and its parent decides what to do. At the root, the process exits.
    Escalate,
    /// The fault domain is quarantined with a reason until it is released. With [`Strategy::OneForOne`], the domain is
    /// the single child, and crashes are counted per child. Otherwise it is all children. A
    /// [vital](super::Supervisor::vital) child escalates regardless.
    Quarantine,
}

/// The settings of a supervisor.
#[derive(Debug, Clone, PartialEq)]
pub struct SupervisorSpec {
    /// The last segment of the supervisor's path.
    pub name: Cow<'static, str>,
    /// The restart strategy, which selects the siblings that restart when a child crashes.
    pub strategy: Strategy,
    /// The restart limit.
    pub intensity: Intensity,
    /// The action to take when the restart limit is exceeded.
    pub exhausted: Exhausted,
    /// Whether children start and stop sequentially or concurrently.
    pub order: Order,
    /// The delay before the parent restarts this supervisor after an escalation.
    pub backoff: Backoff,
}

impl SupervisorSpec {
    /// Creates a spec with the default settings: at most 3 restarts per minute, and children that start sequentially.
    pub const fn new(name: &'static str, strategy: Strategy, exhausted: Exhausted) -> Self {
        Self {
            name: Cow::Borrowed(name),
            strategy,
            intensity: Intensity { restarts_max: 3, window: Duration::from_secs(60) },
            exhausted,
            order: Order::InTurn,
            backoff: Backoff::DEFAULT,
        }
    }

    /// Returns whether the supervisor's children depend on one another, and are therefore quarantined together.
    pub fn is_one_domain(&self) -> bool {
        self.strategy != Strategy::OneForOne
    }

    /// Replaces the name, for supervisors that are created at run time.
    #[must_use]
    pub fn named(mut self, name: impl Into<Cow<'static, str>>) -> Self {
        self.name = name.into();
        self
    }
}
