//! Builds a plan. Each step is applied to a copy of the catalogue, so the plan meets the same checks as its requests
//! will, and later steps see the effects of earlier ones.

use super::super::AdminService;
use duramen_api::control::ControlError;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::refusal::Refusal;
use duramen_metadata::access::{ANYONE, Action, Denied, PolicyError};
use duramen_metadata::cluster::{Catalogue, CatalogueRecord, Command, Rejection, RejectionKind};
use duramen_net::authenticator::CallerAuthorizer;
use pb::ManifestSection;
use pb::plan_step::Request;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of problems in a response. Planning stops there, because each denial is audited.
const PROBLEMS_MAX: usize = 100;

/// The order of a plan's steps. Whatever grants comes before whatever deletes, so that no client loses access in between.
#[derive(Debug, Clone, Copy)]
pub(super) enum Stage {
    SetLimits,
    AddPolicy,
    SetQuotas,
    SetUsers,
    SetTopics,
    DeleteTopics,
    DeleteUsers,
    DeleteLimits,
    RemovePolicy,
    /// A new password closes its user's connections, so the caller's own comes last.
    SetOwnUser,
}

/// The reason why a declaration cannot be applied.
#[derive(Debug)]
pub(super) enum Obstacle {
    Invalid(String),
    /// Like `Invalid`, but concerns a part of the declaration that has its own origin.
    InvalidAt {
        origin: String,
        message: String,
    },
    Denied(String),
    /// The node cannot decide on a permission now, so it cannot plan at all.
    Undecided(Denied),
}

impl From<Denied> for Obstacle {
    fn from(denied: Denied) -> Self {
        match denied {
            Denied::NotKnownYet { .. } => Self::Undecided(denied),
            denied => Self::Denied(denied.to_string()),
        }
    }
}

impl From<Rejection> for Obstacle {
    fn from(Rejection { kind, message, .. }: Rejection) -> Self {
        if kind == RejectionKind::Denied { Self::Denied(message) } else { Self::Invalid(message) }
    }
}

impl From<Refusal> for Obstacle {
    fn from(refusal: Refusal) -> Self {
        Self::Invalid(refusal.message)
    }
}

impl From<ControlError> for Obstacle {
    fn from(error: ControlError) -> Self {
        Self::Invalid(error.to_string())
    }
}

impl From<PolicyError> for Obstacle {
    fn from(error: PolicyError) -> Self {
        Self::Invalid(error.to_string())
    }
}

pub(super) type Planned<T = ()> = Result<T, Obstacle>;

pub(super) struct Planner<'p> {
    pub admin: &'p AdminService,
    pub auth: &'p CallerAuthorizer,
    /// The catalogue as it is now.
    pub current: &'p Catalogue,
    /// The catalogue after the steps so far.
    pub trial: Catalogue,
    /// The number of users that the steps so far create. The trial catalogue lacks them, because their keys are costly.
    pub new_users: usize,
    request: pb::PlanRequest,
    /// The origin of each object that has been declared so far, by kind and name.
    declared: BTreeMap<(&'static str, String), String>,
    /// The origin of the declaration that is being planned.
    origin: String,
    undecided: Option<Denied>,
    response: pb::PlanResponse,
}

impl<'p> Planner<'p> {
    /// Returns the steps that make `current` match the request, or else the problems.
    pub fn plan(
        admin: &'p AdminService,
        auth: &'p CallerAuthorizer,
        current: &'p Catalogue,
        mut request: pb::PlanRequest,
        same_password: &BTreeSet<String>,
    ) -> Result<pb::PlanResponse, Denied> {
        let manifest = request.manifest.take().unwrap_or_default();
        let mut planner = Self {
            admin,
            auth,
            current,
            trial: current.clone(),
            new_users: 0,
            request,
            declared: BTreeMap::new(),
            origin: String::new(),
            undecided: None,
            response: pb::PlanResponse::default(),
        };
        let is_admin = planner.check_admin(&manifest);
        let mut policy = None;
        if is_admin {
            planner.each(&manifest.limits, |it| &it.origin, Self::set_limits);
            policy = Some(planner.add_policy(&manifest.roles, &manifest.acls));
            planner.each(&manifest.quotas, |it| &it.origin, Self::set_quota);
            planner.each(
                &manifest.users,
                |it| &it.origin,
                |planner, user| planner.set_user(user, same_password.contains(&user.name)),
            );
        }
        planner.each(&manifest.topics, |it| &it.origin, Self::set_topic);
        planner.each(&manifest.namespaces, |it| &it.origin, Self::set_namespace);
        // A declaration that could not be read must not make its object look undeclared.
        if planner.response.problems.is_empty() {
            planner.prune_topics();
            if let Some(policy) = policy {
                planner.prune_users();
                planner.prune_limits();
                planner.prune_policy(&policy);
            }
        }
        planner.finish()
    }

    /// Returns whether the caller is an administrator. If not, reports the sections that need one.
    fn check_admin(&mut self, manifest: &pb::Manifest) -> bool {
        let first_origins = [
            manifest.users.first().map(|it| &it.origin),
            manifest.roles.first().map(|it| &it.origin),
            manifest.acls.first().map(|it| &it.origin),
            manifest.quotas.first().map(|it| &it.origin),
            manifest.limits.first().map(|it| &it.origin),
        ];
        let open = [ManifestSection::Topics, ManifestSection::Namespaces];
        let is_managed = self.request.managed.iter().any(|it| !open.contains(&it.section()));
        let first = first_origins.into_iter().flatten().next().cloned();
        let Some(origin) = first.or(is_managed.then(String::new)) else { return false };
        let checked = self.auth.check(Action::Admin, ANYONE).map_err(|denied| match denied.into() {
            Obstacle::Denied(reason) => Obstacle::Denied(format!(
                "only an administrator can apply users, roles, acls, quotas and limits: {reason}"
            )),
            other => other,
        });
        self.attempt(&origin, |_| checked).is_some()
    }

