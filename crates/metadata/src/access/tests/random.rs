//! Property tests with random policies. They check that the built-in ACL evaluation makes the same decisions as
//! casbin, and that the policy parser never panics.

use super::*;
use crate::access::evaluator::enforcer;
use crate::access::policy::covers;
use casbin::function_map::OperatorFunction;
use casbin::rhai::ImmutableString;
use casbin::{CoreApi, Enforcer};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

fn names() -> impl Strategy<Value = String> {
    prop_oneof![Just("a".to_owned()), Just("b".to_owned()), Just("c".to_owned())]
}

fn policies() -> impl Strategy<Value = Policy> {
    let subject = prop_oneof![
        names(),
        Just("*".to_owned()),
        Just("role:x".to_owned()),
        Just("role:y".to_owned())
    ];
    let object = prop_oneof![Just("*"), Just("t*"), Just("t1"), Just("u")];
    let action = prop_oneof![
        Just(Actions::All),
        proptest::sample::select(&Action::ALL[..]).prop_map(Actions::One)
    ];
    let effect = prop_oneof![3 => Just(Effect::Allow), 1 => Just(Effect::Deny)];
    let rule = (subject, object, action, effect).prop_map(|(subject, object, action, effect)| {
        Rule { subject, object: object.into(), action, effect }
    });
    let member = (names(), prop_oneof![Just("role:x"), Just("role:y")])
        .prop_map(|(subject, role)| Membership { subject, role: role.into() });
    let rules = proptest::collection::btree_set(rule, 0..12);
    let members = proptest::collection::btree_set(member, 0..4);
    (rules, members).prop_map(|(rules, members)| Policy { rules, members })
}

/// Returns a native or Kafka ACL for any kind of resource.
fn any_rule(effect: Effect) -> impl Strategy<Value = Rule> {
    let subject = proptest::sample::select(&["a", "b", "*", "role:x"][..]);
    let mut permissions = Vec::new();
    for object in ["*", "t*", "t1"] {
        let actions = Action::ALL.map(Action::name).into_iter().chain(["*"]);
        permissions.extend(actions.map(|action| (object.to_owned(), action)));
    }
    for kind in ["topic", "group", "transaction", "cluster"] {
        for pattern in ["*", "t*", "t1"] {
            permissions.extend(Operation::ALL.map(|(_, name)| (format!("{kind}:{pattern}"), name)));
        }
    }
    permissions.retain(|(object, action)| Rule::read("a", object, action, effect).is_ok());
    (subject, proptest::sample::select(permissions)).prop_map(move |(subject, (object, action))| {
        Rule::read(subject, &object, action, effect).unwrap()
    })
}

/// Returns the decision on every request of a fixed set.
fn decisions(rules: impl IntoIterator<Item = Rule>) -> Vec<bool> {
    let members = [Membership { subject: "a".into(), role: "role:x".into() }].into();
    let policy = Policy { rules: rules.into_iter().collect(), members };
    let gate = gate(&policy.to_string());
    let mut all = Vec::new();
    for subject in ["a", "b", "c"] {
        for action in Action::ALL.into_iter().chain([Action::AlterConfigs]) {
            for name in ["*", "t1", "t2", "u", AUDIT_TOPIC] {
                all.push(may(&gate, subject, action, name));
                all.extend(
                    [Named::Group, Named::Transaction].map(|named| {
                        gate.check_named(&caller(subject), action, named, name).is_ok()
                    }),
                );
            }
        }
    }
    all
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(18), ..ProptestConfig::with_cases(256) })]
    #[test]
    fn removing_an_allow_acl_or_adding_a_deny_acl_permits_nothing_new(
        allowing in proptest::collection::vec(any_rule(Effect::Allow), 1..8),
        denying in proptest::collection::vec(any_rule(Effect::Deny), 1..4),
    ) {
        let with = |allowing: &[Rule], denying: &[Rule]| decisions([allowing, denying].concat());
        let before = with(&allowing, &denying[1..]);
        for after in [with(&allowing[1..], &denying[1..]), with(&allowing, &denying)] {
            prop_assert!(after.iter().zip(&before).all(|(after, before)| after <= before));
        }
    }
}

/// A casbin model that is equivalent to duramen's built-in ACL evaluation.
const OWN_MODEL: &str = r#"
[request_definition]
r = sub, obj, act

[policy_definition]
p = sub, obj, act, eft

[role_definition]
g = _, _

[policy_effect]
e = some(where (p.eft == allow)) && !some(where (p.eft == deny))

[matchers]
m = (r.act == p.act || p.act == "*" && r.act != "peer") && covers(p.obj, r.obj) && (p.sub == "*" || g(r.sub, p.sub))
"#;

/// Builds a casbin enforcer for `policy`.
fn casbin_of(policy: &Policy) -> Enforcer {
    let rules = policy.rules.iter().map(|rule| {
        let subject = rule.subject.clone();
        let object = rule.object.clone();
        vec![subject, object, rule.action.to_string(), rule.effect.name().into()]
    });
    let roles = policy.members.iter().map(|member| {
        let subject = member.subject.clone();
        let role = member.role.clone();
        vec![subject, role]
    });
    let mut enforcer = enforcer(OWN_MODEL, rules.collect(), roles.collect()).unwrap();
    let function = OperatorFunction::Arg2(|rule, requested| {
        let rule: ImmutableString = rule.cast();
        let requested: ImmutableString = requested.cast();
        covers(&rule, &requested).into()
    });
    enforcer.add_function("covers", function);
    enforcer
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn our_own_rules_are_judged_as_casbin_judges_them_and_as_they_are_explained(policy in policies()) {
        let read: Policy = policy.to_string().parse().unwrap();
        prop_assert_eq!(&read, &policy);
        let gate = Gate::new(Policies {
            cluster: PolicyState::InForce(Evaluator::of(&policy).unwrap()),
            ..Policies::default()
        });
        let casbin = (!policy.rules.is_empty()).then(|| casbin_of(&policy));
        let mut cache = AuthorizationCache::new(gate.clone());
        for user in ["a", "b", "d"] {
            for action in [Action::Produce, Action::Consume, Action::Admin, Action::Peer] {
                for object in ["*", "t", "t1", "u"] {
                    let asked = (user, object, action.name());
                    let expected = casbin.as_ref().is_some_and(|casbin| casbin.enforce(asked).unwrap());
                    prop_assert_eq!(may(&gate, user, action, object), expected, "{} {} {}", user, action, object);
                    let passed = cache.check(&caller(user), action, object).is_ok();
                    prop_assert_eq!(passed, expected);
                    let passed = cache.check(&caller(user), action, object).is_ok();
                    prop_assert_eq!(passed, expected, "remembered");
                    let speaking = policy.speaking(user, action, object);
                    let is_taken = speaking.iter().any(|rule| rule.effect == Effect::Deny);
                    prop_assert_eq!(!is_taken && !speaking.is_empty(), expected, "explained");
                }
            }
        }
    }

    #[test]
    fn no_text_makes_the_reader_panic_or_permit_a_stranger(text in "(p|g|#|,|\\*|\"|[a-c]|\n| |produce){0,60}") {
        if let Ok(policy) = text.parse::<Policy>() {
            prop_assert!(policy.check().is_ok());
            let again: Policy = policy.to_string().parse().unwrap();
            prop_assert_eq!(again, policy);
        }
        if let Ok(evaluator) = Evaluator::of_files(BOOK_MODEL, &text) {
            prop_assert!(!evaluator.permits("stranger", Action::Produce, "*"));
        }
    }
}
