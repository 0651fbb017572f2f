//! Finds what the end of the [lenient rules](duramen_metadata::access::ReleasedRules) would break, and the commands that
//! prepare for it. This module does no I/O.

use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_metadata::access::{
    ANYONE, Effect, Evaluator, PROVIDER_PREFIX, PermissionUse, Policy, Rule, USES_MAX, read_subject,
};
use duramen_metadata::cluster::{QuotaOwner, Quotas};
use std::collections::{BTreeMap, BTreeSet};

/// The subject of a use whose client is not known. No client can have this name.
pub(super) const UNKNOWN_CLIENT: &str = ANYONE;

/// Returns the obstacles that follow from the policy and the nodes' reports. `has_provider` says whether accounts of an
/// identity provider are about to be renamed.
pub(super) fn find(
    policy: &Policy,
    quotas: &Quotas,
    reports: &[pb::AccessUses],
    has_provider: bool,
) -> Vec<pb::UpgradeObstacle> {
    let mut obstacles = Vec::new();
    if reports.iter().any(|report| report.is_incomplete) {
        let sentence = format!(
            "clients have used more than {USES_MAX} permissions at one node, so this list lacks \
             some: grant prefixes, and restart the nodes to count anew"
        );
        obstacles.push(pb::UpgradeObstacle { sentence, commands: Vec::new() });
    }
    let uses = reports.iter().flat_map(|report| &report.permissions).cloned();
    let uses: BTreeSet<_> = uses
        .map(|pb::PermissionUse { subject, object, operation }| PermissionUse {
            subject,
            object,
            operation,
        })
        .collect();
    let (missing, unclaimed) = match Evaluator::of(policy) {
        Ok(evaluator) => missing_permissions(&evaluator, &uses),
        Err(_) => Default::default(),
    };
    // The first ACL for a name excludes all other clients, so those that consume or produce get theirs first.
    for is_active in [true, false] {
        for (subject, lacking) in &missing {
            let part: Vec<_> =
                lacking.iter().copied().filter(|it| it.is_active() == is_active).collect();
            obstacles.extend((!part.is_empty()).then(|| lost_permissions(subject, &part)));
        }
    }
    obstacles.extend(unclaimed.into_iter().map(unclaimed_name));
    let mut accounts = BTreeMap::<&str, bool>::new();
    for account in reports.iter().flat_map(|report| &report.provider_accounts) {
        *accounts.entry(&account.name).or_default() |= account.is_superuser;
    }
    let has_provider = has_provider || !accounts.is_empty();
    obstacles
        .extend(ineffective_denies(policy, |name| has_provider && !accounts.contains_key(name)));
    for (name, is_superuser) in accounts {
        let lacking = missing.get(name).map(Vec::as_slice).unwrap_or_default();
        obstacles.extend(renamed_account(policy, quotas, name, lacking));
        if is_superuser {
            let sentence = format!(
                "the identity provider's account {name} would stop being a superuser: if it should \
                 be one, add {PROVIDER_PREFIX}{name} to access.admins, and restart the nodes"
            );
            obstacles.push(pb::UpgradeObstacle { sentence, commands: Vec::new() });
        }
    }
    obstacles
}

/// Returns the uses that would break by their client, and the stored names for which no client is known.
fn missing_permissions<'u>(
    evaluator: &Evaluator,
    uses: &'u BTreeSet<PermissionUse>,
) -> (BTreeMap<&'u str, Vec<&'u PermissionUse>>, Vec<&'u PermissionUse>) {
    let (stored, observed): (Vec<_>, Vec<_>) =
        uses.iter().partition(|used| used.subject == UNKNOWN_CLIENT);
    let active: BTreeSet<_> =
        observed.iter().filter(|used| used.is_active()).map(|used| &used.object).collect();
    let mut unclaimed = stored;
    unclaimed.retain(|used| !active.contains(&used.object) && used.would_break(evaluator));
    // An ACL for an onlooker would exclude the name's unknown client at once.
    let must_wait: BTreeSet<_> = unclaimed.iter().map(|used| &used.object).collect();
    let is_implied = |used: &PermissionUse| {
        let with = |operation: &str| PermissionUse { operation: operation.into(), ..used.clone() };
        used.operation == "Describe" && ["Read", "Write"].iter().any(|it| uses.contains(&with(it)))
    };
    let mut missing = BTreeMap::<_, Vec<_>>::new();
    for used in observed.iter().filter(|used| !is_implied(used) && used.would_break(evaluator)) {
        if !must_wait.contains(&used.object) {
            missing.entry(used.subject.as_str()).or_default().push(*used);
        }
    }
    (missing, unclaimed)
}

