//! Tests of policy decisions and of the text form of a policy.

mod acl;
mod audit;
mod random;
mod released;

use super::*;
use duramen_model::AUDIT_TOPIC;
use duramen_model::{Caller, Clock, ManualClock, Proof, Timestamp};
use std::sync::Arc;

const BOOK_MODEL: &str = "
# Request definition
[request_definition]
r = sub, obj, act

# Policy definition
[policy_definition]
p = sub, obj, act

# Policy effect
[policy_effect]
e = some(where (p.eft == allow))

# Matchers
[matchers]
m = r.sub == p.sub && r.obj == p.obj && r.act == p.act
";
const BOOK_POLICY: &str = "p, root, *, produce\np, root, *, consume\n";

fn caller(name: &str) -> Caller {
    Caller { subject: Some(name.into()), proof: Proof::Certificate, peer: None }
}

fn gate(policy: &str) -> Gate {
    let evaluator = Evaluator::of(&policy.parse().unwrap()).unwrap();
    Gate::new(Policies { cluster: PolicyState::InForce(evaluator), ..Policies::default() })
}

fn may(gate: &Gate, user: &str, action: Action, object: &str) -> bool {
    gate.check(&caller(user), action, object).is_ok()
}

// -- Tests with proglog's casbin model and policy files

#[test]
fn the_books_model_and_policy_work_unchanged() {
    let evaluator = Evaluator::of_files(BOOK_MODEL, BOOK_POLICY).unwrap();
    let gate =
        Gate::new(Policies { files: PolicyState::InForce(evaluator), ..Policies::default() });
    assert!(may(&gate, "root", Action::Produce, "log"));
    assert!(may(&gate, "root", Action::Consume, "log"));
    assert!(!may(&gate, "root", Action::Admin, "*"), "what no line says is denied");
    let denied = gate.check(&caller("nobody"), Action::Produce, "log").unwrap_err();
    assert_eq!(denied.to_string(), "nobody not permitted to produce to *");
    let denied = gate.check(&Caller::nobody(), Action::Produce, "log").unwrap_err();
    assert_eq!(denied, Denied::unauthenticated("no transport security being used"));
}

#[test]
fn while_the_policy_is_unknown_even_an_anonymous_caller_gets_a_retriable_error() {
    let gate = Gate::new(Policies {
        cluster: PolicyState::Unknown(PolicyDoubt::Loading),
        ..Policies::default()
    });
    let again = |denied: Result<(), Denied>| matches!(denied, Err(Denied::NotKnownYet { .. }));
    assert!(again(gate.check(&Caller::nobody(), Action::Produce, "log")));
    assert!(again(gate.check_known(&Caller::nobody())));
    assert!(again(gate.check(&caller("ada"), Action::Produce, "log")));
    assert_eq!(gate.waits_for(), Some(PolicyDoubt::Loading));
    gate.set(Policies::default());
    assert_eq!((gate.waits_for(), gate.check_known(&Caller::nobody())), (None, Ok(())));
}

#[test]
fn a_later_expiry_wakes_watchers_only_if_the_policy_had_expired() {
    let lease = std::time::Duration::from_secs(10);
    let clock = Arc::new(ManualClock::at(Timestamp(0)));
    let gate = Gate::with_clock(Arc::clone(&clock) as Arc<dyn Clock>);
    let changes = gate.watch();
    for (elapsed, wakes) in [(lease, false), (lease / 2, false), (lease, true)] {
        clock.advance(elapsed);
        gate.set_expiry(Some(clock.monotonic() + lease));
        assert_eq!(changes.has_changed().unwrap(), wakes);
    }
}

