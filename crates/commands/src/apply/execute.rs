//! Sends the requests of a plan, stage by stage.

use super::plan::{changes, describe};
use crate::queue::{RETRY_TIMEOUT, send_change_with};
use crate::support::admin::{change_failed, with_admin_timeout};
use crate::{Failure, FailureClass};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{Admin, ClientError, ClusterClient};
use futures_util::{StreamExt, stream};
use pb::change_access_request::Change;
use pb::plan_step::Request;
use std::cell::Cell;

/// The number of requests in flight, which share the controller's disk syncs.
const REQUESTS_AT_ONCE: usize = 8;

/// Carries out the steps. After a failure, it waits for the requests in flight, and sends no more.
pub(super) async fn all(
    cluster: &ClusterClient,
    steps: &[pb::PlanStep],
    users: &[pb::DeclaredUser],
) -> Result<(), Failure> {
    let done = Cell::new(0);
    let mut first_failure = None;
    let has_failed = Cell::new(false);
    for stage in steps.chunk_by(|one, next| one.stage == next.stage) {
        // One request changes all lines of the policy, so no client sees a part of the change.
        let batches = stage.chunk_by(|one, _| policy_line(one).is_some());
        let sends = stream::iter(batches.take_while(|_| !has_failed.get())).map(|batch| async {
            let sent = send(cluster, batch, users).await;
            has_failed.set(has_failed.get() || sent.is_err());
            sent.map(|()| done.set(done.get() + batch.len()))
                .err()
                .map(|failure| (&batch[0], failure))
        });
        let failures = sends.buffer_unordered(REQUESTS_AT_ONCE).collect::<Vec<_>>().await;
        first_failure = first_failure.or(failures.into_iter().flatten().next());
    }
    let Some((step, failure)) = first_failure else { return Ok(()) };
    let origin = if step.origin.is_empty() { String::new() } else { format!(" ({})", step.origin) };
    let error = format!(
        "stopped after {} of {}, at: {} {}{origin}",
        done.get(),
        changes(steps.len()),
        step.action,
        describe(&step.object.clone().unwrap_or_default())
    );
    let cause =
        [Some(failure.error), failure.cause].into_iter().flatten().collect::<Vec<_>>().join(": ");
    Err(Failure::new(failure.class, error)
        .cause(cause)
        .advice("run the command again: it plans only what is left"))
}

fn policy_line(step: &pb::PlanStep) -> Option<&str> {
    match &step.request {
        Some(Request::AddPolicyLine(line) | Request::RemovePolicyLine(line)) => Some(line),
        _ => None,
    }
}

async fn send(
    cluster: &ClusterClient,
    batch: &[pb::PlanStep],
    users: &[pb::DeclaredUser],
) -> Result<(), Failure> {
    let policy_change = |change: fn(String) -> Change| {
        let lines: Vec<_> = batch.iter().filter_map(policy_line).collect();
        pb::ChangeAccessRequest { change: Some(change(lines.join("\n"))), force: false }
    };
    match batch[0].request.clone() {
        Some(Request::CreateTopic(it)) => {
            change(cluster, async |to| to.create_topic(it.clone()).await).await
        }
        Some(Request::AlterTopic(it)) => {
            change(cluster, async |to| to.alter_topic(it.clone()).await).await
        }
        Some(Request::DeleteTopic(it)) => {
            change(cluster, async |to| to.delete_topic(it.clone()).await).await
        }
        Some(Request::CreateNamespace(it)) => {
            send_change_with(cluster, async |to| to.create_namespace(it.clone()).await)
                .await
                .map(drop)
        }
        Some(Request::ResizeNamespace(it)) => {
            send_change_with(cluster, async |to| to.resize_namespace(it.clone()).await)
                .await
                .map(drop)
        }
        Some(Request::DeleteNamespace(it)) => {
            send_change_with(cluster, async |to| to.delete_namespace(it.clone()).await)
                .await
                .map(drop)
        }
        Some(Request::SetUser(name)) => {
            let password =
                users.iter().find(|user| user.name == name).and_then(|user| user.password.clone());
            let request = pb::SetUserRequest { name, password: password.unwrap_or_default() };
            change(cluster, async |to| to.set_user(request.clone()).await).await
        }
        Some(Request::DeleteUser(it)) => {
            change(cluster, async |to| to.delete_user(it.clone()).await).await
        }
        Some(Request::AddPolicyLine(_)) => {
            change(cluster, async |to| to.change_access(policy_change(Change::Add)).await).await
        }
        Some(Request::RemovePolicyLine(_)) => {
            change(cluster, async |to| to.change_access(policy_change(Change::Remove)).await).await
        }
        Some(Request::SetQuota(it)) => {
            change(cluster, async |to| to.set_quota(it.clone()).await).await
        }
        Some(Request::DeleteQuota(it)) => {
            change(cluster, async |to| to.delete_quota(it.clone()).await).await
        }
        Some(Request::SetLimits(it)) => {
            change(cluster, async |to| to.set_limits(it.clone()).await).await
        }
        Some(Request::DeleteLimits(it)) => {
            change(cluster, async |to| to.delete_limits(it.clone()).await).await
        }
        None => {
            Err(Failure::new(FailureClass::Runtime, "this step needs a newer version of duramen"))
        }
    }
}

async fn change<T>(
    cluster: &ClusterClient,
    request: impl AsyncFn(&mut Admin) -> Result<T, ClientError>,
) -> Result<(), Failure> {
    let response =
        cluster.change_at_any(RETRY_TIMEOUT, async |client| request(&mut client.admin()).await);
    with_admin_timeout(async { response.await.map(drop).map_err(change_failed) }).await
}
