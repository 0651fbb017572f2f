//! The backup RPCs. This module checks permissions, cancels backups whose client is idle, and writes audit log entries.

use super::AdminService;
use super::arguments::{AdminCaller, topic_name};
use crate::backup::{BackupApi, BackupRetentionGuard, RestoreApi};
use crate::grpc::observe::check_text_length;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::refusal::Refusal;
use duramen_frontends::grpc::{GrpcResponseStream, GrpcResult};
use duramen_metadata::access::Action;
use duramen_metadata::cluster::Catalogue;
use duramen_net::authenticator::{CallerAuthorizer, RequiredAccess};
use duramen_net::drain::GracefulShutdownSignal;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

/// The idle timeout of a backup's `Hold` call. The node stops retaining records for the backup if the client neither
/// sends a step nor reads a response for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The description of a backup in the audit log.
const AUDIT_DESCRIPTION: &str = "back up all records, rules and users";

/// The node components that serve backups and restores.
#[derive(Debug, Clone)]
pub struct BackupAndRestoreApis {
    pub api: Arc<dyn BackupApi>,
    pub restores: Arc<dyn RestoreApi>,
    /// The port's shutdown signal, which cancels the running `Hold` calls. The port sets this field.
    pub drain: Option<GracefulShutdownSignal>,
}

impl AdminService {
    /// Returns this service, configured to cancel the `Hold` calls of backups when `drain` begins.
    pub(in crate::grpc) fn with_drain(mut self, drain: &GracefulShutdownSignal) -> Self {
        if let Some(backups) = &mut self.backups {
            backups.drain = Some(drain.clone());
        }
        self
    }

    pub(super) fn backups(&self) -> Result<&BackupAndRestoreApis, Refusal> {
        let missing =
            || Refusal::failed_precondition("a mirror has no backups: back up its source");
        self.backups.as_ref().ok_or_else(missing)
    }
}

/// Checks that the client may read everything that a backup contains.
fn check_may_back_up(auth: &CallerAuthorizer, catalogue: &Catalogue) -> Result<(), Refusal> {
    auth.check_required_access(RequiredAccess::Backup)?;
    Ok(catalogue.topics.keys().try_for_each(|topic| auth.check(Action::Consume, topic.as_str()))?)
}

#[allow(clippy::disallowed_methods, reason = "ends with its call")]
pub(super) async fn hold(
    admin: &AdminService,
    request: Request<Streaming<pb::HoldRequest>>,
) -> GrpcResult<GrpcResponseStream<pb::HoldResponse>> {
    let (AdminCaller { auth, .. }, steps) = admin.split_mutating_request(request)?;
    let BackupAndRestoreApis { api, drain, .. } = admin.backups()?.clone();
    let catalogue = admin.view.whole_catalogue().await.map_err(Refusal::from)?;
    check_may_back_up(&auth, &catalogue)?;
    let (responses, receiver) = mpsc::channel(2);
    let mut call = BackupSession { admin: admin.clone(), auth, node: api.hold(), steps, responses };
    call.auth.audit_admin_action(AUDIT_DESCRIPTION.into(), "begun".into());
    // The call runs in a separate task, because the response stream is not polled while the client is not reading.
    tokio::spawn(async move {
        let drained = async {
            match drain {
                Some(drain) => drain.begun().await,
                None => std::future::pending().await,
            }
        };
        let outcome = tokio::select! {
            outcome = call.serve() => outcome,
            () = drained => Err(Refusal::draining()),
        };
        match outcome {
            Ok(backup) => call
                .auth
                .audit_admin_action(AUDIT_DESCRIPTION.into(), format!("stored as {backup}")),
            Err(refusal) => {
                call.auth.audit_admin_action(
                    AUDIT_DESCRIPTION.into(),
                    format!("not finished: {}", refusal.message()),
                );
                // Sending the error is best effort. If the channel is full because the client has stopped reading, the
                // stream ends without the error.
                let _ = call.responses.try_send(Err(refusal.into()));
            }
        }
    });
    Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
}

struct BackupSession {
    admin: AdminService,
    auth: CallerAuthorizer,
    node: Box<dyn BackupRetentionGuard>,
    steps: Streaming<pb::HoldRequest>,
    responses: mpsc::Sender<Result<pb::HoldResponse, Status>>,
}

impl BackupSession {
    /// Replaces the call's token with a valid one for the same client. Otherwise the earlier token stays in force.
    fn renew_token(&mut self, token: &str) {
        if !token.is_empty()
            && let Ok(renewed) = self.auth.with_token(token)
            && renewed.name() == self.auth.name()
        {
            self.auth = renewed;
        }
    }

    /// Responds to each step of a backup until the final step, and returns the name of the backup.
    async fn serve(&mut self) -> Result<String, Refusal> {
        let silent = || Refusal::unavailable("the client was silent for a minute");
        let gone = || Refusal::unavailable("the client has ended the call");
        loop {
            let step = timeout(IDLE_TIMEOUT, self.steps.message()).await.map_err(|_| silent())?;
            let mut step = step.ok().flatten().ok_or_else(gone)?;
            self.renew_token(&std::mem::take(&mut step.renewed_token));
            self.auth.check_required_access(RequiredAccess::Backup)?;
            let is_last = step.step() == pb::HoldStep::Finish;
            let backup =
                is_last.then(|| check_text_length(step.backup.clone(), "backup")).transpose()?;
            let response = self.node.step(step).await?;
            if !response.catalogue.is_empty() {
                check_may_back_up(&self.auth, &self.admin.view.control.catalogue())?;
            }
            let sent = timeout(IDLE_TIMEOUT, self.responses.send(Ok(response))).await;
            match backup {
                Some(backup) => return Ok(backup),
                None => sent.map_err(|_| silent())?.map_err(|_| gone())?,
            }
        }
    }
}

pub(super) fn read_cut(
    admin: &AdminService,
    request: Request<pb::ReadCutRequest>,
) -> GrpcResult<GrpcResponseStream<pb::FetchResponse>> {
    let (AdminCaller { auth, .. }, args) = admin.split_mutating_request(request)?;
    let name = topic_name(&args.topic)?;
    auth.check(Action::Consume, name.as_str()).map_err(Refusal::from)?;
    let api = Arc::clone(&admin.backups()?.api);
    let end = args
        .cut
        .as_ref()
        .ok_or_else(|| Refusal::invalid("the cut (the backup's end offset) is missing"))?
        .end;
    let read = move |(api, auth, mut args): (
        Arc<dyn BackupApi>,
        CallerAuthorizer,
        pb::ReadCutRequest,
    )| async move {
        if args.from >= end {
            return Ok(None);
        }
        auth.check_required_access(RequiredAccess::Backup).map_err(Refusal::from)?;
        auth.check(Action::Consume, &args.topic).map_err(Refusal::from)?;
        let response = api.read(&args).await?;
        args.from = response.next_offset;
        // A read from the page cache completes without yielding. Yield explicitly, so that the backup does not
        // starve the produce requests on this thread.
        tokio::task::yield_now().await;
        Ok::<_, Status>(Some((response, (api, auth, args))))
    };
    Ok(Response::new(Box::pin(futures_util::stream::try_unfold((api, auth, args), read))))
}
