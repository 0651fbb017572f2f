//! Fault injection rules that affect a fraction of DNS responses, so that users can test how their clients react.

use arc_swap::ArcSwap;
use duramen_model::Chance;
use hickory_proto::rr::Name;
use parking_lot::Mutex;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of fault injection rules that can be active at once.
pub const FAULTS_MAX: usize = 64;

/// The longest delay that a rule may inject into a DNS response.
pub const DELAY_MAX: Duration = Duration::from_secs(60);

/// The effect of a fault on a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DnsFaultKind {
    /// The response is delayed.
    Delay(Duration),
    /// The response is dropped.
    Drop,
    /// A UDP response is sent without its records, which makes the client retry over TCP.
    Truncate,
    /// The response reports a server failure.
    Fail,
}

/// A fault injection rule.
#[derive(Debug, Clone, PartialEq)]
pub struct DnsFaultRule {
    /// The domain name that the rule applies to, including its subdomains.
    pub name: Name,
    /// The fault to inject.
    pub kind: DnsFaultKind,
    /// The fraction of responses affected, from 0 to 1.
    pub share: f64,
}

/// The error for adding a fault rule when [`FAULTS_MAX`] rules already exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("there are {FAULTS_MAX} rules already: delete them with `duramen dns fault clear`")]
pub struct TooManyFaultRulesError;

/// The active fault injection rules. Clones share them.
#[derive(Clone)]
pub struct DnsFaults(Arc<(ArcSwap<Vec<DnsFaultRule>>, Mutex<Chance>)>);

impl fmt::Debug for DnsFaults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.list().fmt(f)
    }
}

impl DnsFaults {
    /// Creates an empty rule set. `seed` seeds the random choice of the responses that get a fault.
    pub fn new(seed: u64) -> Self {
        Self(Arc::new((ArcSwap::default(), Mutex::new(Chance::new(seed)))))
    }

    /// Returns all rules, in the order in which they were added.
    pub fn list(&self) -> Arc<Vec<DnsFaultRule>> {
        self.0.0.load_full()
    }

    /// Adds a rule.
    ///
    /// # Errors
    /// Returns [`TooManyFaultRulesError`] if the limit has been reached.
    pub fn add(&self, fault: &DnsFaultRule) -> Result<(), TooManyFaultRulesError> {
        let before = self.0.0.rcu(|faults| {
            let has_room = faults.len() < FAULTS_MAX;
            faults.iter().chain(has_room.then_some(fault)).cloned().collect::<Vec<_>>()
        });
        if before.len() < FAULTS_MAX { Ok(()) } else { Err(TooManyFaultRulesError) }
    }

    /// Deletes all rules.
    pub fn clear(&self) {
        self.0.0.store(Arc::default());
    }

    /// Chooses the fault, if any, to inject into the next response for this name. Each matching rule fires with its own
    /// probability, and the first one that fires is used.
    pub(super) fn draw(&self, name: &Name) -> Option<DnsFaultKind> {
        let faults = self.0.0.load();
        let mut concerned = faults.iter().filter(|fault| fault.name.zone_of(name)).peekable();
        concerned.peek()?;
        let mut rng = self.0.1.lock();
        concerned.find(|fault| rng.fraction() < fault.share).map(|fault| fault.kind)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_concerns_its_share_of_the_names_below_it_until_it_is_deleted() {
        let faults = DnsFaults::new(7);
        let name = |text: &str| Name::from_ascii(text).unwrap();
        let fault = |text, kind, share| DnsFaultRule { name: name(text), kind, share };
        faults.add(&fault("example.", DnsFaultKind::Drop, 0.3)).unwrap();
        faults.add(&fault("db.example.", DnsFaultKind::Fail, 1.0)).unwrap();
        let drawn: Vec<_> = (0..1000).map(|_| faults.draw(&name("DB.example."))).collect();
        let dropped = drawn.iter().filter(|kind| **kind == Some(DnsFaultKind::Drop)).count();
        assert!((200..400).contains(&dropped), "{dropped}");
        assert!(drawn.iter().all(Option::is_some), "the second rule takes the rest");
        assert_eq!(faults.draw(&name("example.net.")), None);
        for _ in 2..FAULTS_MAX {
            faults.add(&fault(".", DnsFaultKind::Truncate, 1.0)).unwrap();
        }
        assert_eq!(faults.add(&fault(".", DnsFaultKind::Drop, 1.0)), Err(TooManyFaultRulesError));
        faults.clear();
        assert_eq!((faults.list().len(), faults.draw(&name("db.example."))), (0, None));
    }
}