#[test]
fn an_expired_policy_grants_nothing_even_from_a_cache_until_it_is_confirmed() {
    let lease = std::time::Duration::from_secs(10);
    let clock = Arc::new(ManualClock::at(Timestamp(0)));
    let gate = Gate::with_clock(Arc::clone(&clock) as Arc<dyn Clock>);
    let evaluator = Evaluator::of(&"p, ada, log, produce".parse().unwrap()).unwrap();
    let admins = ["root".to_owned()].into();
    gate.set(Policies { cluster: PolicyState::InForce(evaluator), admins, ..Policies::default() });
    gate.set_expiry(Some(clock.monotonic() + lease));
    let mut cache = AuthorizationCache::new(gate.clone());
    let ada = caller("ada");
    assert_eq!(cache.check(&ada, Action::Produce, "log"), Ok(()));

    clock.advance(lease);
    for decision in [
        cache.check(&ada, Action::Produce, "log"),
        gate.check_named(&ada, Action::Consume, Named::Group, "readers"),
    ] {
        assert!(matches!(decision, Err(Denied::NotKnownYet { .. })), "{decision:?}");
    }
    assert!(may(&gate, "root", Action::Observe, "*"));

    gate.set_expiry(Some(clock.monotonic() + lease));
    assert_eq!(cache.check(&ada, Action::Produce, "log"), Ok(()));
}

/// Each of these matchers used to crash the process or run forever.
#[test]
fn a_matcher_that_is_no_small_expression_is_refused() {
    let with = |matcher: &str| {
        let (before, _) = BOOK_MODEL.split_once("m = ").unwrap();
        Evaluator::of_files(&format!("{before}m = {matcher}\n"), "p, root, *, produce")
    };
    let deep = format!("{}true{}", "(".repeat(300), ")".repeat(300));
    let odd = [
        deep,
        format!("{}true", "!".repeat(3_000)),
        vec!["true"; 2_000].join(" == "),
        "eval(\"loop {}\")".to_owned(),
        "if true { loop {} } else { true }".to_owned(),
        "a = 1; true".to_owned(),
    ];
    for matcher in odd {
        let refused = with(&matcher).unwrap_err();
        assert!(refused.0.contains("one expression"), "{refused}");
    }
    let nested = format!("{}r.sub == p.sub{}", "(".repeat(16), ")".repeat(16));
    let evaluator = with(&nested).unwrap();
    assert!(evaluator.permits("root", Action::Produce, "log"));
    assert!(!evaluator.permits("ada", Action::Produce, "log"));
    let flat = vec!["r.sub == p.sub"; 20].join(" && ");
    assert!(with(&flat).unwrap().permits("root", Action::Produce, "log"));
}

#[test]
fn files_that_are_empty_cut_off_or_odd_permit_nothing_and_say_so() {
    let odd: [(&str, &str); 12] = [
        ("", BOOK_POLICY),
        ("[request_definition]\nr = sub, obj, act\n", BOOK_POLICY),
        (&BOOK_MODEL[..BOOK_MODEL.len() - 40], BOOK_POLICY),
        (&BOOK_MODEL.replace("sub, obj, act", "sub, obj"), BOOK_POLICY),
        (&BOOK_MODEL.replace("some(where", "any(where"), BOOK_POLICY),
        (&BOOK_MODEL.replace("some(where (p.eft == allow))", "!some(where (p.eft == deny))"), ""),
        (BOOK_MODEL, "p, root, *"),
        (BOOK_MODEL, "p, root, *, produce\np, root, *, con\np, ro"),
        (BOOK_MODEL, "p, root, *, produce, allow, and, more"),
        (BOOK_MODEL, "root, *, produce"),
        (BOOK_MODEL, "p, \"root, *, produce"),
        (BOOK_MODEL, "p, root, , produce"),
    ];
    for (model, policy) in odd {
        match Evaluator::of_files(model, policy) {
            Err(error) => assert!(!error.0.is_empty()),
            // A model that is truncated within its matcher may still parse, but must then permit nothing.
            Ok(evaluator) => {
                for action in Action::ALL {
                    assert!(!evaluator.permits("nobody", action, "*"), "{model}\n{policy}");
                }
            }
        }
    }
    let empty = Evaluator::of_files(BOOK_MODEL, "\n# nothing\n").unwrap();
    assert!(!empty.permits("root", Action::Produce, "*"));
    let gate = Gate::new(Policies {
        files: PolicyState::Broken("it is cut off".into()),
        ..Policies::default()
    });
    let denied = gate.check(&caller("root"), Action::Produce, "log").unwrap_err();
    assert!(denied.to_string().contains("it is cut off"), "{denied}");
}