/// Returns the deny ACLs that will not match the client for which they were written, with copies that will.
/// `may_be_idle_account` says whether a name could be that of a provider's account that has not signed in lately.
fn ineffective_denies(
    policy: &Policy,
    may_be_idle_account: impl Fn(&str) -> bool,
) -> Vec<pb::UpgradeObstacle> {
    let denies = policy.denies_by_subject();
    let copies = |rules: &[&Rule], to: &str| -> Vec<_> {
        let present = denies.get(to).into_iter().flatten().map(|rule| rule.object_and_action());
        let present: BTreeSet<_> = present.collect();
        let wanted: BTreeSet<_> = rules.iter().map(|rule| rule.object_and_action()).collect();
        let copy = |(object, action): &(String, String)| {
            command(&["acl", "add"], &["--deny"], &[to, object, action])
        };
        wanted.difference(&present).map(copy).collect()
    };
    let obstacle = |(&subject, rules): (&&str, &Vec<&Rule>)| {
        let (sentence, commands) = match read_subject(subject) {
            Err(error) => {
                let sentence = format!("a deny ACL has no effect, and must be replaced: {error}");
                return Some(pb::UpgradeObstacle { sentence, commands: Vec::new() });
            }
            Ok(name) if name != subject => {
                (format!("the deny ACLs for {subject} do not match {name}"), copies(rules, name))
            }
            Ok(name) if may_be_idle_account(name) && !name.starts_with(PROVIDER_PREFIX) => (
                format!("an account {name} of the identity provider would escape its deny ACLs"),
                copies(rules, &format!("{PROVIDER_PREFIX}{name}")),
            ),
            Ok(_) => return None,
        };
        (!commands.is_empty()).then_some(pb::UpgradeObstacle { sentence, commands })
    };
    denies.iter().filter_map(obstacle).collect()
}

fn lost_permissions(subject: &str, lacking: &[&PermissionUse]) -> pb::UpgradeObstacle {
    let mut sentence = format!("{subject} would lose permissions that it has used without an ACL");
    for PermissionUse { object, operation, .. } in lacking.iter().filter(|used| is_prefix(used)) {
        sentence += &format!("; it has used {operation} on a name that only {object} can match");
    }
    pb::UpgradeObstacle { sentence, commands: grants(subject, lacking) }
}

/// Returns whether an ACL for this use would cover other names too. No command grants that, or a client could obtain all
/// groups by using one that is called `*`.
fn is_prefix(used: &PermissionUse) -> bool {
    used.object.ends_with(ANYONE)
}

fn unclaimed_name(PermissionUse { object, operation, .. }: &PermissionUse) -> pb::UpgradeObstacle {
    let sentence = format!(
        "{object} has no ACL, and no client has used it since the nodes started: if one will, grant \
         it {operation}"
    );
    pb::UpgradeObstacle { sentence, commands: Vec::new() }
}

