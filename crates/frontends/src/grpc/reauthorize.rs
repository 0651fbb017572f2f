//! Checks the permission of a single-message call again once its message has fully arrived. The client may send the
//! message slowly, and the permission may be revoked in the meantime. Topic permissions are checked by the call's
//! handler, which has the decoded message.

use duramen_cluster::refusal::Refusal;
use duramen_net::authenticator::{CallerAuthorizer, RequiredAccess};
use http_body::{Body, Frame, SizeHint};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tonic::Status;

#[derive(Debug)]
pub struct ReauthorizingRequestBody<B> {
    body: B,
    required: Option<(CallerAuthorizer, RequiredAccess)>,
}

impl<B> ReauthorizingRequestBody<B> {
    /// Wraps a request body. No permission is rechecked unless `require` is called.
    pub fn new(body: B) -> Self {
        Self { body, required: None }
    }

    /// Requires that `auth` still has the `needed` permission when the body ends.
    pub fn require(&mut self, auth: CallerAuthorizer, needed: RequiredAccess) {
        self.required = Some((auth, needed));
    }
}

impl<B: Body<Error = Status> + Unpin> Body for ReauthorizingRequestBody<B> {
    type Data = B::Data;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, Status>>> {
        let polled = ready!(Pin::new(&mut self.body).poll_frame(cx));
        let is_end = match &polled {
            None => true,
            Some(Ok(frame)) => frame.is_trailers(),
            Some(Err(_)) => false,
        };
        if is_end
            && let Some((auth, needed)) = self.required.take()
            && let Err(denied) = auth.check_required_access(needed)
        {
            return Poll::Ready(Some(Err(Refusal::from(denied).into())));
        }
        Poll::Ready(polled)
    }

    fn is_end_stream(&self) -> bool {
        self.required.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
