//! A member of a share group, which must get past the skipped offsets.

use super::{LOGS, Logs};
use crate::kafka::Client;
use crate::plan::chance_for;
use crate::workloads::shares::{ACCEPT, Member, Subscription, configure};
use crate::workloads::{Step, Workload};
use std::cell::Cell;
use std::rc::Rc;

/// An index into [`LOGS`].
const LOG: usize = 0;
const SUBSCRIPTION: Subscription = Subscription { group: "lossy-shares", topic: LOGS[LOG].0 };
const FETCH_RECORDS: i32 = 100;
const FETCH_BYTES: i32 = 1 << 20;

struct ShareConsumer {
    logs: Rc<Logs>,
    seed: u64,
    /// Until it has got records, the group may not exist.
    has_records: Cell<bool>,
}

pub fn create(logs: &Rc<Logs>, seed: u64) -> Box<dyn Workload> {
    Box::new(ShareConsumer { logs: Rc::clone(logs), seed, has_records: Cell::new(false) })
}

impl ShareConsumer {
    fn member(&self) -> Member {
        Member::new(Client::new(&self.logs.cluster), SUBSCRIPTION, "only-member".into())
    }
}

impl Workload for ShareConsumer {
    fn prepare(&self) -> Step<'_> {
        Box::pin(async {
            self.logs.cluster.admit_application().await;
            configure(&self.logs.cluster, SUBSCRIPTION, &[]).await;
        })
    }

    fn load(&self) -> Step<'_> {
        Box::pin(async {
            let chance = &mut chance_for(self.seed, SUBSCRIPTION.group);
            let mut member = self.member();
            member.bytes_max = FETCH_BYTES;
            member.may_be_fenced = true;
            let mut acks = Vec::new();
            loop {
                let fetched = member.fetch(LOGS[LOG].1, &acks, FETCH_RECORDS).await;
                let records = fetched.map(|fetched| fetched.records).unwrap_or_default();
                acks = records.into_iter().map(|((_, offset), _)| (offset, ACCEPT)).collect();
                if !acks.is_empty() {
                    self.has_records.set(true);
                } else if self.logs.ledger.borrow().lost_at.is_none() {
                    self.logs.cluster.pause(chance).await;
                }
            }
        })
    }

    /// Waits until the group has settled all acknowledged records, and has passed the gap if there is one.
    fn progress(&self) -> Step<'_> {
        Box::pin(async {
            let writes = self.logs.ledger.borrow().writes.clone();
            let newest = writes
                .iter()
                .filter(|write| write.log == LOG)
                .filter_map(|write| write.offset)
                .max();
            let gap_end = self.logs.ledger.borrow().gaps.get(&LOG).map(|gap| gap.lost.end);
            let wanted = newest.max(gap_end).unwrap_or(0);
            let mut observer = self.member();
            let attempt = async || {
                if !self.has_records.get() {
                    return Err("it has got no record".to_owned());
                }
                let start = observer.start(LOGS[LOG].1).await;
                if start > wanted { Ok(()) } else { Err(format!("it is at {start} of {wanted}")) }
            };
            self.logs.cluster.retry("the share group advances", attempt).await;
        })
    }

    fn check(&self) -> Step<'_> {
        Box::pin(async {})
    }
}
