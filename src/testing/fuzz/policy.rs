//! Fuzzes access policies and casbin models. Whatever they contain, nothing may be permitted without an ACL.

use duramen_metadata::access::{
    Action, Effect, Evaluator, Gate, Policies, Policy, PolicyState, is_subject,
};
use duramen_model::{Caller, Proof, lines_of};

const MODEL: &str = "[request_definition]\nr = sub, obj, act\n[policy_definition]\n\
    p = sub, obj, act\n[policy_effect]\ne = some(where (p.eft == allow))\n[matchers]\n\
    m = r.sub == p.sub && r.obj == p.obj && r.act == p.act\n";
/// Subject names to which a policy must never grant access by accident.
const UNAUTHORIZED_NAMES: [&str; 5] = ["mallory", "", "*", "role:w", "a,b"];
const OBJECTS_MAX: usize = 3;

/// Parses the input as an access policy in duramen's own format, and checks which requests the policy permits.
pub(super) fn run(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    let Ok(policy) = text.parse::<Policy>() else { return };
    assert_eq!(policy.to_string().parse::<Policy>().as_ref(), Ok(&policy), "written and read");
    let evaluator = Evaluator::of(&policy).expect("a parsed policy can be evaluated");
    let cluster = PolicyState::InForce(Evaluator::of(&policy).expect("as before"));
    let gate = Gate::new(Policies { cluster, ..Policies::default() });
    let named = policy.rules.iter().map(|rule| rule.subject.as_str());
    let played = policy.members.iter().map(|member| member.subject.as_str());
    let subjects: Vec<&str> = named.chain(played).take(4).chain(UNAUTHORIZED_NAMES).collect();
    let objects = policy.rules.iter().map(|rule| rule.object.as_str());
    let objects: Vec<&str> = objects.take(OBJECTS_MAX).chain(["log", "*"]).collect();
    let at = bytes.len();
    for (n, subject) in subjects.iter().enumerate() {
        for (m, object) in objects.iter().enumerate() {
            let action = Action::ALL[(at + n + m) % Action::ALL.len()];
            let matching_acls = policy.speaking(subject, action, object);
            let gives = matching_acls.iter().any(|rule| rule.effect == Effect::Allow)
                && !matching_acls.iter().any(|rule| rule.effect == Effect::Deny);
            let is_permitted = evaluator.permits(subject, action, object);
            assert_eq!(is_permitted, gives, "{subject:?} {action} {object:?}");
            assert!(!is_permitted || is_subject(subject), "{subject:?} is not a valid subject");
            let subject = Some((*subject).into());
            let caller = Caller { subject, proof: Proof::Certificate, peer: None };
            for _ in 0..2 {
                assert_eq!(gate.check(&caller, action, object).is_ok(), is_permitted, "the gate");
            }
        }
    }
    assert!(gate.check(&Caller::nobody(), Action::Consume, "log").is_err(), "nobody passes");
}

/// Parses the input as a casbin model and a policy, separated by a zero byte. If there is no model, proglog's model is
/// used, which permits only what an ACL names explicitly.
pub(super) fn model(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    let (model, policy) = text.split_once('\0').unwrap_or(("", text));
    let is_proglog_model = model.is_empty();
    let model = if is_proglog_model { MODEL } else { model };
    if let Ok(empty) = Evaluator::of_files(model, "") {
        for subject in ["alice", "root"].into_iter().chain(UNAUTHORIZED_NAMES) {
            assert!(!empty.permits(subject, Action::Produce, "log"), "by no ACL: {subject:?}");
        }
    }
    let Ok(evaluator) = Evaluator::of_files(model, policy) else { return };
    // Skip subject names that contain a comma, because a casbin policy can validly name them in a quoted field.
    for subject in
        ["alice", "root"].into_iter().chain(UNAUTHORIZED_NAMES).filter(|name| !name.contains(','))
    {
        for action in [Action::Produce, Action::Peer] {
            let is_permitted = evaluator.permits(subject, action, "log");
            assert_eq!(is_permitted, evaluator.permits(subject, action, "log"), "asked twice");
            assert!(!is_permitted || is_subject(subject), "{subject:?} is not a valid subject");
            let is_named = || {
                let fields = |line: &str| {
                    let field = |field: &str| field.trim().trim_matches('"').to_owned();
                    let fields = line.split([',', ';', '\t']).map(field);
                    fields.filter(|field| !field.is_empty()).collect::<Vec<_>>()
                };
                lines_of(policy).any(|line| fields(line) == ["p", subject, "*", action.name()])
            };
            assert!(!is_permitted || !is_proglog_model || is_named(), "{subject} {action}: no ACL");
        }
    }
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let texts = [
        "p, root, *, *\n",
        "p, alice, orders-*, produce\np, alice, orders-x, produce, deny\n",
        "p, role:w, log, produce\ng, alice, role:w\np, *, log, consume\n",
        "# nobody\n\np, \"bob\", log, consume, allow\n",
        "p, alice, log\n",
        "p, alice, topic:lo*, Read\np, *, group:shop, All, deny\np, bob, cluster:*, alter\n",
        "g, alice, bob\n",
        "p, role:w, *, peer\ng, n1, role:w\np, n1, *, *, deny\n",
    ];
    texts.map(|text| text.as_bytes().to_vec()).to_vec()
}

pub(super) fn model_seeds() -> Vec<Vec<u8>> {
    let roles = MODEL
        .replace("[policy_effect]", "[role_definition]\ng = _, _\n[policy_effect]")
        .replace("r.sub == p.sub", "g(r.sub, p.sub)");
    let texts = [
        "p, root, *, produce\np, root, *, consume\n".to_owned(),
        "p, alice, log, produce\n".to_owned(),
        format!("{MODEL}\0p, root, *, produce\n"),
        format!("{roles}\0p, w, *, produce\ng, alice, w\n"),
        format!(
            "{}\0p, alice, *, produce",
            MODEL.replace("r.obj == p.obj", "keyMatch(r.obj, p.obj)")
        ),
        format!(
            "{}\0p, a, *, b",
            MODEL.replace("r.sub == p.sub &&", "regexMatch(r.sub, p.sub) ||")
        ),
        MODEL.replace("p = sub, obj, act", "p = sub"),
    ];
    texts.map(String::into_bytes).to_vec()
}
