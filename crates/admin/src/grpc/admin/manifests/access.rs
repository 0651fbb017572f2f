//! Plans users, roles and ACLs.

use super::super::arguments::check_not_locked_out;
use super::super::users::{check_name, check_password};
use super::planner::{Change, Obstacle, Planned, Planner, Stage};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_metadata::access::{
    Effect, KafkaAcl, Membership, Policy, ROLE_PREFIX, Rule, read_subject,
};
use duramen_metadata::cluster::{AccessChange, Command, USERS_MAX};
use pb::ManifestSection;
use pb::plan_step::Request;

impl Planner<'_> {
    pub(super) fn set_user(&mut self, user: &pb::DeclaredUser, has_same_password: bool) -> Planned {
        let pb::DeclaredUser { name, password, .. } = user;
        check_name(name)?;
        self.declare("user", name)?;
        let exists = self.current.users.by_name.contains_key(name);
        let Some(password) = password.as_ref().filter(|_| !has_same_password) else {
            let advice =
                format!("the user {name} is new: give it a password_file or a password_env");
            return if exists { Ok(()) } else { Err(Obstacle::Invalid(advice)) };
        };
        check_password(password)?;
        self.new_users += usize::from(!exists);
        if self.current.users.by_name.len() + self.new_users > USERS_MAX {
            return Err(Obstacle::Invalid(format!("a cluster has at most {USERS_MAX} users")));
        }
        let stage = if name == self.auth.name() { Stage::SetOwnUser } else { Stage::SetUsers };
        let step = self.step(
            stage,
            Change::create_unless(exists),
            "user",
            name,
            Request::SetUser(name.clone()),
        );
        step.details
            .extend(exists.then(|| "a new password, which closes the user's connections".into()));
        Ok(())
    }

    pub(super) fn prune_users(&mut self) {
        self.prune_quotas();
        for name in self.current.users.by_name.keys() {
            if self.is_managed(ManifestSection::Users, name) && !self.is_declared("user", name) {
                self.prune("user", name, |planner| {
                    if name == planner.auth.name() {
                        return Err(Obstacle::Invalid(
                            "you are signed in as this user: declare it".into(),
                        ));
                    }
                    let step = Request::DeleteUser(pb::DeleteUserRequest { name: name.clone() });
                    planner.step(Stage::DeleteUsers, Change::Delete, "user", name, step);
                    Ok(())
                });
            }
        }
    }

    /// Plans the roles and ACLs that are new, and returns all that are declared. Repeating one is harmless.
    pub(super) fn add_policy(
        &mut self,
        roles: &[pb::DeclaredRole],
        acls: &[pb::DeclaredAcl],
    ) -> Policy {
        let stored = &self.current.access.policy;
        let mut declared = Policy::default();
        for role in roles {
            self.attempt(&role.origin, |planner| {
                for subject in &role.members {
                    let member = read_membership(&role.name, subject, stored)?;
                    if !stored.members.contains(&member) && !declared.members.contains(&member) {
                        let step = Request::AddPolicyLine(member.to_string());
                        planner.step(
                            Stage::AddPolicy,
                            Change::Create,
                            "role",
                            &member_name(&member),
                            step,
                        );
                    }
                    declared.members.insert(member);
                }
                Ok(())
            });
        }
        for acl in acls {
            self.attempt(&acl.origin, |planner| {
                if acl.actions.is_empty() {
                    return Err(Obstacle::Invalid("an ACL needs at least one action".into()));
                }
                for action in &acl.actions {
                    let rule = read_rule(acl, action, stored)?;
                    if !stored.rules.contains(&rule) && !declared.rules.contains(&rule) {
                        let step = Request::AddPolicyLine(rule.to_string());
                        planner.step(
                            Stage::AddPolicy,
                            Change::Create,
                            "acl",
                            &rule_name(&rule),
                            step,
                        );
                    }
                    declared.rules.insert(rule);
                }
                Ok(())
            });
        }
        let new = Policy {
            rules: &declared.rules - &stored.rules,
            members: &declared.members - &stored.members,
        };
        self.try_policy(new, AccessChange::Add);
        declared
    }

    pub(super) fn prune_policy(&mut self, declared: &Policy) {
        let stored = &self.current.access.policy;
        let mut removed = Policy::default();
        for member in stored.members.difference(&declared.members) {
            if self.is_managed(ManifestSection::Roles, role_name(member)) {
                let name = member_name(member);
                self.prune("role", &name, |planner| {
                    removed.members.insert(member.clone());
                    let step = Request::RemovePolicyLine(member.to_string());
                    planner.step(Stage::RemovePolicy, Change::Delete, "role", &name, step);
                    Ok(())
                });
            }
        }
        for rule in stored.rules.difference(&declared.rules) {
            if self.is_managed(ManifestSection::Acls, object_name(rule)) {
                let name = rule_name(rule);
                self.prune("acl", &name, |planner| {
                    removed.rules.insert(rule.clone());
                    let step = Request::RemovePolicyLine(rule.to_string());
                    planner.step(Stage::RemovePolicy, Change::Delete, "acl", &name, step);
                    Ok(())
                });
            }
        }
        self.try_policy(removed, AccessChange::Remove);
    }

    /// Tries one change for all `lines`. It must leave the caller an administrator, who can repeat or undo the run.
    fn try_policy(&mut self, lines: Policy, change: fn(Policy) -> AccessChange) {
        if lines.is_empty() {
            return;
        }
        self.attempt("", |planner| {
            planner.try_command(Command::Access(change(lines)))?;
            let access = &planner.trial.access;
            if access.is_on || planner.auth.on_behalf().is_some_and(|by| by.always) {
                check_not_locked_out(planner.auth, &access.policy)?;
            }
            Ok(())
        });
    }
}

/// Reads an ACL. One that is stored is taken literally, because earlier releases accepted more.
fn read_rule(acl: &pb::DeclaredAcl, action: &str, stored: &Policy) -> Planned<Rule> {
    let effect = if acl.is_deny { Effect::Deny } else { Effect::Allow };
    let literal = Rule::read(&acl.subject, &acl.object, action, effect)?;
    if stored.rules.contains(&literal) {
        return Ok(literal);
    }
    literal.check_applies()?;
    Ok(Rule::read(read_subject(&acl.subject)?, &acl.object, action, effect)?)
}

fn read_membership(role: &str, subject: &str, stored: &Policy) -> Planned<Membership> {
    let role = format!("{ROLE_PREFIX}{}", role.strip_prefix(ROLE_PREFIX).unwrap_or(role));
    let mut member = Membership { subject: subject.into(), role };
    if !stored.members.contains(&member) {
        member.subject = read_subject(subject)?.into();
        member.check()?;
    }
    Ok(member)
}

pub(super) fn role_name(member: &Membership) -> &str {
    member.role.strip_prefix(ROLE_PREFIX).unwrap_or(&member.role)
}

/// Returns the name or pattern of an ACL's topics, groups or transactional ids.
pub(super) fn object_name(rule: &Rule) -> &str {
    KafkaAcl::of(rule).map_or(&rule.object, |acl| acl.pattern)
}

fn member_name(member: &Membership) -> String {
    format!("{} for {}", role_name(member), member.subject)
}

fn rule_name(rule: &Rule) -> String {
    let (object, action) = rule.object_and_action();
    format!("{} {} {action} on {object}", rule.effect.name(), rule.subject)
}
