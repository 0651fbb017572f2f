//! Fault injection for Kafka requests. The next requests of a given kind fail, are delayed or lose their response, so
//! that users can test how their clients react. `docs/build/faults.md` is the manual.
//!
//! ```text
//! rule.rs     one fault, and its representation in the gRPC and HTTP APIs
//! inject.rs   applies a fault to a request
//! wrap.rs     injects faults around the handlers that the request table marks with `faults`
//! ```

mod inject;
mod rule;
mod wrap;

pub(super) use inject::InjectedFaultEffects;
pub(super) use rule::FaultableRequestKind;
pub(super) use wrap::wrap;

use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::refusal::Refusal;
use duramen_net::authenticator::CallerAuthorizer;
use parking_lot::Mutex;
use rule::KafkaFaultRule;
use slog::{Logger, info};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The maximum number of injected faults on a node. At the limit, a new fault replaces the oldest fault that can no
/// longer fire.
const FAULTS_MAX: usize = 64;

/// The faults that tests have injected into a node's Kafka port. Clones share the faults.
#[derive(Debug, Clone, Default)]
pub struct KafkaFaults(Option<Arc<KafkaFaultTable>>);

#[derive(Debug)]
struct KafkaFaultTable {
    faults: Mutex<Vec<KafkaFaultRule>>,
    /// Whether any fault can still fire. If not, requests skip the lock.
    is_armed: AtomicBool,
    logger: Logger,
}

impl KafkaFaults {
    /// Creates the fault table of a node that allows fault injection. In contrast, `KafkaFaults::default()` rejects
    /// every attempt to inject a fault.
    pub fn allowed(logger: Logger) -> Self {
        let (faults, is_armed) = Default::default();
        Self(Some(Arc::new(KafkaFaultTable { faults, is_armed, logger })))
    }

    /// Returns all faults, in the order in which they were added.
    pub fn list(&self) -> Result<pb::KafkaFaults, Refusal> {
        self.change(|_| Ok(()))
    }

    /// Adds a fault, and returns all faults.
    pub fn add(
        &self,
        request: pb::KafkaFault,
        by: &CallerAuthorizer,
    ) -> Result<pb::KafkaFaults, Refusal> {
        let all = self.change(|faults| {
            let fault = KafkaFaultRule::read(request).map_err(Refusal::invalid)?;
            if faults.len() >= FAULTS_MAX {
                let full = format!(
                    "{FAULTS_MAX} faults are waiting for requests: remove them with `duramen fault clear`"
                );
                let spent = faults.iter().position(KafkaFaultRule::is_exhausted);
                faults.remove(spent.ok_or_else(|| Refusal::failed_precondition(full))?);
            }
            faults.push(fault);
            Ok(())
        })?;
        by.audit_admin_action(
            format!("fault {}", serde_json::json!(all.faults.last())),
            "done".into(),
        );
        Ok(all)
    }

    /// Removes all faults.
    pub fn clear(&self, by: &CallerAuthorizer) -> Result<pb::KafkaFaults, Refusal> {
        let none = self.change(|faults| {
            faults.clear();
            Ok(())
        })?;
        by.audit_admin_action("no faults for Kafka's requests".into(), "done".into());
        Ok(none)
    }

    fn change(
        &self,
        change: impl FnOnce(&mut Vec<KafkaFaultRule>) -> Result<(), Refusal>,
    ) -> Result<pb::KafkaFaults, Refusal> {
        let table = self.0.as_ref().ok_or_else(|| {
            Refusal::failed_precondition(
                "this node accepts no faults: they are for tests, and need a node that was started \
                 with --temporary or --allow-faults",
            )
        })?;
        let mut faults = table.faults.lock();
        change(&mut faults)?;
        table.arm(&faults);
        Ok(pb::KafkaFaults { faults: faults.iter().map(KafkaFaultRule::to_pb).collect() })
    }

    /// Returns whether any fault can still fire.
    pub(super) fn is_armed(&self) -> bool {
        self.0.as_ref().is_some_and(|table| table.is_armed.load(Ordering::Acquire))
    }

    /// Returns the first fault that applies to a request, and counts it as fired. `names` returns whether the request
    /// includes a given topic.
    fn fire(
        &self,
        kind: FaultableRequestKind,
        client: &str,
        names: impl Fn(&str) -> bool,
    ) -> Option<KafkaFaultRule> {
        if !self.is_armed() {
            return None;
        }
        let table = self.0.as_ref()?;
        let mut faults = table.faults.lock();
        let fault = faults.iter_mut().find(|fault| fault.applies_to(kind, client, &names))?;
        fault.fired += 1;
        let fault = fault.clone();
        table.arm(&faults);
        info!(table.logger, "a requested fault is injected"; "request" => kind.name(),
            "fault" => ?fault.effect, "client_id" => client, "fired" => fault.fired);
        Some(fault)
    }
}

impl KafkaFaultTable {
    fn arm(&self, faults: &[KafkaFaultRule]) {
        self.is_armed.store(!faults.iter().all(KafkaFaultRule::is_exhausted), Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fault(request: &str) -> pb::KafkaFault {
        pb::KafkaFault { request: request.into(), disconnect: Some(true), ..Default::default() }
    }

    fn table() -> (KafkaFaults, CallerAuthorizer) {
        let faults = KafkaFaults::allowed(Logger::root(slog::Discard, slog::o!()));
        (faults, CallerAuthorizer::of(&http::Extensions::new()))
    }

    #[test]
    fn a_fault_fires_as_often_as_asked_and_only_for_its_requests() {
        let (faults, by) = table();
        let topic = Some("orders".into());
        let client_id = Some("shop".into());
        let asked = pb::KafkaFault { times: Some(2), topic, client_id, ..fault("produce") };
        faults.add(asked, &by).unwrap();
        let fires = |kind, client, topic| faults.fire(kind, client, |it| it == topic).is_some();
        assert!(!fires(FaultableRequestKind::Fetch, "shop", "orders"));
        assert!(!fires(FaultableRequestKind::Produce, "other", "orders"));
        assert!(!fires(FaultableRequestKind::Produce, "shop", "other"));
        let thrice = [(); 3].map(|()| fires(FaultableRequestKind::Produce, "shop", "orders"));
        assert_eq!(thrice, [true, true, false]);
        assert!(!faults.is_armed());
        assert_eq!(faults.list().unwrap().faults[0].fired, 2);
        assert!(faults.clear(&by).unwrap().faults.is_empty());
    }

    #[test]
    fn at_the_limit_only_a_spent_fault_makes_room() {
        let (faults, by) = table();
        for _ in 0..FAULTS_MAX {
            faults.add(fault("fetch"), &by).unwrap();
        }
        let full = faults.add(fault("end-txn"), &by).unwrap_err();
        assert!(full.message().contains("fault clear"), "{full:?}");
        faults.fire(FaultableRequestKind::Fetch, "", |_| true).unwrap();
        let all = faults.add(fault("end-txn"), &by).unwrap().faults;
        assert!(all.len() == FAULTS_MAX && all.iter().all(|fault| fault.fired == 0));
    }
}
