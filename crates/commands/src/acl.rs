//! `duramen acl`: shows and changes a cluster's access control policy through `duramen.v1.Admin`.

use crate::support::admin::ClusterCommonArgs;
use crate::support::hook::UpgradeHookArgs;
use crate::{Failure, FailureClass};
use clap::{Args, Subcommand};
use duramen_client::wire::pb::duramen::v1::change_access_request::Change;
use duramen_client::wire::pb::duramen::v1::{
    AccessState, ChangeAccessRequest, GetAccessRequest, TestAccessRequest, TestAccessResponse,
};
use duramen_metadata::access::{
    Effect, Membership, Policy, PolicyError, ROLE_PREFIX, Rule, read_subject,
};
use duramen_model::DetailedReason;
use duramen_model::escape::one_line;
use serde::Serialize;
use std::collections::BTreeSet;
use std::fmt::{self, Write};
use std::path::PathBuf;

/// Arguments of `duramen acl`.
#[derive(Debug, Args)]
pub struct AclArgs {
    #[command(subcommand)]
    command: AclCommand,
}

#[derive(Debug, Subcommand)]
enum AclCommand {
    /// Show the ACL policy, and whether it is enforced.
    List(AclCommonArgs),
    /// Add an ACL rule (SUBJECT OBJECT ACTIONS), or assign a role to a client (SUBJECT role:NAME).
    Add(AclEntryArgs),
    /// Remove an ACL rule, or revoke a role from a client.
    Remove(AclEntryArgs),
    /// Check whether the policy permits a request; exit code 77 if not.
    Test(AclTestArgs),
    /// Show the ACL rules that allow or deny a request.
    Explain(AclTestArgs),
    /// Replace the policy with the contents of a file in Casbin's CSV format.
    Load(AclLoadArgs),
    /// Enforce the policy: deny every request that no ACL rule allows. Exit code 69 unless all nodes confirm that.
    On(AclOnArgs),
    /// Stop enforcing the policy. The access settings of individual nodes still apply.
    Off(AclCommonArgs),
}

#[derive(Debug, Args)]
struct AclCommonArgs {
    #[command(flatten)]
    common: ClusterCommonArgs,
}

#[derive(Debug, Args)]
struct AclOnArgs {
    /// Succeed even if a node does not confirm. That node may serve every client until it reaches the cluster.
    #[arg(long)]
    force: bool,
    /// Fail unless every node confirms, which is the default. The policy stays on either way.
    #[arg(long, conflicts_with = "force")]
    require_all: bool,
    #[command(flatten)]
    common: ClusterCommonArgs,
}

#[derive(Debug, Args)]
struct AclEntryArgs {
    /// The principal: a client name, role:NAME, or * for every authenticated client.
    subject: String,
    /// The resource that the rule covers, or the role to assign (role:NAME). A resource is a topic, a topic prefix
    /// (orders-*), or * for everything. Kafka-style resources are also accepted: group:NAME, transaction:ID, topic:NAME
    /// (each also as a prefix), or cluster:*.
    object: String,
    /// One or more of produce, consume, create, alter, delete, describe, observe, admin and peer, separated by commas;
    /// or *. Kafka's operation names, such as Read and Write, are also accepted.
    #[arg(value_delimiter = ',')]
    actions: Vec<String>,
    /// Deny the actions, even if other rules allow them.
    #[arg(long)]
    deny: bool,
    #[command(flatten)]
    common: ClusterCommonArgs,
}

#[derive(Debug, Args)]
struct AclTestArgs {
    /// The name of the client.
    subject: String,
    /// The action, for example produce.
    action: String,
    /// The topic, group:NAME or transaction:ID; * for requests that concern no topic.
    #[arg(default_value = "*")]
    object: String,
    #[command(flatten)]
    common: ClusterCommonArgs,
}

#[derive(Debug, Args)]
struct AclLoadArgs {
    /// The policy file.
    #[arg(value_parser = crate::support::path::path())]
    file: PathBuf,
    /// Only show the lines that would be added and removed.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    hook: UpgradeHookArgs,
    #[command(flatten)]
    common: ClusterCommonArgs,
}

fn bad_input(error: impl Into<String>) -> Failure {
    Failure::new(FailureClass::BadInput, error.into()).advice("see also `duramen acl add --help`")
}

/// Returns the policy lines to add. ACLs that could never apply are rejected here, before a request is sent.
fn new_policy(line: &AclEntryArgs) -> Result<Policy, Failure> {
    let subject = read_subject(&line.subject).map_err(|error| bad_input(error.to_string()))?;
    let policy = policy(subject, line)?;
    let checked = policy.rules.iter().try_for_each(Rule::check_applies);
    checked.map_err(|error| bad_input(error.to_string()))?;
    Ok(policy)
}

