//! The backup RPCs. This module checks permissions, cancels backups whose client is idle, and writes audit log entries.

use super::AdminService;
use super::arguments::{AdminCaller, topic_name};
use crate::backup::{BackupApi, BackupHoldHandle, RestoreApi};
use crate::grpc::observe::check_text_length;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_frontends::grpc::{GrpcResponseStream, GrpcResult};
use duramen_frontends::net::authenticator::AuthContext;
use duramen_frontends::net::drain::Drain;
use duramen_frontends::refusal::Refusal;
use duramen_metadata::access::{ANYONE, Action};
use duramen_metadata::cluster::Catalogue;
use duramen_model::TIERING_SINCE;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

/// The idle timeout of a backup's `Hold` call. The node stops retaining records for the backup if the client neither
/// sends a step nor reads a response for this long.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// The description of a backup in the audit log.
const ACT: &str = "back up all records, rules and users";

/// The node components that serve backups and restores.
#[derive(Debug, Clone)]
pub struct BackupBackends {
    pub api: Arc<dyn BackupApi>,
    pub restores: Arc<dyn RestoreApi>,
    /// The port's shutdown signal, which cancels the running `Hold` calls. The port sets this field.
    pub drain: Option<Drain>,
}

impl AdminService {
    /// Returns this service, configured to cancel the `Hold` calls of backups when `drain` begins.
    pub(in crate::grpc) fn with_drain(mut self, drain: &Drain) -> Self {
        if let Some(backups) = &mut self.backups {
            backups.drain = Some(drain.clone());
        }
        self
    }

    pub(super) fn backups(&self) -> Result<&BackupBackends, Refusal> {
        let missing = || Refusal::not_now("a mirror has no backups: back up its source");
        self.backups.as_ref().ok_or_else(missing)
    }
}

/// Checks that the client may read everything that a backup contains.
fn check_may_back_up(auth: &AuthContext, catalogue: &Catalogue) -> Result<(), Refusal> {
    auth.check(Action::Admin, ANYONE)?;
    Ok(catalogue.topics.keys().try_for_each(|topic| auth.check(Action::Consume, topic.as_str()))?)
}

#[allow(clippy::disallowed_methods, reason = "ends with its call")]
pub(super) async fn hold(
    admin: &AdminService,
    request: Request<Streaming<pb::HoldRequest>>,
) -> GrpcResult<GrpcResponseStream<pb::HoldResponse>> {
    let (AdminCaller { auth, .. }, steps) = admin.split_mutating_request(request)?;
    let BackupBackends { api, drain, .. } = admin.backups()?.clone();
    let catalogue = admin.view.whole_catalogue().await.map_err(Refusal::from)?;
    check_may_back_up(&auth, &catalogue)?;
    if catalogue.protocol < TIERING_SINCE {
        let why = "no backup can be made before the upgrade is finished: upgrade all nodes, then \
             run `duramen cluster finish-upgrade`";
        return Err(Refusal::not_now(why).into());
    }
    let (answers, answered) = mpsc::channel(2);
    let mut call = HoldCall { admin: admin.clone(), auth, node: api.hold(), steps, answers };
    call.auth.acted(ACT.into(), "begun".into());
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
            Ok(backup) => call.auth.acted(ACT.into(), format!("stored as {backup}")),
            Err(refusal) => {
                call.auth.acted(ACT.into(), format!("not finished: {}", refusal.message()));
                // Sending the error is best effort. If the channel is full because the client has stopped reading, the
                // stream ends without the error.
                let _ = call.answers.try_send(Err(refusal.into()));
            }
        }
    });
    Ok(Response::new(Box::pin(ReceiverStream::new(answered))))
}

struct HoldCall {
    admin: AdminService,
    auth: AuthContext,
    node: Box<dyn BackupHoldHandle>,
    steps: Streaming<pb::HoldRequest>,
    answers: mpsc::Sender<Result<pb::HoldResponse, Status>>,
}

impl HoldCall {
    /// Responds to each step of a backup until the final step, and returns the name of the backup.
    async fn serve(&mut self) -> Result<String, Refusal> {
        let silent = || Refusal::unavailable("the client was silent for a minute");
        let gone = || Refusal::unavailable("the client has ended the call");
        loop {
            let step = timeout(SILENCE_MAX, self.steps.message()).await.map_err(|_| silent())?;
            let step = step.ok().flatten().ok_or_else(gone)?;
            self.auth.check(Action::Admin, ANYONE)?;
            let is_last = step.step() == pb::HoldStep::Finish;
            let backup =
                is_last.then(|| check_text_length(step.backup.clone(), "backup")).transpose()?;
            let answer = self.node.step(step).await?;
            if !answer.catalogue.is_empty() {
                check_may_back_up(&self.auth, &self.admin.view.control.catalogue())?;
            }
            let sent = timeout(SILENCE_MAX, self.answers.send(Ok(answer))).await;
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
    let (AdminCaller { auth, .. }, asked) = admin.split_mutating_request(request)?;
    let name = topic_name(&asked.topic)?;
    auth.check(Action::Consume, name.as_str()).map_err(Refusal::from)?;
    let api = Arc::clone(&admin.backups()?.api);
    let end = asked
        .cut
        .as_ref()
        .ok_or_else(|| Refusal::invalid("the cut (the backup's end offset) is missing"))?
        .end;
    let read = move |(api, auth, mut asked): (
        Arc<dyn BackupApi>,
        AuthContext,
        pb::ReadCutRequest,
    )| async move {
        if asked.from >= end {
            return Ok(None);
        }
        auth.check(Action::Admin, ANYONE).map_err(Refusal::from)?;
        auth.check(Action::Consume, &asked.topic).map_err(Refusal::from)?;
        let response = api.read(&asked).await?;
        asked.from = response.next_offset;
        // A read from the page cache completes without yielding. Yield explicitly, so that the backup does not
        // starve the produce requests on this thread.
        tokio::task::yield_now().await;
        Ok::<_, Status>(Some((response, (api, auth, asked))))
    };
    Ok(Response::new(Box::pin(futures_util::stream::try_unfold((api, auth, asked), read))))
}
