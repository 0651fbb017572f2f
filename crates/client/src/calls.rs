//! What the clients of all gRPC services share: the trace context of requests, and the errors of responses.

use super::{Client, ClientError};
use crate::wire::convert::RELAY_TO_KEY;
use tonic::{Request, Response, Status};

impl Client {
    /// Makes a request with the trace context.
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

    /// The message of a response, or an error that names this node.
    pub(crate) fn read<T>(&self, answered: Result<Response<T>, Status>) -> Result<T, ClientError> {
        answered.map(Response::into_inner).map_err(|status| ClientError::of(status, &self.address))
    }
}

/// Gives a type with the fields `client` and `grpc` one method for each gRPC call of the same name.
macro_rules! calls {
    ($service:ident: $($(#[$doc:meta])* $name:ident($request:ident) -> $response:ident;)*) => {
        impl $service {$(
            $(#[$doc])*
            ///
            /// # Errors
            /// The node refused the request, or cannot be reached.
            pub async fn $name(
                &mut self,
                request: pb::$request,
            ) -> Result<pb::$response, ClientError> {
                let answered = self.grpc.$name(self.client.request(request)).await;
                self.client.read(answered)
            }
        )*}
    };
}

pub(crate) use calls;
