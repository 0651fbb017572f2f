//! Requests to `duramen.v1.Observe`, for the commands that inspect one running node and control its actors.
//!
//! These commands print tables on a terminal, and otherwise JSON with the field names of
//! `proto/duramen/v1/observe.proto`.

use super::shape::OutputFormatArgs;
use super::wrong_port;
use crate::{Failure, FailureClass, NodeAddress};
use clap::Args;
use duramen_client::{ClientError, Observer};
use duramen_model::DetailedReason;
use std::time::Duration;
use tonic::Code;

/// The timeout of a request. These requests do not wait for any actor, so a node that takes longer is hanging.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Output and connection options shared by commands that address a single node.
#[derive(Debug, Args)]
pub struct NodeCommonArgs {
    #[command(flatten)]
    pub output_format: OutputFormatArgs,
    #[command(flatten)]
    pub node: NodeAddress,
}

pub async fn connect(node: &NodeAddress) -> Result<Observer, Failure> {
    node.connect().await
}

/// Converts a client error to a failure. If the connection was lost, checks whether the address is the node's HTTP
/// port.
pub async fn diagnose_client_error(node: &NodeAddress, error: ClientError) -> Failure {
    let is_lost = matches!(error, ClientError::Lost { .. }) && error.turned_away().is_none();
    if is_lost {
        wrong_port::http_port(&[node.address()]).await.unwrap_or_else(|| observe_failure(error))
    } else {
        observe_failure(error)
    }
}

/// Returns whether the access policy denied the request. A denial based on the client's address does not count.
fn is_by_policy(failure: &Failure) -> bool {
    failure.has_reason(DetailedReason::MissingPermission)
        || failure.has_reason(DetailedReason::Forbidden)
}

/// Awaits a response with a timeout, because the node's gRPC thread may hang.
pub async fn await_response<T>(
    node: &NodeAddress,
    response: impl Future<Output = Result<T, ClientError>>,
) -> Result<T, Failure> {
    within(REQUEST_TIMEOUT, node, response).await
}

async fn within<T>(
    time: Duration,
    node: &NodeAddress,
    response: impl Future<Output = Result<T, ClientError>>,
) -> Result<T, Failure> {
    match tokio::time::timeout(time, response).await {
        Ok(Ok(response)) => Ok(response),
        Ok(Err(error)) => Err(diagnose_client_error(node, error).await),
        Err(_) => {
            let address = node.address();
            let host = address.rsplit_once(':').map_or("127.0.0.1", |(host, _)| host);
            let seconds = time.as_secs();
            Err(Failure::new(FailureClass::Temporary, format!("no response within {seconds} s"))
                .cause(format!(
                    "the node at {address} is paused, or its gRPC thread hangs or is busy"
                ))
                .advice(format!(
                    "curl http://{host}:8080/observe/explain; the HTTP port (8080 unless \
                     http.addr is set) has a thread of its own\n\
                     if that does not respond either, check the node's process and machine"
                )))
        }
    }
}

/// Converts a client error to a failure with advice that suits inspection commands. The default conversion gives advice
/// for commands that produce or consume records.
pub fn observe_failure(error: ClientError) -> Failure {
    let code = error.code();
    let failure = Failure::from(error);
    match code {
        Some(Code::NotFound) => failure.advice("`duramen ps` lists all actor paths"),
        Some(Code::InvalidArgument) => {
            failure.advice("`duramen ps` lists all paths; see also --help")
        }
        Some(Code::FailedPrecondition) => {
            failure.advice("`duramen ps` shows the state of each actor")
        }
        Some(Code::PermissionDenied) if !is_by_policy(&failure) => {
            failure.advice("run the command on the node's own machine")
        }
        Some(Code::ResourceExhausted) => failure.advice("stop another `duramen tap` first"),
        Some(Code::Unimplemented) => Failure { class: FailureClass::Unavailable, ..failure }
            .advice("compare `duramen version` here and on the node"),
        Some(Code::Unavailable | Code::DeadlineExceeded) => failure.advice("retry a little later"),
        _ => failure,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_node_that_does_not_answer_is_given_up_and_its_other_port_is_named() {
        let node = NodeAddress::one("192.0.2.1:8400".into(), Default::default());
        let failure =
            within::<()>(Duration::ZERO, &node, std::future::pending()).await.unwrap_err();
        assert_eq!(failure.class, FailureClass::Temporary);
        let advice = failure.advice.unwrap();
        assert!(advice.starts_with("curl http://192.0.2.1:8080/observe/explain"), "{advice}");
    }
}
