//! Settings of children and supervisors. Plain values that can be built
//! in a `const`, so that an actor's policy can be beside the actor.

use std::borrow::Cow;
use std::time::Duration;

/// After which exits a child is restarted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Restart {
    /// Every exit.
    Permanent,
    /// Every exit but [`super::ExitReason::Normal`].
    Transient,
    /// None.
    Temporary,
}

/// Which siblings are restarted when a child crashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Strategy {
    /// None: the children are independent.
    OneForOne,
    /// The children added after it: they depend on it.
    RestForOne,
    /// All.
    OneForAll,
}

/// How a supervisor starts and stops children that do not depend on one another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    /// One after another: forward to start, in reverse to stop.
    InTurn,
    /// All at once. For many like children; only with [`Strategy::OneForOne`].
    Together,
}

/// The restart limit: more than `restarts_max` crashes within `window` are too many.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Intensity {
    /// Restarts allowed within the window.
    pub restarts_max: u32,
    /// The window. A child that runs for this long has its backoff reset.
    pub window: Duration,
}

/// How long a crashed child stays down: `min`, doubled at each further crash, up to `max`.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Backoff {
    /// The wait after the first crash.
    pub min: Duration,
    /// The longest wait.
    pub max: Duration,
    /// The largest share of a wait that is randomly taken off, 0 to 1.
    pub jitter: f64,
}

impl Backoff {
    /// 20 ms, doubled up to 5 s, a fifth of it random.
    pub const DEFAULT: Self =
        Self { min: Duration::from_millis(20), max: Duration::from_secs(5), jitter: 0.2 };
}

/// The limit for requests in progress at one actor. Further requests are rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Admission {
    /// Requests admitted and not yet answered.
    pub messages_max: usize,
    /// Their bytes. One request is admitted to an idle actor whatever its size.
    pub bytes_max: usize,
}

/// The settings of one actor.
#[derive(Debug, Clone, PartialEq)]
pub struct ChildSpec {
    /// The last part of its path.
    pub name: Cow<'static, str>,
    /// After which exits it is restarted.
    pub restart: Restart,
    /// How long it stays down after a crash.
    pub backoff: Backoff,
    /// How long it may take to stop before it is aborted, and again before its thread is abandoned.
    pub shutdown_grace: Duration,
    /// How long it may make no progress although it has work to do.
    pub hang_after: Duration,
    /// The limit for requests in progress.
    pub admission: Admission,
    /// Messages that its mailbox holds before `tell` is rejected; completions are never rejected for this.
    pub mailbox_len_max: usize,
}

impl ChildSpec {
    /// A permanent child with default settings.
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

    /// The same with another name, for children that are created at run time.
    #[must_use]
    pub fn named(mut self, name: impl Into<Cow<'static, str>>) -> Self {
        self.name = name.into();
        self
    }
}

/// What happens when the restart limit is exceeded, or a child reports that a restart would not help.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exhausted {
    /// This supervisor fails, and its parent decides. At the root, the process ends.
    Escalate,
    /// The fault domain is quarantined with a reason, until it is released. With [`Strategy::OneForOne`]
    /// that is the one child (crashes are then counted for each child), else all of them. A
    /// [vital](super::Supervisor::vital) child escalates all the same.
    Quarantine,
}

/// The settings of a supervisor.
#[derive(Debug, Clone, PartialEq)]
pub struct SupervisorSpec {
    /// The last part of its path.
    pub name: Cow<'static, str>,
    /// Which siblings restart when a child crashes.
    pub strategy: Strategy,
    /// The restart limit.
    pub intensity: Intensity,
    /// What happens when it is exceeded.
    pub exhausted: Exhausted,
    /// How children start and stop.
    pub order: Order,
    /// How long this supervisor stays down after it escalated and its parent restarts it.
    pub backoff: Backoff,
}

impl SupervisorSpec {
    /// A supervisor with default settings: 3 restarts a minute, in turn.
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

    /// Whether its children depend on one another, and so are quarantined together.
    pub fn is_one_domain(&self) -> bool {
        self.strategy != Strategy::OneForOne
    }

    /// The same with another name, for supervisors that are created at run time.
    #[must_use]
    pub fn named(mut self, name: impl Into<Cow<'static, str>>) -> Self {
        self.name = name.into();
        self
    }
}