    fn finish(mut self) -> Result<pb::PlanResponse, Denied> {
        if let Some(denied) = self.undecided {
            return Err(denied);
        }
        if !self.response.problems.is_empty() {
            return Ok(pb::PlanResponse { problems: self.response.problems, ..Default::default() });
        }
        self.response.steps.sort_by_key(|step| step.stage);
        Ok(self.response)
    }

    fn each<T>(
        &mut self,
        declarations: &[T],
        origin: fn(&T) -> &String,
        plan: impl Fn(&mut Self, &T) -> Planned,
    ) {
        for declared in declarations {
            self.attempt(origin(declared), |planner| plan(planner, declared));
        }
    }

    /// Runs `plan` for the declaration at `origin`, and records its obstacle as a problem.
    pub fn attempt<T>(
        &mut self,
        origin: &str,
        plan: impl FnOnce(&mut Self) -> Planned<T>,
    ) -> Option<T> {
        if self.response.problems.len() >= PROBLEMS_MAX || self.undecided.is_some() {
            return None;
        }
        self.origin = origin.into();
        let (origin, message, is_denied) = match plan(self) {
            Ok(planned) => return Some(planned),
            Err(Obstacle::Invalid(message)) => (origin.into(), message, false),
            Err(Obstacle::InvalidAt { origin, message }) => (origin, message, false),
            Err(Obstacle::Denied(message)) => (origin.into(), message, true),
            Err(Obstacle::Undecided(denied)) => {
                self.undecided = Some(denied);
                return None;
            }
        };
        self.response.problems.push(pb::ManifestProblem { origin, message, is_denied });
        None
    }

    /// Notes that an object is declared. Fails if it was declared before.
    pub fn declare(&mut self, kind: &'static str, name: &str) -> Planned {
        match self.declared.insert((kind, name.into()), self.origin.clone()) {
            Some(first) => Err(Obstacle::Invalid(format!(
                "the {kind} {name} is also declared at {first}: keep only one declaration"
            ))),
            None => Ok(()),
        }
    }

    pub fn is_declared(&self, kind: &'static str, name: &str) -> bool {
        self.declared.contains_key(&(kind, name.into()))
    }

    /// Returns whether an object with this name should exist only if it is declared.
    pub fn is_managed(&self, section: ManifestSection, name: &str) -> bool {
        let pb::PlanRequest { managed, ignored, .. } = &self.request;
        managed.iter().any(|it| it.section() == section && name.starts_with(&it.prefix))
            && !ignored.iter().any(|prefix| name.starts_with(prefix))
    }

    /// Handles an object that is managed, but not declared. Calls `delete` if the request prunes.
    pub fn prune(&mut self, kind: &str, name: &str, delete: impl FnOnce(&mut Self) -> Planned) {
        if !self.request.prune {
            self.response
                .undeclared
                .push(pb::ManifestObject { kind: kind.into(), name: name.into() });
            return;
        }
        self.attempt("", |planner| {
            let context = |reason| format!("--prune cannot delete the {kind} {name}: {reason}");
            delete(planner).map_err(|obstacle| match obstacle {
                Obstacle::Invalid(reason) => Obstacle::Invalid(context(reason)),
                Obstacle::Denied(reason) => Obstacle::Denied(context(reason)),
                other => other,
            })
        });
    }

    /// Applies a command to the trial catalogue, on the caller's behalf.
    pub fn try_command(&mut self, command: Command) -> Planned {
        self.trial.check_copies_min(&command)?;
        let by = self.auth.on_behalf();
        self.try_record(&CatalogueRecord::Command { command, absent: Vec::new(), by })
    }

    pub fn try_record(&mut self, record: &CatalogueRecord) -> Planned {
        self.trial.apply_change(record)?;
        Ok(())
    }

    /// Appends a step for the current declaration, and returns it so that the caller can add details.
    pub fn step(
        &mut self,
        stage: Stage,
        change: Change,
        kind: &str,
        name: &str,
        request: Request,
    ) -> &mut pb::PlanStep {
        let action = match change {
            Change::Create => "create",
            Change::Alter => "alter",
            Change::Delete => "delete",
        };
        self.response.steps.push_mut(pb::PlanStep {
            stage: stage as u32,
            action: action.into(),
            object: Some(pb::ManifestObject { kind: kind.into(), name: name.into() }),
            origin: self.origin.clone(),
            request: Some(request),
            ..Default::default()
        })
    }
}

/// What a step does to its object.
#[derive(Debug, Clone, Copy)]
pub(super) enum Change {
    Create,
    Alter,
    Delete,
}

impl Change {
    pub fn create_unless(exists: bool) -> Self {
        if exists { Self::Alter } else { Self::Create }
    }
}

/// Describes a value for a step's details, unless it stays the same. `None` means that it is not set.
pub(super) fn detail<T: std::fmt::Display + PartialEq>(
    name: &str,
    before: Option<T>,
    after: Option<T>,
) -> Option<String> {
    match (before, after) {
        (before, after) if before == after => None,
        (None, Some(after)) => Some(format!("{name}: {after}")),
        (Some(before), Some(after)) => Some(format!("{name}: {before} -> {after}")),
        (before, None) => before.map(|before| format!("{name}: {before} -> not set")),
    }
}
