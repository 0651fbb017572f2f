//! Shows on small histories that each rule of the ledger can fail, and that each exception has its limits.

use super::ledger::*;
use std::time::Duration;

const LOST_AT: Duration = Duration::from_secs(10);
const EARLY: Duration = Duration::from_secs(1);
const LATE: Duration = Duration::from_secs(20);
const PRODUCER: i64 = 7;

pub fn prove() {
    prove_records();
    prove_transactions();
}

/// Writes 0 and 1 were acknowledged at those offsets, and a survivor held the first. Write 2 got no response.
fn example() -> Ledger {
    Ledger {
        writes: [Some(0), Some(1), None].map(|offset| Write { offset, ..Write::default() }).into(),
        lost_at: Some(LOST_AT),
        gaps: [(0, Gap { lost: 1..100, diverged: 0..0, since: LOST_AT / 2 })].into(),
        ..Ledger::default()
    }
}

fn broken_rule(ledger: &Ledger, records: &[(i64, usize)]) -> Option<&'static str> {
    let logs: [Records; 1] = [records.iter().copied().collect()];
    ledger.check(&logs, LATE).and(ledger.check_duplicates(&logs)).err().map(|(rule, _)| rule)
}

fn prove_records() {
    let mut ledger = example();
    assert_eq!(broken_rule(&ledger, &[(0, 0), (100, 2)]), None);
    assert_eq!(broken_rule(&ledger, &[(100, 2)]), Some(KEPT));
    assert_eq!(broken_rule(&ledger, &[(0, 0), (1, 2)]), Some(UNIQUE_OFFSETS));
    ledger.gaps.get_mut(&0).unwrap().diverged = 1..2;
    assert_eq!(broken_rule(&ledger, &[(0, 0), (1, 2)]), None);
    assert!(ledger.clone().acknowledge(2, 1).is_err());

    ledger.gaps.clear();
    assert_eq!(broken_rule(&ledger, &[(0, 0)]), Some(KEPT));
    assert_eq!(broken_rule(&ledger, &[(0, 0), (1, 1), (2, 1)]), Some(NO_DUPLICATES));
    ledger.reads.push(Read { log: 0, offsets: 0..2, records: [(1, 1)].into(), ended_at: LATE });
    assert_eq!(broken_rule(&ledger, &[(0, 0), (1, 1)]), Some(NO_SKIPS));

    for (ended_at, rule) in [(LATE, Some(KEPT)), (LATE + EARLY, None)] {
        ledger.reads = vec![Read { log: 0, offsets: 2..3, records: [(2, 2)].into(), ended_at }];
        assert_eq!(broken_rule(&ledger, &[(0, 0), (1, 1)]), rule);
    }
}

fn prove_transactions() {
    let committed = |at: Option<Duration>, is_named: bool| {
        let mut ledger = example();
        ledger.writes.iter_mut().for_each(|write| write.transaction = Some(0));
        ledger.transactions.push(Transaction {
            producer_id: PRODUCER,
            commit_sent_at: at,
            confirmed_at: at,
        });
        ledger.named_producers.extend(is_named.then_some(PRODUCER));
        ledger
    };
    assert_eq!(broken_rule(&committed(None, true), &[]), None);
    assert_eq!(broken_rule(&committed(None, true), &[(0, 0)]), Some(NO_ABORTED));
    assert_eq!(broken_rule(&committed(Some(LOST_AT), false), &[(0, 0)]), None);
    assert_eq!(broken_rule(&committed(Some(LOST_AT), false), &[]), Some(ATOMIC));
    assert_eq!(broken_rule(&committed(Some(LOST_AT), true), &[]), None);
    assert_eq!(broken_rule(&committed(Some(EARLY), true), &[]), Some(ATOMIC));
    assert_eq!(broken_rule(&committed(Some(LATE), false), &[(0, 0)]), Some(ATOMIC));
}