/// Builds the policy lines that the arguments describe.
fn policy(subject: &str, line: &AclEntryArgs) -> Result<Policy, Failure> {
    let AclEntryArgs { object, actions, deny, .. } = line;
    let mut policy = Policy::default();
    if object.starts_with(ROLE_PREFIX) && actions.is_empty() {
        if *deny {
            let what = "--deny applies only to ACL rules: a role can be removed, but not denied";
            return Err(Failure::new(FailureClass::BadInput, what).advice(
                "`duramen acl remove SUBJECT role:NAME` removes a role; `duramen acl add SUBJECT \
                 OBJECT ACTIONS --deny` denies",
            ));
        }
        policy.members.insert(Membership { subject: subject.into(), role: object.clone() });
    } else if actions.is_empty() {
        return Err(bad_input("a rule is SUBJECT OBJECT ACTIONS, a role is SUBJECT role:NAME"));
    }
    for action in actions {
        let effect = if *deny { Effect::Deny } else { Effect::Allow };
        let rule = Rule::read(subject, object, action, effect);
        policy.rules.insert(rule.map_err(|error| bad_input(error.to_string()))?);
    }
    policy.check().map_err(|error| bad_input(error.to_string()))?;
    Ok(policy)
}

fn change(common: &ClusterCommonArgs, change: Change) -> Result<(), Failure> {
    let state = request_change(common, change, false)?;
    common.output_format.print(&state, as_text)
}

/// Adds or removes lines. The text shows only those, since a policy can have thousands.
fn edit(common: &ClusterCommonArgs, lines: &Policy, is_added: bool) -> Result<(), Failure> {
    let text = lines.to_string();
    let change = if is_added { Change::Add(text) } else { Change::Remove(text) };
    let state = request_change(common, change, false)?;
    let none = Policy::default();
    let difference =
        if is_added { Difference::of(&none, lines) } else { Difference::of(lines, &none) };
    if is_added && !lines.members.is_empty() {
        warn_of_empty_roles(lines, &stored_policy(&state)?);
    }
    common.output_format.print(&state, |state| format!("{}{difference}", heading(state)))
}

fn stored_policy(state: &AccessState) -> Result<Policy, Failure> {
    state.policy.parse().map_err(|error: PolicyError| {
        Failure::new(FailureClass::Runtime, format!("the node's policy cannot be read: {error}"))
            .advice("compare `duramen version` here and on the node")
    })
}

/// Warns of the roles that `lines` assign, but that no ACL of `policy` names. They are probably misspelt.
fn warn_of_empty_roles(lines: &Policy, policy: &Policy) {
    let with_rules: BTreeSet<_> = policy.rules.iter().map(|rule| &rule.subject).collect();
    let assigned: BTreeSet<_> = lines.members.iter().map(|member| &member.role).collect();
    for role in assigned.difference(&with_rules) {
        eprintln!("warning: {} has no ACL, so it grants nothing yet", one_line(role));
    }
}

/// The lines by which two policies differ.
#[derive(Debug, Serialize)]
struct Difference {
    removed: Vec<String>,
    added: Vec<String>,
}

impl Difference {
    fn of(before: &Policy, after: &Policy) -> Self {
        let only_in = |one: &Policy, other: &Policy| {
            let rules = one.rules.difference(&other.rules).map(ToString::to_string);
            rules.chain(one.members.difference(&other.members).map(ToString::to_string)).collect()
        };
        Self { removed: only_in(before, after), added: only_in(after, before) }
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.removed.is_empty() && self.added.is_empty() {
            return writeln!(f, "# no line differs");
        }
        self.removed.iter().try_for_each(|line| writeln!(f, "- {line}"))?;
        self.added.iter().try_for_each(|line| writeln!(f, "+ {line}"))
    }
}

fn current_state(common: &ClusterCommonArgs) -> Result<AccessState, Failure> {
    common.request_blocking(async |admin| admin.get_access(GetAccessRequest {}).await)
}

fn request_change(
    common: &ClusterCommonArgs,
    change: Change,
    force: bool,
) -> Result<AccessState, Failure> {
    let request = ChangeAccessRequest { change: Some(change), force };
    let result = common.request_blocking(async |admin| admin.change_access(request).await);
    result.map_err(|failure| match failure.class {
        _ if failure.has_reason(DetailedReason::Unconfirmed) => {
            Failure { class: FailureClass::Unavailable, ..failure }
                .advice("repeat the command once every node is up and reachable, or with --force")
        }
        _ if failure.has_reason(DetailedReason::UnknownAcl) => {
            failure.advice("`duramen acl list` shows the current policy")
        }
        // Drop the generic advice, because the error message for a rejected policy already says what to do.
        FailureClass::BadInput | FailureClass::Runtime => Failure { advice: None, ..failure },
        _ => failure,
    })
}

