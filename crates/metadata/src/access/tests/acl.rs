//! Tests of the effect of Kafka ACLs.

use super::*;
use Action::{Admin, Alter, AlterConfigs, Consume, Create, Delete, Describe, Produce};

fn evaluator(text: &str) -> (Policy, Evaluator) {
    let policy: Policy = text.parse().unwrap();
    assert_eq!(policy.to_string().parse().as_ref(), Ok(&policy));
    let evaluator = Evaluator::of(&policy).unwrap();
    (policy, evaluator)
}

#[test]
fn rules_for_topics_and_for_the_cluster_do_not_reach_each_other() {
    let of_topics = [Produce, Consume, Create, Alter, Delete, Describe];
    for (rules, on_topic, on_cluster) in [
        ("p, a, topic:orders, Read", &[Consume, Describe][..], &[][..]),
        ("p, a, topic:ord*, produce", &[Produce, Describe], &[]),
        ("p, a, topic:ord, Write", &[], &[]),
        ("p, a, topic:*, All", &of_topics, &[]),
        ("p, a, topic:*, Create", &[Create], &[]),
        ("p, a, cluster:*, Describe", &[], &[Describe]),
        ("p, a, cluster:*, All", &[Create], &[Describe, Admin]),
        ("p, a, cluster:*, IdempotentWrite", &[], &[]),
        ("p, a, group:*, All\np, a, transaction:*, All", &[], &[]),
        ("p, a, orders, describe\np, *, topic:*, Read, deny", &[Describe], &[]),
        ("p, a, *, admin\np, a, orders, *\np, a, topic:*, All, deny", &[], &[Admin]),
    ] {
        let (policy, evaluator) = evaluator(rules);
        for (object, expected) in [("orders", on_topic), (ANYONE, on_cluster)] {
            for action in
                Action::ALL.into_iter().filter(|a| object == ANYONE || a.applies_to_topics())
            {
                let is_permitted = evaluator.permits("a", action, object);
                assert_eq!(is_permitted, expected.contains(&action), "{rules}: {action} {object}");
                assert_eq!(is_permitted, policy.permits("a", action, object));
            }
        }
        assert_eq!(policy.has_admin(), on_cluster.contains(&Admin), "{rules}");
        let reads = on_topic.contains(&Consume);
        assert_eq!(evaluator.some_object("a", Consume).is_some(), reads, "{rules}");
    }
}

#[test]
fn a_group_or_transactional_id_needs_an_acl_or_admin() {
    let (_, evaluator) = evaluator(
        "p, role:shop, group:shop-*, Read\ng, ada, role:shop\np, bob, group:open, All, deny\n\
         p, root, *, admin\np, root, group:shop-eu, Delete, deny\np, ada, transaction:pay, Write",
    );
    for (subject, action, object, expected) in [
        ("ada", Consume, "group:shop-eu", true),
        ("ada", Describe, "group:shop-eu", true),
        ("ada", Delete, "group:shop-eu", false),
        ("bob", Describe, "group:shop-eu", false),
        ("role:shop", Consume, "group:shop-eu", false),
        ("bob", Consume, "group:shop", false),
        ("bob", Consume, "group:open", false),
        ("ada", Consume, "group:open", false),
        ("root", Delete, "group:shop-us", true),
        ("root", Consume, "group:other", true),
        ("root", Delete, "group:shop-eu", false),
        ("ada", Produce, "transaction:pay", true),
        ("bob", Produce, "transaction:pay", false),
        ("bob", Produce, "transaction:shop-eu", false),
    ] {
        let (named, name) = Named::split(object).unwrap();
        let is_permitted = evaluator.permits_named(subject, action, named, name);
        assert_eq!(is_permitted, expected, "{subject} {action} {object}");
    }
}

#[test]
fn what_cannot_be_enforced_is_no_rule() {
    for line in [
        "p, a, group:g, Write",
        "p, a, group:, Read",
        "p, a, topic:a b, Read",
        "p, a, topic:_audit, Read",
        "p, a, cluster:one, Alter",
        "p, a, cluster:*, ClusterAction",
        "p, a, cluster:*, IdempotentWrite, deny",
        "p, a, Read topic:t, *",
    ] {
        assert!(line.parse::<Policy>().is_err(), "{line}");
    }
}

#[test]
fn only_the_native_action_grants_both_kinds_of_alteration() {
    for (rules, expected) in [
        ("p, a, topic:t, Alter", [true, false]),
        ("p, a, topic:t, AlterConfigs", [false, true]),
        ("p, a, t, alter", [true, true]),
        ("p, a, topic:t, All", [true, true]),
        ("p, a, t, *\np, a, topic:t, AlterConfigs, deny", [true, false]),
        ("p, a, t, *\np, a, topic:t, Alter, deny", [false, true]),
        ("p, a, topic:t, All\np, a, t, alter, deny", [false, false]),
    ] {
        let (policy, evaluator) = evaluator(rules);
        let both = [Alter, AlterConfigs];
        assert_eq!(both.map(|it| evaluator.permits("a", it, "t")), expected, "{rules}");
        assert_eq!(both.map(|it| policy.permits("a", it, "t")), expected, "{rules}");
    }
}

#[test]
fn a_new_subject_may_be_spelled_as_in_kafka_but_must_be_able_to_match() {
    let kafka = "p, User:bob, t, consume, deny\np, User:*, t, consume\ng, User:ada, role:r";
    let read = Policy::read_new(kafka).unwrap();
    assert_eq!(read, kafka.replace("User:", "").parse().unwrap());
    assert!(read.unmatchable_subjects().is_empty());
    for subject in ["b*", "User:b*", "role:b*", "CN=bob", "Group:staff", "User:User:bob"] {
        let text = format!("p, ada, t, consume\np, {subject}, t, consume, deny");
        let error = Policy::read_new(&text).unwrap_err().to_string();
        assert!(
            error.starts_with("line 2: ") && error.contains("would match no client"),
            "{error}"
        );
        let stored: Policy = text.parse().unwrap();
        assert_eq!(stored.unmatchable_subjects(), [subject].into());
    }
}
