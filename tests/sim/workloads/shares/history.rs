//! What the members of a share group have seen of each record, and the rules that it must keep.

use std::collections::BTreeMap;
use std::time::Duration;

pub const LOCK: Duration = Duration::from_secs(2);

/// A partition and an offset.
pub type Place = (usize, i64);
/// The rule, and how it was broken.
pub type Verdict = Result<(), (&'static str, String)>;

/// A record in the answer to a fetch.
#[derive(Debug, Clone, Copy)]
pub struct Delivery {
    pub count: i16,
    pub asked_at: Duration,
    pub answered_at: Duration,
}

#[derive(Debug, Default)]
pub struct Record {
    pub produced_at: Option<Duration>,
    deliveries: Vec<Delivery>,
    /// A member has tried to accept or reject it.
    pub may_be_settled: bool,
    /// When that was confirmed.
    pub settled_at: Option<Duration>,
    /// Each delivery that is known to have been locked until that time.
    held: Vec<(i16, Duration)>,
}

#[derive(Debug, Default)]
pub struct History(pub BTreeMap<Place, Record>);

impl History {
    pub fn record(&mut self, at: Place) -> &mut Record {
        self.0.entry(at).or_default()
    }

    pub fn delivered(&mut self, at: Place, new: Delivery) -> Verdict {
        let record = self.record(at);
        if record.settled_at.is_some_and(|settled| settled < new.asked_at) {
            return Err((
                "a settled record does not return",
                format!("{at:?}: {new:?}, {record:?}"),
            ));
        }
        let is_rival = |old: &Delivery| {
            old.count == new.count || old.count > new.count && old.answered_at < new.asked_at
        };
        if record.deliveries.iter().any(is_rival) {
            return Err(("counts of deliveries rise", format!("{at:?}: {new:?}, {record:?}")));
        }
        record.deliveries.push(new);
        record.check_locks(at)
    }

    /// The session of this delivery was still open when its member sent a request at `until`.
    pub fn held(&mut self, at: Place, delivery: Delivery, until: Duration) -> Verdict {
        let record = self.record(at);
        record.held.push((delivery.count, until.min(delivery.asked_at + LOCK)));
        record.check_locks(at)
    }
}

impl Record {
    fn check_locks(&self, at: Place) -> Verdict {
        let is_broken = |(count, until): &(i16, Duration)| {
            self.deliveries.iter().any(|later| later.count > *count && later.answered_at < *until)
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
    let delivery = |count, time| Delivery { count, asked_at: ms(time), answered_at: ms(time + 1) };
    let after_second = |then: &dyn Fn(&mut History) -> Verdict| {
        let mut history = History::default();
        history.delivered(at, delivery(2, 10)).unwrap();
        then(&mut history).err().map(|(rule, _)| rule)
    };
    assert_eq!(after_second(&|it| it.delivered(at, delivery(3, 20))), None);
    assert!(
        after_second(&|it| it.delivered(at, delivery(1, 20)))
            .is_some_and(|it| it.contains("counts"))
    );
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
