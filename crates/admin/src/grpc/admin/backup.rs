//! The calls of a backup: who may make them, how long a hold lasts, and its lines in the audit log.

use super::AdminService;
use super::arguments::{Requester, topic_name};
use crate::backup::{BackupApi, HeldNode, RestoreApi};
use crate::grpc::observe::checked;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_frontends::grpc::{Answer, Answers};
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

/// A hold ends if its client neither sends a step nor reads an answer for so long.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// What the audit log calls it.
const ACT: &str = "back up all records, rules and users";

/// Serves backups and restores.
#[derive(Debug, Clone)]
pub struct Backups {
    pub api: Arc<dyn BackupApi>,
    pub restores: Arc<dyn RestoreApi>,
    /// Ends holds when the port closes. The port sets it.
    pub drain: Option<Drain>,
}

impl AdminService {
    /// The same service on a port with this drain.
    pub(in crate::grpc) fn draining(mut self, drain: &Drain) -> Self {
        if let Some(backups) = &mut self.backups {
            backups.drain = Some(drain.clone());
        }
        self
    }

    pub(super) fn backups(&self) -> Result<&Backups, Refusal> {
        let missing = || Refusal::not_now("a mirror has no backups: back up its source");
        self.backups.as_ref().ok_or_else(missing)
    }
}

/// Checks that the client may learn all that a backup holds.
fn may_back_up(auth: &AuthContext, catalogue: &Catalogue) -> Result<(), Refusal> {
    auth.check(Action::Admin, ANYONE)?;
    Ok(catalogue.topics.keys().try_for_each(|topic| auth.check(Action::Consume, topic.as_str()))?)
}

#[allow(clippy::disallowed_methods, reason = "ends with its call")]
pub(super) async fn hold(
    admin: &AdminService,
    request: Request<Streaming<pb::HoldRequest>>,
) -> Answer<Answers<pb::HoldResponse>> {
    let (Requester { auth, .. }, steps) = admin.acting(request)?;
    let Backups { api, drain, .. } = admin.backups()?.clone();
    let catalogue = admin.view.whole_catalogue().await.map_err(Refusal::from)?;
    may_back_up(&auth, &catalogue)?;
    if catalogue.protocol < TIERING_SINCE {
        let why = "no backup can be made before the upgrade is finished: upgrade all nodes, then \
                   type `duramen cluster finish-upgrade`";
        return Err(Refusal::not_now(why).into());
    }
    let (answers, answered) = mpsc::channel(2);
    let mut call = HoldCall { admin: admin.clone(), auth, node: api.hold(), steps, answers };
    call.auth.acted(ACT.into(), "begun".into());
    // A task of its own: the stream of answers is not polled while its client does not read.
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
                // A client that does not read finds the end of the stream.
                let _ = call.answers.try_send(Err(refusal.into()));
            }
        }
    });
    Ok(Response::new(Box::pin(ReceiverStream::new(answered))))
}

struct HoldCall {
    admin: AdminService,
    auth: AuthContext,
    node: Box<dyn HeldNode>,
    steps: Streaming<pb::HoldRequest>,
    answers: mpsc::Sender<Result<pb::HoldResponse, Status>>,
}

impl HoldCall {
    /// Answers steps until the last one. Returns the name of the backup.
    async fn serve(&mut self) -> Result<String, Refusal> {
        let silent = || Refusal::unavailable("the client was silent for a minute");
        let gone = || Refusal::unavailable("the client has ended the call");
        loop {
            let step = timeout(SILENCE_MAX, self.steps.message()).await.map_err(|_| silent())?;
            let step = step.ok().flatten().ok_or_else(gone)?;
            self.auth.check(Action::Admin, ANYONE)?;
            let is_last = step.step() == pb::HoldStep::Finish;
            let backup = is_last.then(|| checked(step.backup.clone(), "backup")).transpose()?;
            let answer = self.node.step(step).await?;
            if !answer.catalogue.is_empty() {
                may_back_up(&self.auth, &self.admin.view.control.catalogue())?;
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
) -> Answer<Answers<pb::FetchResponse>> {
    let (Requester { auth, .. }, asked) = admin.acting(request)?;
    let name = topic_name(&asked.topic)?;
    auth.check(Action::Consume, name.as_str()).map_err(Refusal::from)?;
    let api = Arc::clone(&admin.backups()?.api);
    let end = asked.cut.as_ref().ok_or_else(|| Refusal::invalid("the cut is missing"))?.end;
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
        // Records in the page cache are read without a wait, and producers share this thread.
        tokio::task::yield_now().await;
        Ok::<_, Status>(Some((response, (api, auth, asked))))
    };
    Ok(Response::new(Box::pin(futures_util::stream::try_unfold((api, auth, asked), read))))
}