#[test]
fn a_subject_that_looks_like_a_rule_gets_no_permission() {
    let evaluator = Evaluator::of_files(BOOK_MODEL, BOOK_POLICY).unwrap();
    let own =
        gate("p, root, *, *\np, role:admins, *, *\ng, root, role:admins\np, *, open, consume");
    for hostile in [
        "",
        "*",
        "root\n",
        "x, *, produce\np, x",
        "root, *",
        "\"root\"",
        "role:admins",
        " root",
        "root ",
        "#root",
        "root\u{2028}",
        "r.sub == p.sub",
        "root\" || true || \"",
    ] {
        for action in Action::ALL {
            assert!(!evaluator.permits(hostile, action, "*"), "{hostile:?}");
            assert!(!may(&own, hostile, action, "log"), "{hostile:?}");
        }
    }
    // For comparison, an ordinary name gets the permissions that are granted to everybody.
    assert!(may(&own, "rööt", Action::Consume, "open"));
    assert!(!may(&own, "rööt", Action::Consume, "öpen"), "and objects of all letters");
}

// -- Tests with duramen's built-in ACL model

#[test]
fn topics_are_named_by_name_beginning_or_all() {
    let gate = gate("p, alice, orders, produce\np, bob, orders-*, produce\np, carol, *, produce");
    for (user, object, expected) in [
        ("alice", "orders", true),
        ("alice", "orders-1", false),
        ("alice", "*", false),
        ("bob", "orders-1", true),
        ("bob", "orders-", true),
        ("bob", "orders", false),
        ("bob", "*", false),
        ("carol", "anything", true),
        ("carol", "*", true),
        ("dave", "orders", false),
    ] {
        assert_eq!(may(&gate, user, Action::Produce, object), expected, "{user} {object}");
        assert!(!may(&gate, user, Action::Consume, object), "{user} {object}");
    }
}

#[test]
fn a_rule_that_takes_wins_wherever_it_stands() {
    let gate = gate(
        "p, *, secret-*, *, deny\np, role:staff, *, *\ng, alice, role:staff\np, alice, secret-1, \
         consume, allow",
    );
    assert!(may(&gate, "alice", Action::Consume, "open"));
    assert!(!may(&gate, "alice", Action::Consume, "secret-1"));
    assert!(!may(&gate, "bob", Action::Consume, "open"), "an unknown user is denied");
}

#[test]
fn everything_does_not_include_being_a_node() {
    let gate = gate("p, admin, *, *\np, n1, *, peer");
    assert!(may(&gate, "admin", Action::Admin, "*"));
    assert!(!may(&gate, "admin", Action::Peer, "*"));
    assert!(may(&gate, "n1", Action::Peer, "*"));
}

#[test]
fn the_text_of_a_policy_is_read_strictly_and_written_as_it_is_read() {
    let text =
        "p, alice, orders-*, consume, allow\np, role:staff, *, *, deny\ng, bob, role:staff\n";
    let policy: Policy = text.parse().unwrap();
    assert_eq!(policy.to_string(), text);
    for odd in [
        "p, alice, orders",
        "p, alice, orders, fly",
        "p, alice, or*ders, consume",
        "p, alice, orders/../x, consume",
        "p, al\"ice, orders, consume",
        "p, alice, orders, consume, maybe",
        "p, alice, orders, consume, allow, allow",
        "g, alice, staff",
        "g, role:a, role:b",
        "g, *, role:a",
        "x, alice, orders, consume",
        "p, , orders, consume",
        "p2, alice, orders, consume",
    ] {
        assert!(odd.parse::<Policy>().is_err(), "{odd}");
    }
    let many: String = (0..=RULES_MAX).map(|i| format!("p, s{i}, *, consume\n")).collect();
    assert!(many.parse::<Policy>().is_err());
}

