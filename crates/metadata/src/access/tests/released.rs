//! Tests of the lenient rules that hold until an upgrade from 0.5.0 is finished.

use super::*;
use Action::{Alter, AlterConfigs, Consume};

fn unfinished_gate(policy: &str) -> Gate {
    let cluster = PolicyState::InForce(Evaluator::of(&policy.parse().unwrap()).unwrap());
    Gate::new(Policies { cluster, released: Some(Arc::default()), ..Policies::default() })
}

#[test]
fn a_group_is_open_until_an_acl_reserves_or_denies_it() {
    let policy = "p, ada, group:shop-*, Read\np, bob, group:closed, All, deny";
    let joins = |gate: &Gate, subject, group| {
        gate.check_named(&caller(subject), Consume, Named::Group, group).is_ok()
    };
    let unfinished = unfinished_gate(policy);
    for (subject, group, before, after) in [
        ("ada", "shop-eu", true, true),
        ("bob", "shop-eu", false, false),
        ("bob", "other", true, false),
        ("bob", "closed", false, false),
        ("ada", "closed", true, false),
    ] {
        let found = (joins(&unfinished, subject, group), joins(&gate(policy), subject, group));
        assert_eq!(found, (before, after), "{subject} {group}");
    }
    assert!(unfinished.basis(true, 0).contains("finish-upgrade"));
    assert!(!unfinished.restricts(Named::Transaction, "id"), "its first user owns it");
    assert!(gate(policy).restricts(Named::Transaction, "id"));
}

#[test]
fn the_two_alterations_grant_each_other() {
    let gate = unfinished_gate("p, a, topic:t, Alter\np, b, topic:t, AlterConfigs");
    assert!(may(&gate, "a", AlterConfigs, "t") && may(&gate, "b", Alter, "t"));
    assert!(!may(&gate, "a", AlterConfigs, "u") && !may(&gate, "c", Alter, "t"));
}

#[test]
fn every_use_can_be_written_as_an_acl_that_grants_it() {
    let long = "é".repeat(200);
    for name in ["shop", "a b", "a,b", "a*", "*", " a", "a ", "a #", "a\nb", "", &long] {
        let group = AclResourceType::Named(Named::Group);
        let used = PermissionUse::new("ada", Consume, group, name);
        assert!(used.would_break(&Evaluator::of(&Policy::default()).unwrap()), "{used:?}");
        let granted = gate(&format!("p, ada, {}, {}", used.object, used.operation));
        granted.check_named(&caller("ada"), Consume, Named::Group, name).unwrap();
    }
}

#[test]
fn the_record_of_uses_is_bounded_and_says_when_it_is_incomplete() {
    let rules = ReleasedRules::default();
    let record = |number: usize| rules.record_provider_account(&number.to_string());
    (0..USES_MAX).chain([0]).for_each(record);
    assert!(!rules.uses().is_incomplete);
    record(USES_MAX);
    assert_eq!(
        (rules.uses().provider_accounts.len(), rules.uses().is_incomplete),
        (USES_MAX, true)
    );
}

#[test]
fn a_deny_for_an_accounts_future_name_holds_at_once() {
    let gate =
        unfinished_gate("p, *, t, consume\np, oidc:eve, *, *, deny\np, oidc:local, *, *, deny");
    for account in ["ada", "eve"] {
        gate.released_rules().unwrap().record_provider_account(account);
    }
    assert_eq!(
        ["ada", "eve", "local"].map(|name| may(&gate, name, Consume, "t")),
        [true, false, true]
    );
}