fn switch_on(AclOnArgs { force, common, .. }: &AclOnArgs) -> Result<(), Failure> {
    let state = request_change(common, Change::Switch(true), *force)?;
    if !force && state.is_confirmed.is_none() {
        let error = "access control is on, but this node is too old to confirm that for all nodes";
        return Err(Failure::new(FailureClass::Unavailable, error)
            .advice("repeat the command at an upgraded node, or with --force"));
    }
    common.output_format.print(&state, as_text)
}

/// Runs the subcommand.
pub fn run(args: AclArgs) -> Result<(), Failure> {
    match args.command {
        AclCommand::List(AclCommonArgs { common }) => {
            common.output_format.print(&current_state(&common)?, as_text)
        }
        AclCommand::Add(line) => edit(&line.common, &new_policy(&line)?, true),
        AclCommand::Remove(line) => edit(&line.common, &policy(&line.subject, &line)?, false),
        AclCommand::Load(AclLoadArgs { hook, .. }) if hook.is_skipped() => Ok(()),
        AclCommand::Load(AclLoadArgs { file, dry_run, common, .. }) => {
            load(&file, dry_run, &common)
        }
        AclCommand::On(args) => switch_on(&args),
        AclCommand::Off(AclCommonArgs { common }) => change(&common, Change::Switch(false)),
        AclCommand::Test(case) => {
            let decision = test(&case)?;
            case.common.output_format.print(&decision, format_access_decision)?;
            if decision.permitted {
                Ok(())
            } else {
                Err(Failure::new(
                    FailureClass::Permission,
                    format!("{} may not {} {}", case.subject, case.action, case.object),
                ))
            }
        }
        AclCommand::Explain(case) => {
            let decision = test(&case)?;
            case.common.output_format.print(&decision, format_access_explanation)
        }
    }
}

#[allow(clippy::disallowed_methods, reason = "reads the policy file")]
fn load(file: &std::path::Path, dry_run: bool, common: &ClusterCommonArgs) -> Result<(), Failure> {
    let what = || format!("cannot read the policy from {}", file.display());
    let advice = "write the lines of a policy as `duramen acl list --table` prints them";
    let text = std::fs::read(file)
        .and_then(duramen_model::text_of)
        .map_err(|error| Failure::io(what(), &error).advice(advice))?;
    // Validate the file before sending the request, so that the error has a line number.
    let policy = Policy::read_new(&text).map_err(|error| {
        let what = format!("{}: {error}; nothing was changed", file.display());
        Failure::new(FailureClass::BadInput, what).advice(advice)
    })?;
    warn_of_empty_roles(&policy, &policy);
    if common.output_format.is_json() && !dry_run {
        return change(common, Change::Load(policy.to_string()));
    }
    let before = current_state(common)?;
    let difference = Difference::of(&stored_policy(&before)?, &policy);
    if dry_run && before.on && !policy.has_admin() {
        return Err(Failure::new(FailureClass::BadInput, "this policy would be refused")
            .cause("it gives nobody admin, so nobody could change it any more")
            .advice("add a line such as `p, NAME, *, admin`"));
    }
    if dry_run {
        return common
            .output_format
            .print(&difference, |it| format!("# nothing was changed\n{it}"));
    }
    let state = request_change(common, Change::Load(policy.to_string()), false)?;
    common.output_format.print(&state, |state| format!("{}{difference}", heading(state)))
}

fn test(case: &AclTestArgs) -> Result<TestAccessResponse, Failure> {
    let subject = case.subject.clone();
    let action = case.action.clone();
    let request = TestAccessRequest { subject, action, object: case.object.clone() };
    case.common.request_blocking(async |admin| admin.test_access(request).await)
}

fn as_text(state: &AccessState) -> String {
    let rules = if state.policy.is_empty() { "# no rules\n" } else { &state.policy };
    heading(state) + rules
}

fn heading(state: &AccessState) -> String {
    let AccessState { on, generation, here, .. } = state;
    let force = if *on { "in force" } else { "not in force" };
    // The cluster-wide state does not reflect a node's local access settings and files, so the node reports them
    // separately.
    let here = if here.is_empty() { String::new() } else { format!("; at this node {here}") };
    format!("# change {generation}, {force}{here}\n")
}

fn format_access_decision(decision: &TestAccessResponse) -> String {
    format!("{}\n", if decision.permitted { "permitted" } else { "denied" })
}