/// Returns the commands that give an account's new name what its old one has, or is about to get through `lacking`.
fn renamed_account(
    policy: &Policy,
    quotas: &Quotas,
    name: &str,
    lacking: &[&PermissionUse],
) -> Option<pb::UpgradeObstacle> {
    let new_name = format!("{PROVIDER_PREFIX}{name}");
    let Policy { rules, members } = policy.missing_copies(name, &new_name);
    // Deny ACLs come first, so that the new name never has more permissions than the old one.
    let (denying, allowing): (Vec<_>, Vec<_>) =
        rules.iter().partition(|rule| rule.effect == Effect::Deny);
    let rules = denying.into_iter().chain(allowing).map(|rule| {
        let (object, action) = rule.object_and_action();
        let options: &[&str] = if rule.effect == Effect::Deny { &["--deny"] } else { &[] };
        command(&["acl", "add"], options, &[&new_name, &object, &action])
    });
    let roles = members.iter().map(|it| command(&["acl", "add"], &[], &[&new_name, &it.role]));
    let mut commands: Vec<_> = rules.chain(roles).chain(grants(&new_name, lacking)).collect();
    let [rates, new_rates] =
        [name, &new_name].map(|user| quotas.stored(&QuotaOwner::user(Some(user))));
    if !rates.is_empty() && new_rates.is_empty() {
        let write = rates.write.map(|rate| format!("--write-bytes={rate}B"));
        let read = rates.read.map(|rate| format!("--read-bytes={rate}B"));
        let options: Vec<_> = write.iter().chain(&read).map(String::as_str).collect();
        commands.push(command(&["quota", "set"], &options, &[&new_name]));
    }
    let sentence = format!(
        "the identity provider's account {name} will be called {new_name}, and would lose the ACLs \
         and the quota of its old name"
    );
    (!commands.is_empty()).then_some(pb::UpgradeObstacle { sentence, commands })
}

fn grants(subject: &str, uses: &[&PermissionUse]) -> Vec<String> {
    let grant =
        |it: &&PermissionUse| command(&["acl", "add"], &[], &[subject, &it.object, &it.operation]);
    uses.iter().filter(|used| !is_prefix(used)).map(grant).collect()
}

