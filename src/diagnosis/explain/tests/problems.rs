//! Tests which kind of alert each explanation raises.

use super::super::{NodeDiagnosticSnapshot, problems};
use super::{NOW, calm, of_node};
use duramen_model::{NodeId, Timestamp};
use duramen_observe::Wait;
use duramen_observe::problem::ProblemSubject;
use std::time::Duration;

const HOUR_MS: i64 = 3_600_000;

fn kinds_with(change: impl FnOnce(&mut NodeDiagnosticSnapshot)) -> Vec<&'static str> {
    let mut facts = calm();
    change(&mut facts);
    problems(&facts).into_iter().map(|problem| problem.alert().unwrap().name).collect()
}

#[test]
fn an_idle_partition_without_a_majority_is_a_problem() {
    let mut facts = calm();
    assert_eq!(problems(&facts), []);
    facts.partitions[0].group.voters = (1..=3).map(|node| (NodeId(node), node == 1)).collect();
    let [problem] = &problems(&facts)[..] else { panic!("{:?}", problems(&facts)) };
    assert_eq!(
        (problem.alert().unwrap().name, &problem.subject),
        ("no_majority", &ProblemSubject::Partition("log/0".into()))
    );
    assert_eq!(problem.sentence, format!("log/0: {}", of_node(&facts).sentence));
    facts.cluster.is_removed = true;
    assert_eq!(kinds_with(|all| *all = facts), ["not_ready"]);
}

#[test]
fn a_policy_that_cannot_be_confirmed_without_a_majority_is_not_out_of_service() {
    let mut facts = calm();
    facts.cluster.policy_problem = Some("it cannot confirm the policy".into());
    facts.cluster.waits_for_policy = true;
    let kinds = |facts: &NodeDiagnosticSnapshot| kinds_with(|all| *all = facts.clone());
    assert_eq!(kinds(&facts), ["out_of_service"], "nothing else explains it");

    facts.partitions[0].group.voters = (1..=3).map(|node| (NodeId(node), node == 1)).collect();
    let mut controller = facts.partitions[0].clone();
    controller.raft = "node/controller/raft".into();
    facts.partitions.push(controller);
    assert_eq!(kinds(&facts), ["no_majority", "no_majority"]);
    let next = super::of_partition(&facts).next;
    assert!(next.ends_with("rejects all clients but those in access.admins"), "{next}");

    facts.cluster.waits_for_policy = false;
    assert!(kinds(&facts).contains(&"out_of_service"), "an invalid policy is a cause of its own");
}

#[test]
fn a_stalled_disk_pages_once_even_if_no_partition_waits_for_it() {
    let mut facts = calm();
    facts.cluster.is_disk_stalled = true;
    let kinds = |facts: &NodeDiagnosticSnapshot| kinds_with(|all| *all = facts.clone());
    assert_eq!(kinds(&facts), ["stalled"]);
    assert!(of_node(&facts).sentence.starts_with("the disk has stalled"));

    facts.partitions[0].flush = (Wait::Sync, NOW - Duration::from_secs(10));
    assert_eq!(kinds(&facts), ["stalled"]);
}

#[test]
fn a_slow_flush_pages_only_when_it_does_not_end() {
    for (seconds, kind) in [(1, "slow_requests"), (10, "stalled")] {
        let flush = (Wait::Sync, NOW - Duration::from_secs(seconds));
        assert_eq!(kinds_with(|facts| facts.partitions[0].flush = flush), [kind]);
    }
}

#[test]
fn a_disk_is_reported_a_day_before_it_is_full_and_while_nobody_writes() {
    let hours = |count: u64| Some(Duration::from_secs(3600 * count));
    assert!(kinds_with(|facts| facts.early_warning_inputs.full_in = hours(25)).is_empty());
    assert_eq!(
        kinds_with(|facts| facts.early_warning_inputs.full_in = hours(23)),
        ["disk_filling"]
    );
    assert_eq!(kinds_with(|facts| facts.early_warning_inputs.full_for = hours(1)), ["disk_full"]);
    assert_eq!(kinds_with(|facts| facts.partitions[0].is_full = true), ["disk_full"]);
}

#[test]
fn a_certificate_pages_in_its_last_day_and_a_short_one_in_its_last_tenth() {
    let cases: [(i64, i64, &[&str]); 6] = [
        (8760, 337, &[]),
        (8760, 335, &["certificate_due"]),
        (8760, 23, &["certificate_expiring"]),
        (8760, -1, &["certificate_expiring"]),
        (24, 8, &["certificate_due"]),
        (24, 2, &["certificate_expiring"]),
    ];
    for (valid, left, expected) in cases {
        let found = kinds_with(|facts| {
            let end = facts.wall.0 + left * HOUR_MS;
            facts.early_warning_inputs.certificate =
                Some(Timestamp(end - valid * HOUR_MS)..Timestamp(end));
        });
        assert_eq!(found, expected, "{left} of {valid} hours");
    }
}

#[test]
fn an_expiring_ca_raises_the_alerts_of_a_certificate() {
    let cases: [(i64, &[&str]); 3] =
        [(337, &[]), (335, &["certificate_due"]), (23, &["certificate_expiring"])];
    for (left, expected) in cases {
        let found = kinds_with(|facts| {
            let end = facts.wall.0 + left * HOUR_MS;
            let validity = Timestamp(end - 8760 * HOUR_MS)..Timestamp(end);
            facts.early_warning_inputs.ca = Some(("CN=root".into(), validity));
        });
        assert_eq!(found, expected, "{left} hours");
    }
}

#[test]
fn tls_files_that_were_not_applied_are_a_problem() {
    let found = kinds_with(|facts| {
        facts.early_warning_inputs.tls_problem = Some("node.pem: expired".into())
    });
    assert_eq!(found, ["certificate_rejected"]);
}

#[test]
fn stale_keys_of_the_identity_provider_are_a_problem() {
    let found = kinds_with(|facts| {
        facts.early_warning_inputs.provider_keys_problem = Some("connection refused".into());
    });
    assert_eq!(found, ["provider_keys_stale"]);
}

#[test]
fn an_expected_first_backup_that_does_not_come_raises_the_alert() {
    for (hours, count) in [(25, 0), (27, 1)] {
        let found = kinds_with(|facts| {
            let inputs = &mut facts.early_warning_inputs;
            inputs.first_backup_awaited_for = Some(Duration::from_secs(hours * 3600));
            inputs.backup_age_max = Duration::from_secs(26 * 3600);
        });
        assert_eq!(found, vec!["backups_stopped"; count]);
    }
}

#[test]
fn backups_have_stopped_only_if_there_was_one() {
    for (hours_ago, count) in [(None, 0), (Some(25), 0), (Some(27), 1)] {
        let found = kinds_with(|facts| {
            facts.early_warning_inputs.backup_age =
                hours_ago.map(|hours| Duration::from_secs(hours * 3600));
            facts.early_warning_inputs.backup_age_max = Duration::from_secs(26 * 3600);
        });
        assert_eq!(found, vec!["backups_stopped"; count]);
    }
}

#[test]
fn a_policy_that_a_stalled_disk_blocks_does_not_page_separately() {
    let mut facts = calm();
    facts.cluster.policy_problem = Some("it cannot confirm the policy".into());
    facts.cluster.waits_for_policy = true;
    facts.cluster.is_disk_stalled = true;
    let node = of_node(&facts);
    for explanation in node.also.iter().chain([&node]) {
        assert!(explanation.advice.starts_with("check the disk"), "{explanation:?}");
    }
    assert_eq!(kinds_with(|all| *all = facts), ["stalled"]);
}
