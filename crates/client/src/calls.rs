//! Helpers shared by all gRPC clients: adding the trace context to requests, and converting response errors.

use super::{Client, ClientError};
use crate::wire::convert::RELAY_TO_KEY;
use tonic::{Request, Response, Status};

impl Client {
    /// Wraps a message in a request that carries the trace context and the relay target, if they are set.
    pub(crate) fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(traceparent) = &self.traceparent {
            request.metadata_mut().insert("traceparent", traceparent.clone());
        }
        if let Some(member) = self.relay_to {
            request.metadata_mut().insert(RELAY_TO_KEY, member.into());
        }
        request
    }

    /// Returns whether a new call may carry a newer token than the calls that are already open.
    pub(crate) fn renews_token(&self) -> bool {
        self.token_file.is_some()
    }

    /// Returns the current token of a client that renews its token.
    pub(crate) fn renewed_token(&self) -> Option<String> {
        self.token_file.as_ref().map(|file| file.token())
    }

    /// Returns the message of a response, or converts its status into an error that names this node.
    pub(crate) fn unwrap_response<T>(
        &self,
        result: Result<Response<T>, Status>,
    ) -> Result<T, ClientError> {
        result.map(Response::into_inner).map_err(|status| ClientError::of(status, &self.address))
    }
}

/// Generates one method for each listed gRPC call, on a type that has the fields `client` and `grpc`.
macro_rules! calls {
    ($service:ident: $($(#[$doc:meta])* $name:ident($request:ident) -> $response:ident;)*) => {
        impl $service {$(
            $(#[$doc])*
            ///
            /// # Errors
            /// Fails if the node refused the request, or cannot be reached.
            pub async fn $name(
                &mut self,
                request: pb::$request,
            ) -> Result<pb::$response, ClientError> {
                let answered = self.grpc.$name(self.client.request(request)).await;
                self.client.unwrap_response(answered)
            }
        )*}
    };
}

pub(crate) use calls;
