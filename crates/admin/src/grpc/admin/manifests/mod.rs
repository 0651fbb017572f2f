//! `duramen.v1.Manifests`: compares the cluster with a manifest, or exports one. Nothing here changes the cluster, because
//! the client carries out a plan with the usual requests. Start with `planner.rs`.

mod access;
mod export;
mod limits;
mod planner;
mod quotas;
mod settings;
mod topics;

use super::AdminService;
use super::arguments::topic_name;
use crate::users::confirm_catalogue;
use duramen_api::blocking::blocking;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::peers::router::change_concurrently;
use duramen_cluster::refusal::Refusal;
use duramen_frontends::grpc::{GrpcResult, deadline};
use duramen_metadata::access::{ANYONE, Action};
use duramen_metadata::cluster::{Catalogue, TopicSettings};
use duramen_model::DetailedReason;
use duramen_net::authenticator::CallerAuthorizer;
use planner::Planner;
use std::collections::BTreeSet;
use std::sync::Arc;
use tonic::{Request, Response};

#[tonic::async_trait]
impl pb::manifests_server::Manifests for AdminService {
    async fn plan(&self, request: Request<pb::PlanRequest>) -> GrpcResult<pb::PlanResponse> {
        let (auth, catalogue) = self.caller_and_catalogue(&request).await?;
        let request = request.into_inner();
        let users = request.manifest.as_ref().map_or(&[][..], |manifest| &manifest.users);
        let same_password = users_with_same_password(&auth, &catalogue, users).await?;
        let admin = self.clone();
        let planning = move || Planner::plan(&admin, &auth, &catalogue, request, &same_password);
        let mut plan = blocking(planning).await.map_err(Refusal::from)?;
        let previews = plan.steps.iter_mut().map(|step| self.mark_if_records_are_deleted(step));
        change_concurrently(previews.collect()).await.into_iter().collect::<Result<(), _>>()?;
        Ok(Response::new(plan))
    }

    async fn export(&self, request: Request<pb::ExportRequest>) -> GrpcResult<pb::ExportResponse> {
        let (auth, catalogue) = self.caller_and_catalogue(&request).await?;
        let prefixes = request.into_inner().prefixes;
        let exported = blocking(move || export::manifest_of(&catalogue, &auth, prefixes)).await;
        Ok(Response::new(exported.map_err(Refusal::from)?))
    }
}

impl AdminService {
    /// Returns the caller, and a catalogue with all changes that were acknowledged before the call.
    async fn caller_and_catalogue<T>(
        &self,
        request: &Request<T>,
    ) -> Result<(CallerAuthorizer, Arc<Catalogue>), Refusal> {
        let time = deadline::at_most(self.wait_max, request.metadata());
        confirm_catalogue(&*self.view.control, time).await?;
        let catalogue = self.view.control.catalogue_with_hidden();
        let auth = CallerAuthorizer::of(request.extensions());
        auth.wait_for_policy(catalogue.access.generation, super::APPLY_TIMEOUT).await;
        Ok((auth, catalogue))
    }

    async fn mark_if_records_are_deleted(&self, step: &mut pb::PlanStep) -> Result<(), Refusal> {
        let Some(pb::plan_step::Request::AlterTopic(request)) = &mut step.request else {
            return Ok(());
        };
        let changes = request.settings.iter().flat_map(|settings| settings.values.clone());
        let changes = TopicSettings(changes.collect());
        match self.check_keeps_records(&topic_name(&request.name)?, &changes).await {
            Err(preview) if preview.has_reason(DetailedReason::DeletesRecords) => {
                step.destroys = preview.message;
                request.force = true;
                Ok(())
            }
            checked => checked,
        }
    }
}

/// Returns the users whose stored keys fit the declared password. Only an administrator may learn that.
async fn users_with_same_password(
    auth: &CallerAuthorizer,
    catalogue: &Catalogue,
    users: &[pb::DeclaredUser],
) -> Result<BTreeSet<String>, Refusal> {
    let mut same = BTreeSet::new();
    if !auth.permits(&[Action::Admin], ANYONE)? {
        return Ok(same);
    }
    for pb::DeclaredUser { name, password, .. } in users {
        if let Some((password, user)) = password.clone().zip(catalogue.users.by_name.get(name)) {
            let keys = auth.derive_password_keys(password, user.keys.clone()).await?;
            same.extend(keys.starts_with(&user.keys).then(|| name.clone()));
        }
    }
    Ok(same)
}