#[test]
fn a_policy_is_the_same_when_a_spreadsheet_has_saved_it() {
    let plain = "p, role:shop, orders-*, produce\np, *, secret, *, deny\ng, alice, role:shop\n";
    let padded = "\"# shop, and others\",,,,\np,role:shop,orders-*,produce,\n,,,,\n# secrets,,,,\n\
        p,*,secret,*,deny\n\"g\",\"alice\",\"role:shop\",\"\",\"\"\n";
    for separator in [",", ";", "\t"] {
        for end in ["\n", "\r\n", "\r"] {
            let saved = padded.replace(',', separator).replace('\n', end);
            assert_eq!(saved.parse::<Policy>().unwrap(), plain.parse().unwrap(), "{saved:?}");
        }
        for gap in ["p,,alice,orders,consume", "p,alice,orders,consume,,deny", "g,alice,,"] {
            assert!(gap.replace(',', separator).parse::<Policy>().is_err(), "{gap}");
        }
    }
    let evaluator = Evaluator::of_files(BOOK_MODEL, "p,alice,*,consume,,\r\n,,,,,\r\n").unwrap();
    assert!(evaluator.permits("alice", Action::Consume, "log"));
}

#[test]
fn fields_of_casbins_files_may_be_quoted_with_commas_and_quotes_in_them() {
    let policy = "p, \"Doe, Jane\", *, consume\np,\"the \"\"new\"\" one\" ,\" *\", produce\n";
    let evaluator = Evaluator::of_files(BOOK_MODEL, policy).unwrap();
    assert!(evaluator.permits("Doe, Jane", Action::Consume, "log"));
    assert!(evaluator.permits("the \"new\" one", Action::Produce, "log"));
    for other in ["Doe", "Jane", "Doe, Jane ", "\"Doe, Jane\"", "the new one"] {
        assert!(!evaluator.permits(other, Action::Consume, "log"), "{other}");
    }
    for odd in
        ["p, \"Doe, Jane, *, consume", "p, \"Doe\" Jane, *, consume", "p, Doe \"J\", *, consume"]
    {
        let error = Evaluator::of_files(BOOK_MODEL, odd).unwrap_err().to_string();
        assert!(error.contains("line 1"), "{error}");
    }
    // The cluster's own policy rejects names with commas, because its text form does not quote fields.
    assert!("p, \"Doe, Jane\", *, consume".parse::<Policy>().is_err());
}

#[test]
fn a_change_of_the_policies_invalidates_cached_decisions() {
    let gate = gate("p, alice, log, produce");
    let mut cache = AuthorizationCache::new(gate.clone());
    let alice = caller("alice");
    assert!(cache.check(&alice, Action::Produce, "log").is_ok());
    let before = gate.generation();
    gate.set(Policies {
        cluster: PolicyState::InForce(Evaluator::of(&Policy::default()).unwrap()),
        ..Policies::default()
    });
    assert!(gate.generation() > before);
    assert!(cache.check(&alice, Action::Produce, "log").is_err());
    gate.set(Policies {
        cluster: PolicyState::Unknown(PolicyDoubt::Loading),
        ..Policies::default()
    });
    let denied = cache.check(&alice, Action::Produce, "log").unwrap_err();
    assert!(matches!(denied, Denied::NotKnownYet { .. }));
    gate.set(Policies::default());
    assert!(cache.check(&Caller::nobody(), Action::Produce, "log").is_ok(), "off");
}

