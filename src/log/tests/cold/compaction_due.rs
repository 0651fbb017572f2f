//! Tests of when a compaction run is due.

use super::replica::*;
use crate::batch::BatchBuilder;
use crate::compact::{CompactionMode, TopicCompactionRules, Verdict, Wait};
use duramen_model::Offset;

fn verdict(replica: &Replica, rules: &TopicCompactionRules, hour: i64) -> Verdict {
    replica.backlog(rules, ALL, hours(hour)).verdict(rules, hours(hour))
}

#[test]
fn the_dirty_ratio_decides_unless_the_maximum_lag_has_passed() {
    let rules = rules(CompactionMode::ByKey);
    let mut replica = Replica::with(&[]);
    let hurried = TopicCompactionRules { lag_max: Some(HOUR), ..rules.clone() };
    assert_eq!(verdict(&replica, &hurried, 9), Verdict::Wait(Wait::NothingNew));
    replica.append(&[plain(&format!("a={:0900}", 1))]).unwrap();
    assert!(matches!(verdict(&replica, &hurried, 0), Verdict::Wait(Wait::OpenSegment { .. })));
    assert_eq!(verdict(&replica, &hurried, 1), Verdict::CloseSegment);
    replica.log.close_segment().unwrap();
    assert_eq!(verdict(&replica, &rules, 0), Verdict::Due);
    replica.compact(&rules, hours(0)).unwrap();
    assert_eq!(verdict(&replica, &hurried, 9), Verdict::Wait(Wait::NothingNew));

    replica.append(&[plain("b=1")]).unwrap();
    replica.log.close_segment().unwrap();
    assert!(matches!(verdict(&replica, &hurried, 0), Verdict::Wait(Wait::BelowRatio { .. })));
    assert_eq!(verdict(&replica, &hurried, 1), Verdict::Due);
    assert_eq!(
        verdict(&replica, &TopicCompactionRules { dirty_ratio_min: 0.05, ..rules }, 0),
        Verdict::Due
    );
}

#[test]
fn a_pass_ends_before_young_records_and_open_transactions() {
    let rules = TopicCompactionRules { lag_min: HOUR * 2, ..rules(CompactionMode::ByKey) };
    let mut replica = Replica::with(&[]);
    for (records, hour) in [("a=1", 0), ("a=2", 3), ("a=3", 0)] {
        replica.append(&[batch_of(BatchBuilder::new(), records, hours(hour))]).unwrap();
        replica.log.close_segment().unwrap();
    }
    assert!(matches!(verdict(&replica, &rules, 1), Verdict::Wait(Wait::TooYoung { .. })));
    let until = |stable, hour| replica.backlog(&rules, Offset(stable), hours(hour)).until.0;
    assert_eq!([until(3, 1), until(3, 4), until(3, 5), until(2, 5)], [0, 1, 3, 2]);
    let held = replica.backlog(&rules, Offset(0), hours(5)).verdict(&rules, hours(5));
    assert_eq!(held, Verdict::Wait(Wait::OpenTransaction { stable: Offset(0) }));
    replica.compact(&rules, hours(4)).unwrap();
    assert_eq!(replica.text(), "0:a=1 1:a=2 2:a=3", "a young record displaces nothing");
}

#[test]
fn expired_tombstones_are_due_once_also_if_the_last_record_is_one() {
    let rules = rules(CompactionMode::ByKey);
    let mut replica = Replica::with(&[plain("a=1 a b")]);
    replica.compact(&rules, hours(0)).unwrap();
    assert_eq!(verdict(&replica, &rules, 0), Verdict::Wait(Wait::NothingNew));
    assert_eq!(verdict(&replica, &rules, 1), Verdict::Due);
    replica.compact(&rules, hours(1)).unwrap();
    assert_eq!(replica.text(), "2:b");
    assert_eq!(verdict(&replica, &rules, 2), Verdict::Wait(Wait::NothingNew));
}

#[test]
fn cold_files_that_were_not_compacted_by_key_are_dirty() {
    let mut replica = Replica::with(&[plain("a=1 a=2")]);
    replica.compact(&rules(CompactionMode::DropAborted), hours(0)).unwrap();
    assert_eq!(
        verdict(&replica, &rules(CompactionMode::DropAborted), 0),
        Verdict::Wait(Wait::NothingNew)
    );
    assert_eq!(verdict(&replica, &rules(CompactionMode::ByKey), 0), Verdict::Due);
}
