//! Counts panics in memberlist's background tasks, so that the membership actor can restart gossip. The async runtime
//! swallows such panics, but memberlist's state cannot be trusted after one.

use std::sync::Once;
use std::sync::atomic::{AtomicU64, Ordering};

static PANIC_COUNT: AtomicU64 = AtomicU64::new(0);

/// Returns the number of panics in memberlist in this process so far.
pub fn count() -> u64 {
    PANIC_COUNT.load(Ordering::Relaxed)
}

/// Installs the counting panic hook, once per process. Every panic is still passed to the previous hook.
pub fn install_counting_hook() {
    static INSTALL_HOOK: Once = Once::new();
    INSTALL_HOOK.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            if info.location().is_some_and(|location| is_memberlist(location.file())) {
                PANIC_COUNT.fetch_add(1, Ordering::Relaxed);
            }
            before(info);
        }));
    });
}

/// Whether a source file belongs to the memberlist crate. duramen's own gossip code does not count, because the
/// supervisor already sees its panics.
fn is_memberlist(file: &str) -> bool {
    file.contains("/memberlist-")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_librarys_own_files_count() {
        assert!(is_memberlist("/root/.cargo/registry/src/x/memberlist-core-0.8.5/src/state.rs"));
        assert!(!is_memberlist("src/actors/membership/gossip.rs"));
    }
}
