//! Exit reasons, and the panic hook that captures the location and backtrace, which unwinding would otherwise lose.

use duramen_model::Disposition;
use std::any::Any;
use std::backtrace::Backtrace;
use std::cell::{Cell, RefCell};
use std::fmt;
use std::sync::{Arc, Once};
use std::time::Duration;

/// The reason that an actor or a supervisor exited.
#[derive(Debug, Clone, PartialEq)]
pub enum ExitReason {
    /// The actor stopped by itself or on request.
    Normal,
    /// A handler, a future, the factory or a destructor panicked.
    Panic {
        /// The panic message.
        message: String,
        /// The location of the panic, as `file:line:column`.
        location: String,
        /// The backtrace. Resolving it is slow, so that happens only when it is displayed.
        backtrace: Option<PanicTrace>,
    },
    /// The actor reported that it cannot continue.
    Failed {
        /// A description of the failure.
        reason: String,
        /// Whether a restart may help ([`Disposition::RebuildActor`]) or not
        /// ([`Disposition::Quarantine`]).
        disposition: Disposition,
    },
    /// The actor was aborted, or its thread exited.
    Killed,
    /// The actor made no progress although it had work to do.
    Hung {
        /// The time since the actor last made progress.
        silent_for: Duration,
    },
    /// The actor's thread was abandoned because another actor on that thread hung.
    Abandoned,
}

impl ExitReason {
    /// Returns whether this is a crash, meaning anything but a normal exit.
    pub fn is_crash(&self) -> bool {
        *self != Self::Normal
    }

    /// All names that [`ExitReason::kind`] can return.
    pub const KINDS: [&'static str; 6] =
        ["normal", "panic", "failed", "killed", "hung", "abandoned"];

    /// Returns the name of this kind of exit, as used in reports.
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Normal => "normal",
            Self::Panic { .. } => "panic",
            Self::Failed { .. } => "failed",
            Self::Killed => "killed",
            Self::Hung { .. } => "hung",
            Self::Abandoned => "abandoned",
        }
    }

    /// Returns whether the actor has asked to be quarantined, because a restart would not help or would hide damage.
    pub fn forbids_restart(&self) -> bool {
        matches!(self, Self::Failed { disposition: Disposition::Quarantine, .. })
    }
}

impl fmt::Display for ExitReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Normal => f.write_str("ended normally"),
            Self::Panic { message, location, .. } if location.is_empty() => {
                write!(f, "panicked: {message}")
            }
            Self::Panic { message, location, .. } => write!(f, "panicked at {location}: {message}"),
            Self::Failed { reason, .. } => write!(f, "failed: {reason}"),
            Self::Killed => f.write_str("killed"),
            Self::Hung { silent_for } => write!(f, "hung: no progress for {silent_for:?}"),
            Self::Abandoned => f.write_str("abandoned with its thread"),
        }
    }
}

/// A backtrace that is resolved only when it is displayed. All values compare equal, because the panic's location
/// already identifies its origin.
#[derive(Clone)]
pub struct PanicTrace(Arc<Backtrace>);

impl PartialEq for PanicTrace {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl fmt::Display for PanicTrace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Debug for PanicTrace {
    /// Prints only the type's name, because resolving the backtrace would make debug output of an exit reason slow.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PanicTrace")
    }
}

struct PanicOrigin {
    location: String,
    backtrace: PanicTrace,
}

thread_local! {
    /// The number of nested `contain` calls on this thread. The panic hook uses it to recognise supervised code.
    static SUPERVISED: Cell<u32> = const { Cell::new(0) };
    static LAST: RefCell<Option<PanicOrigin>> = const { RefCell::new(None) };
}

/// Installs the panic hook, once per process. The hook records panics in supervised code so that the tree can log each
/// of them once. It passes all other panics to the previous hook.
pub(super) fn install_hook() {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            if SUPERVISED.get() == 0 {
                return before(info);
            }
            let location = info.location().map(ToString::to_string).unwrap_or_default();
            let backtrace = PanicTrace(Arc::new(Backtrace::force_capture()));
            LAST.with_borrow_mut(|last| *last = Some(PanicOrigin { location, backtrace }));
        }));
    });
}

/// Runs supervised code and converts a panic into an exit reason.
///
/// # Errors
/// The panic, as [`ExitReason::Panic`].
pub fn contain<T>(run: impl FnOnce() -> T) -> Result<T, ExitReason> {
    SUPERVISED.set(SUPERVISED.get() + 1);
    // Asserting unwind safety is fine: after a panic, the caller drops the state that the closure touched and never
    // uses it again.
    let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(run));
    SUPERVISED.set(SUPERVISED.get() - 1);
    outcome.map_err(reason_of)
}

fn reason_of(payload: Box<dyn Any + Send>) -> ExitReason {
    let note = LAST.with_borrow_mut(Option::take);
    let message = payload
        .downcast_ref::<&str>()
        .map(|text| (*text).to_owned())
        .or_else(|| payload.downcast_ref::<String>().cloned())
        .unwrap_or_else(|| "a panic whose payload is not text".to_owned());
    // Dropping a panic payload can itself panic. Catch that second panic, and leak its payload to avoid a third.
    if let Err(second) = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| drop(payload))) {
        std::mem::forget(second);
    }
    let (location, backtrace) =
        note.map_or((String::new(), None), |note| (note.location, Some(note.backtrace)));
    ExitReason::Panic { message, location, backtrace }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_contained_panic_keeps_its_text_location_and_backtrace() {
        install_hook();
        let reason = contain(|| panic!("boom {}", 7)).unwrap_err();
        let ExitReason::Panic { message, location, backtrace } = &reason else {
            panic!("not a panic: {reason:?}")
        };
        assert_eq!(message, "boom 7");
        assert!(location.contains(concat!(file!(), ":")), "{location}");
        assert!(backtrace.is_some() && reason.is_crash() && !reason.forbids_restart());
        assert_eq!(contain(|| 3), Ok(3));
    }

    #[test]
    fn only_a_failure_that_says_so_forbids_a_restart() {
        let failed =
            |disposition| ExitReason::Failed { reason: "sync failed".to_owned(), disposition };
        assert!(failed(Disposition::Quarantine).forbids_restart());
        assert!(!failed(Disposition::RebuildActor).forbids_restart());
        assert!(!ExitReason::Normal.is_crash());
    }
}