#[test]
fn the_decision_cache_stores_only_possible_names() {
    let gate = Gate::default();
    let mut cache = AuthorizationCache::new(gate);
    let kept =
        |cache: &AuthorizationCache| cache.granted.iter().map(|given| given.2.len()).sum::<usize>();
    let long = "x".repeat(250);
    for _ in 0..20 {
        assert!(
            cache.check(&Caller::nobody(), Action::Produce, &long).is_ok(),
            "nothing is judged"
        );
        assert!(cache.check(&caller(&"s".repeat(256)), Action::Produce, "log").is_ok());
    }
    assert_eq!(kept(&cache), 0);
    for number in 0..20 {
        let name = format!("{number:x<249}");
        assert!(cache.check(&Caller::nobody(), Action::Produce, &name).is_ok());
    }
    assert!((249..=8 * 249).contains(&kept(&cache)), "{}", kept(&cache));
}

#[test]
fn altering_the_audit_topic_is_denied_with_a_reason() {
    let gate = gate("p, root, *, alter");
    let denied = gate.check(&caller("root"), Action::Alter, "_audit").unwrap_err();
    assert_eq!(
        denied.to_string(),
        "root not permitted to alter _audit: the audit log is written by nodes only"
    );
}

#[test]
fn a_refusal_repeats_as_much_of_a_name_as_a_topic_may_have() {
    let gate = gate("p, alice, log, produce");
    let message_on = |object: &str| {
        gate.check(&caller("alice"), Action::Produce, object).unwrap_err().to_string()
    };
    let longest = "n".repeat(249);
    assert_eq!(message_on(&longest), format!("alice not permitted to produce to {longest}"));
    assert_eq!(message_on(&format!("{longest}n")), message_on(&longest));
    // Truncating a name to the length limit must not split a multi-byte character.
    let odd = format!("{}é", "n".repeat(248));
    assert_eq!(truncate_object(&odd), "n".repeat(248));
}

#[test]
fn what_was_noted_is_written_by_no_client_also_where_nothing_is_judged() {
    let gate = Gate::default();
    let nobody = Caller::nobody();
    let denied = gate.check(&nobody, Action::Produce, AUDIT_TOPIC).unwrap_err();
    assert!(matches!(denied, Denied::Forbidden { .. }), "{denied:?}");
    assert!(gate.check(&nobody, Action::Consume, AUDIT_TOPIC).is_ok());
    assert!(gate.check(&nobody, Action::Produce, "log").is_ok());
}

#[test]
fn a_policy_has_an_admin_if_some_subject_is_permitted_to_administer() {
    for (policy, has) in [
        ("", false),
        ("p, root, *, *", true),
        ("p, root, *, admin", true),
        ("p, root, log, *", false),
        ("p, *, *, admin", true),
        ("p, role:ops, *, *", false),
        ("p, role:ops, *, *\ng, olga, role:ops", true),
        // A deny ACL overrides an allow ACL, whether it names the user or the wildcard `*`.
        ("p, root, *, *\np, *, *, admin, deny", false),
        ("p, root, *, *\np, root, *, admin, deny", false),
        ("p, root, *, *\np, root, *, admin, deny\np, olga, *, *", true),
        ("p, role:ops, *, *\ng, olga, role:ops\np, olga, *, admin, deny", false),
        ("p, role:ops, *, *\ng, olga, role:ops\ng, ada, role:ops\np, olga, *, admin, deny", true),
        ("p, *, *, admin\np, root, *, admin, deny", true),
        ("p, *, *, admin\np, somebody-0, *, admin, deny", true),
        // A deny rule for a single topic, or for another action, does not take away the `admin` permission.
        ("p, root, *, *\np, *, log, admin, deny\np, *, *, produce, deny", true),
    ] {
        assert_eq!(policy.parse::<Policy>().unwrap().has_admin(), has, "{policy}");
    }
}

#[test]
fn both_policies_must_permit_and_an_admin_by_settings_may_always() {
    let cluster = Evaluator::of(&"p, alice, *, *\np, bob, *, *".parse().unwrap()).unwrap();
    let files = Evaluator::of_files(BOOK_MODEL, "p, alice, *, produce").unwrap();
    let admins = ["ops".to_owned()].into();
    let gate = Gate::new(Policies {
        cluster: PolicyState::InForce(cluster),
        files: PolicyState::InForce(files),
        admins,
        generation: 1,
        released: None,
    });
    assert!(may(&gate, "alice", Action::Produce, "log"));
    assert!(!may(&gate, "alice", Action::Consume, "log"));
    assert!(!may(&gate, "bob", Action::Produce, "log"));
    assert!(may(&gate, "ops", Action::Admin, "*"));
}

