//! Requests to `duramen.v1.Admin`, which every node serves, for the commands that administer a cluster.
//!
//! These commands print tables on a terminal, and otherwise JSON with the field names of
//! `proto/duramen/v1/admin.proto`.

use super::names::NodeNamesById;
use super::shape::OutputFormatArgs;
use crate::{ClusterAddress, Failure, FailureClass, block_on};
use clap::Args;
use duramen_client::{Admin, ClientError, ClusterClient};
use duramen_guards::RetryPolicy;
use duramen_model::DetailedReason;
use std::time::Duration;
use tonic::Code;

/// The timeout of an administrative request. A change must be committed by a majority of the controller's nodes within
/// this time.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Output and connection options shared by commands that address a cluster.
#[derive(Debug, Args)]
pub struct ClusterCommonArgs {
    #[command(flatten)]
    pub output_format: OutputFormatArgs,
    #[command(flatten)]
    pub cluster: ClusterAddress,
}

impl ClusterCommonArgs {
    /// Sends one request to any node, and blocks until the response arrives or the request times out.
    pub(crate) fn request_blocking<T>(
        &self,
        request: impl AsyncFnOnce(&mut Admin) -> Result<T, ClientError>,
    ) -> Result<T, Failure> {
        block_on(self.request_admin(request))
    }

    /// Like `request_blocking`, but also returns the node names, for a response that contains node ids.
    pub(crate) fn request_blocking_with_names<T>(
        &self,
        request: impl AsyncFnOnce(&mut Admin) -> Result<T, ClientError>,
    ) -> Result<(T, NodeNamesById), Failure> {
        block_on(self.request_cluster(async |cluster| {
            Ok((request(&mut cluster.admin().await?).await?, NodeNamesById::of(cluster)))
        }))
    }

    pub(crate) async fn request_admin<T>(
        &self,
        request: impl AsyncFnOnce(&mut Admin) -> Result<T, ClientError>,
    ) -> Result<T, Failure> {
        self.request_cluster(async |cluster| request(&mut cluster.admin().await?).await).await
    }

    /// Like `request_admin`, but passes the cluster client, for requests that only certain nodes can serve.
    pub(crate) async fn request_cluster<T>(
        &self,
        request: impl AsyncFnOnce(&ClusterClient) -> Result<T, ClientError>,
    ) -> Result<T, Failure> {
        // Read the password first, so that the time spent typing it does not count against the timeout.
        self.cluster.read_password()?;
        let response = async {
            let cluster = self.cluster.connect(None).await?;
            request(&cluster).await.map_err(change_failed)
        };
        with_admin_timeout(response).await
    }
}

/// Applies the timeout for administrative requests to a future.
pub(crate) async fn with_admin_timeout<T>(
    response: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    tokio::time::timeout(REQUEST_TIMEOUT, response).await.unwrap_or_else(|_| {
        let error = format!("no response within {} s", REQUEST_TIMEOUT.as_secs());
        Err(Failure::new(FailureClass::Temporary, error)
            .cause("it is not known whether the request was carried out")
            .advice("`duramen cluster health` lists the problems"))
    })
}

/// Converts a client error to a failure with advice that suits administrative commands. The default conversion gives
/// advice for commands that produce or consume records.
pub fn admin_failure(error: ClientError) -> Failure {
    let code = error.code();
    let failure = Failure::from(error);
    match code {
        _ if failure.is_committed_change() => committed_change_failure(failure),
        // The node's message already says how to list the topics.
        Some(Code::NotFound) if failure.has_reason(DetailedReason::UnknownTopic) => {
            Failure { advice: None, ..failure }
        }
        Some(Code::NotFound) => {
            failure.advice("`duramen topic list` and `duramen node list` show all topics and nodes")
        }
        Some(Code::AlreadyExists) => Failure { class: FailureClass::BadInput, ..failure }
            .advice("`duramen topic describe NAME` shows it, `duramen topic alter` changes it"),
        Some(Code::InvalidArgument) => failure.advice("see also --help"),
        _ if failure.has_reason(DetailedReason::PrefixLimit) => {
            failure.advice("`duramen limit list` shows the limits, and how much of them is used")
        }
        Some(Code::FailedPrecondition) => {
            failure.advice("`duramen cluster status` shows the reason")
        }
        Some(Code::Unimplemented) => Failure { class: FailureClass::Unavailable, ..failure }
            .advice("compare `duramen version` here and on the node"),
        Some(Code::Unavailable) if failure.has_reason(DetailedReason::ProviderKey) => failure,
        Some(Code::Unavailable | Code::DeadlineExceeded | Code::Aborted) => {
            Failure { class: FailureClass::Temporary, ..failure }
                .advice("retry a little later; `duramen cluster health` shows the reason")
        }
        _ => failure,
    }
}

/// Rewords the failure of a node that has committed a change, but could not return the result.
pub(crate) fn committed_change_failure(failure: Failure) -> Failure {
    let error = "the change was made, but its result cannot be shown".into();
    Failure { class: FailureClass::Temporary, error, ..failure }
        .advice("do not repeat it; `duramen cluster health` names the node's problem")
}

/// Like [`admin_failure`], but for a request that changes the cluster's state. If the request may have taken effect
/// despite the error, the failure tells the user so.
pub fn change_failed(error: ClientError) -> Failure {
    let is_interrupted = match &error {
        ClientError::Refused(refusal) => refusal.may_be_interrupted(),
        ClientError::Lost { .. } => error.turned_away().is_none(),
        _ => false,
    };
    let failure = admin_failure(error);
    if !is_interrupted {
        return failure;
    }
    let warning = "it is not known whether the request was carried out: if it changes something, \
                   check that before you repeat it";
    let usual = failure.advice.as_ref().map(|advice| format!("\n{advice}")).unwrap_or_default();
    failure.advice(format!("{warning}{usual}"))
}

/// Sleeps between two polls of a long-running operation, with exponential backoff. Increments `polls`, the number of
/// polls so far.
pub(crate) async fn sleep_before_next_poll(polls: &mut u32) {
    const POLL_BACKOFF: RetryPolicy =
        RetryPolicy::doubling(Duration::from_millis(20), Duration::from_millis(500));
    tokio::time::sleep(POLL_BACKOFF.pause(*polls, 0.0)).await;
    *polls = polls.saturating_add(1);
}