/// Formats a command for a POSIX shell. `values` can come from clients, so none may act as an option.
fn command(subcommand: &[&str], options: &[&str], values: &[&str]) -> String {
    let separator = values.iter().any(|value| value.starts_with('-')).then_some("--");
    let values = shlex::try_join(values.iter().copied()).unwrap_or_default();
    let words = ["duramen"].iter().chain(subcommand).chain(options).copied().chain(separator);
    words.chain([values.as_str()]).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(uses: &[[&str; 3]]) -> pb::AccessUses {
        let permissions = uses.iter().map(|used| {
            let [subject, object, operation] = used.map(String::from);
            pb::PermissionUse { subject, object, operation }
        });
        pb::AccessUses { permissions: permissions.collect(), ..Default::default() }
    }

    fn obstacles(policy: &str, reports: &[pb::AccessUses]) -> Vec<pb::UpgradeObstacle> {
        find(&policy.parse().unwrap(), &Quotas::default(), reports, false)
    }

    fn commands(policy: &str, reports: &[pb::AccessUses]) -> Vec<String> {
        obstacles(policy, reports).into_iter().flat_map(|it| it.commands).collect()
    }

    #[test]
    fn each_use_without_an_acl_gets_one_command_until_the_operator_has_decided_on_it() {
        let reports = [
            report(&[["shop", "group:billing", "Read"], ["shop", "group:billing", "Describe"]]),
            report(&[["shop", "group:billing", "Read"], ["ops", "topic:orders", "AlterConfigs"]]),
            report(&[["root", "group:mine", "Read"], ["", "group:of-a-superuser", "Read"]]),
        ];
        let policy = "p, root, *, admin\np, ops, topic:orders, Alter\n";
        assert_eq!(
            commands(policy, &reports),
            [
                "duramen acl add shop group:billing Read",
                "duramen acl add ops topic:orders AlterConfigs"
            ]
        );
        for decision in [
            "p, shop, group:bill*, Read",
            "p, other, group:billing, Read",
            "p, shop, group:*, All, deny",
        ] {
            let policy = format!("{policy}p, ops, orders, alter\n{decision}");
            assert_eq!(obstacles(&policy, &reports), [], "{decision}");
        }
    }

    #[test]
    fn a_stored_group_without_a_known_consumer_is_granted_to_nobody() {
        let stored = report(&[[UNKNOWN_CLIENT, "group:nightly", "Read"]]);
        let watched = report(&[["mon", "group:nightly", "Describe"]]);
        let reports = [stored.clone(), watched];
        for policy in ["p, root, *, admin", "p, mon, group:nightly, Describe"] {
            let found = obstacles(policy, &reports);
            assert!(found[0].sentence.starts_with("group:nightly has no ACL"), "{found:?}");
            assert_eq!((found.len(), found[0].commands.len()), (1, 0));
        }
        assert_eq!(
            commands("p, job, group:nightly, Read", &reports),
            ["duramen acl add mon group:nightly Describe"]
        );
        let consumed = report(&[["root", "group:nightly", "Read"]]);
        assert_eq!(obstacles("p, root, *, admin", &[stored.clone(), consumed]), []);
        assert_eq!(obstacles("p, job, group:nightly, Read", &[stored]), []);
    }

    #[test]
    fn a_providers_account_gets_copies_of_its_acls() {
        let account = pb::ProviderAccount { name: "ada".into(), is_superuser: false };
        let reports = [pb::AccessUses { provider_accounts: vec![account], ..Default::default() }];
        let policy = "p, ada, *, consume\np, ada, secret, *, deny\ng, ada, role:shop\n";
        assert_eq!(
            commands(policy, &reports),
            [
                "duramen acl add --deny oidc:ada secret '*'",
                "duramen acl add oidc:ada '*' consume",
                "duramen acl add oidc:ada role:shop"
            ]
        );
        let prepared = format!("{policy}{}", policy.replace("ada", "oidc:ada"));
        assert_eq!(obstacles(&prepared, &reports), []);
    }

    #[test]
    fn an_account_that_has_not_signed_in_keeps_its_denies_and_gains_nothing() {
        let policy = "p, root, *, *\np, fired, *, *, deny\np, role:temp, pay, consume, deny\n\
            p, role:temp, news, consume\ng, tom, role:temp\n";
        let found = |policy: &str| find(&policy.parse().unwrap(), &Quotas::default(), &[], true);
        assert_eq!(
            found(policy).into_iter().flat_map(|it| it.commands).collect::<Vec<_>>(),
            [
                "duramen acl add --deny oidc:fired '*' '*'",
                "duramen acl add --deny oidc:tom pay consume"
            ]
        );
        assert_eq!(
            found(&format!("{policy}p, oidc:fired, *, *, deny\ng, oidc:tom, role:temp")),
            []
        );
        assert_eq!(obstacles(policy, &[]), [], "without a provider");
    }

    #[test]
    fn a_stored_deny_that_matches_nobody_must_be_replaced() {
        let policy = "p, User:bob, pay, consume, deny\n";
        assert_eq!(commands(policy, &[]), ["duramen acl add --deny bob pay consume"]);
        assert_eq!(obstacles(&format!("{policy}p, bob, pay, consume, deny"), &[]), []);
        assert_eq!(obstacles("p, CN=bob, pay, consume, deny", &[]).len(), 1);
    }

    #[test]
    fn no_command_grants_a_prefix() {
        let found = obstacles("", &[report(&[["mallory", "group:*", "Read"]])]);
        assert!(found[0].sentence.contains("group:*") && found[0].commands.is_empty(), "{found:?}");
    }

    #[test]
    fn a_clients_text_stays_one_argument() {
        let line = &commands("", &[report(&[["--deny", "group:a b;$(c)'", "Read"]])])[0];
        let words = ["duramen", "acl", "add", "--", "--deny", "group:a b;$(c)'", "Read"];
        assert_eq!(shlex::split(line).unwrap(), words);
    }
}