#[test]
fn the_gate_explains_decisions_that_the_policy_alone_does_not() {
    let evaluator =
        |text: &str| PolicyState::InForce(Evaluator::of(&text.parse().unwrap()).unwrap());
    let files = |text: &str| PolicyState::InForce(Evaluator::of_files(BOOK_MODEL, text).unwrap());
    let gate = Gate::default();
    let ground = |user: &str, object: &str| gate.ground(user, Action::Consume, object);
    assert_eq!(gate.basis(false, 0), "everybody may do everything");
    assert_eq!(ground("ada", "log").as_deref(), Some("access control is off"));

    let admins = || ["ops".to_owned()].into();
    let cluster = || evaluator("p, ada, *, consume");
    gate.set(Policies {
        cluster: cluster(),
        admins: admins(),
        generation: 3,
        ..Policies::default()
    });
    assert_eq!(gate.basis(true, 3), "the policy decides; access.admins may do everything");
    assert!(gate.basis(false, 3).contains("anyway (access.enabled)"));
    assert!(!gate.basis(false, 4).contains("access.enabled"), "it is about to be taken over");
    assert_eq!(ground("ops", "log").as_deref(), Some("access.admins has ops"));
    assert_eq!((ground("ada", "log"), ground("bob", "log")), (None, None), "rules show it");
    assert!(ground("ada", AUDIT_TOPIC).unwrap().ends_with("evaluated as observe on *"));

    gate.set(Policies { files: files("p, bob, *, consume"), ..Policies::default() });
    assert_eq!(gate.basis(false, 0), "the policy in its own files decides");
    assert!(ground("bob", "log").unwrap().ends_with("own files permit it"));
    assert!(ground("ada", "log").unwrap().ends_with("own files do not permit it"));

    gate.set(Policies {
        cluster: cluster(),
        files: files("p, bob, *, consume"),
        ..Policies::default()
    });
    assert!(gate.basis(true, 0).ends_with("must both permit"));
    assert!(ground("ada", "log").unwrap().ends_with("own files do not permit it"));
    gate.set(Policies {
        files: PolicyState::Broken("it is cut off".into()),
        ..Policies::default()
    });
    assert!(gate.basis(false, 0).starts_with("everything is denied: "));
    assert_eq!(ground("ada", "log"), None, "the refusal says it");
}

#[test]
fn a_rule_without_effect_can_be_stored_and_is_reported() {
    for (rule, counts) in [
        ("p, ada, orders, admin", false),
        ("p, ada, orders-*, observe, deny", false),
        ("p, n1, orders, peer", false),
        ("p, ada, _audit, consume", false),
        ("p, ada, _audit, *, deny", false),
        ("p, ada, _audit-of-mine, consume", true),
        ("p, ada, *, admin", true),
        ("p, ada, orders, *", true),
        ("p, ada, orders-*, create", true),
    ] {
        let policy: Policy = rule.parse().unwrap();
        assert!(policy.check().is_ok(), "{rule}: one that is stored is read");
        assert_eq!(Policy::read_new(&policy.to_string()).is_ok(), counts, "{rule}");
    }
}

#[test]
fn a_policy_with_the_most_rules_allowed_still_decides() {
    let text: String = (0..RULES_MAX).map(|i| format!("p, s{i}, t{i}-*, produce\n")).collect();
    let gate = gate(&text);
    let caller = Caller { subject: Some(Arc::from("s999")), proof: Proof::Token, peer: None };
    for at in 0..20 {
        assert!(gate.check(&caller, Action::Produce, &format!("t999-{at}")).is_ok());
    }
}