fn format_access_explanation(decision: &TestAccessResponse) -> String {
    let mut text = format!("by the policy: {}", format_access_decision(decision));
    if decision.rules.is_empty() {
        text.push_str("  no rule applies, so the request is denied\n");
    }
    for rule in &decision.rules {
        writeln!(text, "  {rule}").expect("writing to a String cannot fail");
    }
    let now = if decision.refusal.is_empty() { "it passes" } else { &decision.refusal };
    let reason =
        if decision.why.is_empty() { String::new() } else { format!(": {}", decision.why) };
    writeln!(text, "at this node, now: {now}{reason}").expect("writing to a String cannot fail");
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Debug, Parser)]
    struct AclTestCli {
        #[command(flatten)]
        line: AclEntryArgs,
    }

    fn line(words: &[&str]) -> Result<String, String> {
        let words = ["acl"].iter().chain(words);
        let parsed = AclTestCli::try_parse_from(words).map_err(|error| error.to_string())?;
        policy(&parsed.line.subject, &parsed.line)
            .map(|policy| policy.to_string())
            .map_err(|failure| failure.error)
    }

    #[test]
    fn arguments_become_a_rule_or_a_role() {
        let two = line(&["alice", "orders-*", "produce,consume"]).unwrap();
        assert_eq!(two, "p, alice, orders-*, produce, allow\np, alice, orders-*, consume, allow\n");
        assert_eq!(line(&["*", "x", "*", "--deny"]).unwrap(), "p, *, x, *, deny\n");
        assert_eq!(line(&["bob", "role:staff"]).unwrap(), "g, bob, role:staff\n");
        let denied = line(&["bob", "role:staff", "--deny"]).unwrap_err();
        assert!(denied.contains("not denied"), "{denied}");
        let nested = line(&["role:a", "role:b"]).unwrap_err();
        assert!(nested.contains("roles are assigned to names, not to other roles"), "{nested}");
        assert!(line(&["bob", "orders"]).is_err());
        assert!(line(&["bob", "orders", "fly"]).unwrap_err().contains("produce, consume"));
        assert!(line(&["a,b", "orders", "produce"]).is_err());
    }

    #[test]
    fn a_rule_that_would_never_count_is_not_added_and_can_be_removed() {
        let parsed = AclTestCli::try_parse_from(["acl", "ada", "orders", "admin"]).unwrap();
        let refused = new_policy(&parsed.line).unwrap_err();
        assert_eq!(refused.class, FailureClass::BadInput);
        assert!(refused.error.contains("write '*' in place of orders"), "{refused}");
        assert_eq!(
            policy(&parsed.line.subject, &parsed.line).unwrap().to_string(),
            "p, ada, orders, admin, allow\n"
        );
        let parsed = AclTestCli::try_parse_from(["acl", "ada", "*", "admin"]).unwrap();
        assert!(new_policy(&parsed.line).is_ok());
    }

    #[test]
    fn a_subject_in_kafkas_notation_is_added_under_its_name() {
        let added = |subject| {
            let parsed = AclTestCli::try_parse_from(["acl", subject, "orders", "consume"]).unwrap();
            new_policy(&parsed.line).map(|policy| policy.to_string())
        };
        assert_eq!(added("User:bob").unwrap(), "p, bob, orders, consume, allow\n");
        assert!(added("b*").unwrap_err().error.contains("would match no client"));
    }

    #[test]
    fn the_listing_repeats_what_the_node_says_decides() {
        let state = |on, here: &str| {
            as_text(&AccessState { on, generation: 3, here: here.into(), ..Default::default() })
        };
        assert_eq!(state(false, ""), "# change 3, not in force\n# no rules\n");
        assert_eq!(
            state(true, "the policy decides"),
            "# change 3, in force; at this node the policy decides\n# no rules\n"
        );
    }

    #[test]
    #[allow(clippy::disallowed_methods, reason = "a file of the test, not the log's")]
    fn what_is_no_policy_is_bad_input_as_a_file_that_is_not_there() {
        let directory = tempfile::tempdir().unwrap();
        let common = || AclTestCli::try_parse_from(["acl", "a", "b", "c"]).unwrap().line.common;
        let loaded = |text: Option<&[u8]>| {
            let file = directory.path().join("policy.csv");
            if let Some(text) = text {
                std::fs::write(&file, text).unwrap();
            }
            load(&file, false, &common()).unwrap_err()
        };
        assert_eq!(loaded(None).class, FailureClass::BadInput);
        for (text, expected) in [
            (&b"p, ada, *, \xff"[..], "cannot read the policy"),
            (b"p, ada", "line 1"),
            (b"p, ada, orders, admin", "would never apply"),
        ] {
            let failure = loaded(Some(text));
            assert_eq!(failure.class, FailureClass::BadInput, "{failure}");
            assert!(failure.error.contains(expected), "{failure}");
        }
    }
}
