//! The calls that travel in the frames to one peer, for as long as one connection lasts.

use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::wire::peer::{FRAME_CALL_BYTES_MAX, FRAME_CALLS_MAX};
use duramen_hooks::knob;
use prost::Message;
use std::collections::BTreeMap;
use tokio::sync::oneshot;

pub(super) type ResponseSender = oneshot::Sender<pb::frame_reply::Response>;

#[derive(Debug, Default)]
pub(super) struct FrameCalls {
    /// Whether the peer has said that it reads calls.
    are_accepted: bool,
    unsent: Vec<pb::FrameCall>,
    /// A call stays here even if its caller has given up, because the peer still counts it.
    unanswered: BTreeMap<u64, ResponseSender>,
}

impl FrameCalls {
    /// Queues a call. If it cannot go in a frame, drops `sender`.
    pub fn push(&mut self, call: pb::FrameCall, sender: ResponseSender) {
        let calls_max = knob!("peers.frame-calls", FRAME_CALLS_MAX, [0]);
        if self.are_accepted
            && self.unanswered.len() < calls_max
            && call.encoded_len() <= FRAME_CALL_BYTES_MAX
        {
            self.unanswered.insert(call.id, sender);
            self.unsent.push(call);
        }
    }

    pub fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    pub fn take_unsent(&mut self) -> Vec<pb::FrameCall> {
        std::mem::take(&mut self.unsent)
    }

    /// Passes the replies in a peer's notice to their callers.
    pub fn receive(&mut self, notice: pb::PeerNotice) {
        self.are_accepted = notice.takes_calls;
        for pb::FrameReply { id, response } in notice.replies {
            if let (Some(sender), Some(response)) = (self.unanswered.remove(&id), response) {
                let _ = sender.send(response); // the caller may have timed out
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::oneshot::error::TryRecvError::{Closed, Empty};

    fn push(
        calls: &mut FrameCalls,
        id: u64,
        bytes: usize,
    ) -> oneshot::Receiver<pb::frame_reply::Response> {
        let request = pb::EnlistRequest { id: "x".repeat(bytes), ..Default::default() };
        let request = Some(pb::frame_call::Request::Enlist(request));
        let (sender, response) = oneshot::channel();
        calls.push(pb::FrameCall { id, request }, sender);
        response
    }

    #[test]
    fn a_call_that_no_frame_can_take_or_that_fails_closes_its_channel() {
        let notice = |replies| pb::PeerNotice { takes_calls: true, replies, ..Default::default() };
        let mut calls = FrameCalls::default();
        assert_eq!(push(&mut calls, 0, 1).try_recv(), Err(Closed), "the peer may be older");
        calls.receive(notice(Vec::new()));
        assert_eq!(push(&mut calls, 0, FRAME_CALL_BYTES_MAX).try_recv(), Err(Closed));
        let ids = 0..FRAME_CALLS_MAX as u64;
        let mut responses: Vec<_> = ids.map(|id| push(&mut calls, id, 1)).collect();
        assert_eq!(push(&mut calls, u64::MAX, 1).try_recv(), Err(Closed));
        assert_eq!(calls.take_unsent().len(), FRAME_CALLS_MAX);

        let enlisted = pb::frame_reply::Response::Enlist(pb::EnlistResponse::default());
        calls.receive(notice(vec![
            pb::FrameReply { id: 2, response: Some(enlisted.clone()) },
            pb::FrameReply { id: 0, response: None },
        ]));
        let first: Vec<_> = responses[..3].iter_mut().map(oneshot::Receiver::try_recv).collect();
        assert_eq!(first, [Err(Closed), Err(Empty), Ok(enlisted)]);
    }
}
