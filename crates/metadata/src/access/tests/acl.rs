//! Tests of the effect of Kafka ACLs.

use super::*;
use Action::{Admin, Alter, Consume, Create, Delete, Describe, Produce};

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
fn a_rule_for_a_group_restricts_only_the_names_that_it_matches() {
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
        ("bob", Consume, "group:shop", true),
        ("bob", Consume, "group:open", false),
        ("ada", Consume, "group:open", true),
        ("root", Delete, "group:shop-us", true),
        ("root", Delete, "group:shop-eu", false),
        ("ada", Produce, "transaction:pay", true),
        ("bob", Produce, "transaction:pay", false),
        ("bob", Produce, "transaction:shop-eu", true),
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
