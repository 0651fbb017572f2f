//! What the members of a share group have seen of each record, and the rules that it must keep.

use crate::workloads::{CheckResult, ensure};
use std::collections::BTreeMap;
use std::time::Duration;

pub const LOCK: Duration = Duration::from_secs(2);
pub const FOREIGN_LOCK: &str = "only the holder of a lock acknowledges its record";
const ONLY_COMMITTED: &str = "a read_committed share group gets only committed records";
/// Allows for fetches that are still in flight, and for late copies of requests between nodes.
const HIDDEN_DELIVERIES_MARGIN: u32 = 4;

/// A partition and an offset.
pub type Place = (usize, i64);

/// A record in the response to a fetch.
#[derive(Debug, Clone, Copy)]
pub struct Delivery {
    pub count: i16,
    pub requested_at: Duration,
    pub received_at: Duration,
    /// The lock does not expire before this time.
    pub locked_until: Duration,
}

#[derive(Debug, Default)]
pub struct Record {
    pub produced_at: Option<Duration>,
    deliveries: Vec<Delivery>,
    /// [`History::hidden_deliveries`] when the record was last seen.
    hidden_before: u32,
    is_aborted: bool,
    /// A member has tried to accept or reject it.
    pub may_be_settled: bool,
    /// When that was confirmed.
    pub settled_at: Option<Duration>,
    /// Each delivery that is known to have been locked until that time.
    held: Vec<(i16, Duration)>,
}

#[derive(Debug)]
pub struct History {
    pub records: BTreeMap<Place, Record>,
    pub delivery_limit: i16,
    /// How many deliveries of a record the failed and slow fetches may have used up so far.
    pub hidden_deliveries: u32,
}

impl History {
    pub fn new(delivery_limit: i16) -> Self {
        Self { records: BTreeMap::new(), delivery_limit, hidden_deliveries: 0 }
    }

    pub fn record(&mut self, at: Place) -> &mut Record {
        self.records.entry(at).or_default()
    }

    /// Returns whether the record may have been settled, or dropped at the delivery limit.
    pub fn may_be_gone(&self, at: Place) -> bool {
        let record = &self.records[&at];
        let seen = record.deliveries.iter().map(|delivery| delivery.count).max().unwrap_or(0);
        let hidden = self.hidden_deliveries - record.hidden_before + HIDDEN_DELIVERIES_MARGIN;
        record.may_be_settled || seen as u32 + hidden >= self.delivery_limit as u32
    }

    /// Records that the record's transaction is about to be committed or aborted.
    pub fn ending_transaction(&mut self, at: Place, is_commit: bool) -> CheckResult {
        let record = self.record(at);
        record.is_aborted = !is_commit;
        ensure(record.deliveries.is_empty(), ONLY_COMMITTED, || format!("{at:?}: {record:?}"))
    }

    pub fn delivered(&mut self, at: Place, new: Delivery) -> CheckResult {
        let detail = || format!("{at:?}: {new:?}");
        let is_within_limit = (1..=self.delivery_limit).contains(&new.count);
        ensure(is_within_limit, "no record exceeds the delivery limit", detail)?;
        let record = self.records.entry(at).or_default();
        ensure(!record.is_aborted, ONLY_COMMITTED, detail)?;
        record.hidden_before = self.hidden_deliveries;
        if record.settled_at.is_some_and(|settled| settled < new.requested_at) {
            return Err((
                "a settled record does not return",
                format!("{at:?}: {new:?}, {record:?}"),
            ));
        }
        let is_rival = |old: &Delivery| {
            old.count == new.count || old.count > new.count && old.received_at < new.requested_at
        };
        if record.deliveries.iter().any(is_rival) {
            return Err(("counts of deliveries rise", format!("{at:?}: {new:?}, {record:?}")));
        }
        record.deliveries.push(new);
        record.check_locks(at)
    }

    /// The session of this delivery was still open when its member sent a request at `until`.
    pub fn held(&mut self, at: Place, delivery: Delivery, until: Duration) -> CheckResult {
        let record = self.record(at);
        record.held.push((delivery.count, until.min(delivery.locked_until)));
        record.check_locks(at)
    }
}

impl Record {
    fn check_locks(&self, at: Place) -> CheckResult {
        let is_broken = |(count, until): &(i16, Duration)| {
            self.deliveries.iter().any(|later| later.count > *count && later.received_at < *until)
        };
        if self.held.iter().any(is_broken) {
            Err(("a record is locked by one member", format!("{at:?}: {self:?}")))
        } else {
            Ok(())
        }
    }
}

/// Shows that each check can fail.
pub fn prove() {
    let at = (0, 0);
    let ms = Duration::from_millis;
    let delivery = |count, time| Delivery {
        count,
        requested_at: ms(time),
        received_at: ms(time + 1),
        locked_until: ms(time) + LOCK,
    };
    let after_second = |then: &dyn Fn(&mut History) -> CheckResult| {
        let mut history = History::new(3);
        history.delivered(at, delivery(2, 10)).unwrap();
        then(&mut history).err().map(|(rule, _)| rule)
    };
    assert_eq!(after_second(&|it| it.delivered(at, delivery(3, 20))), None);
    assert!(
        after_second(&|it| it.delivered(at, delivery(1, 20)))
            .is_some_and(|it| it.contains("counts"))
    );
    assert!(
        after_second(&|it| it.delivered(at, delivery(4, 20)))
            .is_some_and(|it| it.contains("limit"))
    );
    assert_eq!(after_second(&|it| it.ending_transaction(at, true)), Some(ONLY_COMMITTED));
    let returns = |history: &mut History| {
        history.record(at).settled_at = Some(ms(15));
        history.delivered(at, delivery(3, 20))
    };
    assert!(after_second(&returns).is_some_and(|rule| rule.contains("return")));
    let locked_twice = |time| {
        move |history: &mut History| {
            history.delivered(at, delivery(3, time))?;
            history.held(at, delivery(2, 10), ms(9_000))
        }
    };
    assert!(after_second(&locked_twice(20)).is_some_and(|rule| rule.contains("one member")));
    assert_eq!(after_second(&locked_twice(3_000)), None, "its lock had ended");
}
