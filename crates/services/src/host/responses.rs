//! Delivers a service's responses to the callers that wait for them.

use super::{ResponseSender, ServiceFlightRecorder, ServiceUnavailable};
use crate::state_machine::PendingRequestId;
use duramen_observe::{Answer, Receipt};
use std::collections::HashMap;

/// The requests that a service has received but not yet responded to.
pub(super) struct PendingServiceResponses<A> {
    next: u64,
    senders: HashMap<PendingRequestId, (ResponseSender<A>, Option<Receipt>)>,
    recorder: ServiceFlightRecorder,
}

impl<A> PendingServiceResponses<A> {
    pub fn new(recorder: ServiceFlightRecorder) -> Self {
        Self { next: 0, senders: HashMap::new(), recorder }
    }

    /// Returns the id of the newest request.
    pub fn last_id(&self) -> PendingRequestId {
        PendingRequestId(self.next)
    }

    pub fn add(&mut self, sender: ResponseSender<A>, receipt: Option<Receipt>) -> PendingRequestId {
        self.next += 1;
        self.senders.insert(PendingRequestId(self.next), (sender, receipt));
        PendingRequestId(self.next)
    }

    /// Sends the responses, and returns those whose clients have stopped waiting.
    pub fn send_responses(
        &mut self,
        responses: Vec<(PendingRequestId, A)>,
        round: Option<Receipt>,
    ) -> Vec<A> {
        let receipts = responses.iter().filter_map(|(ticket, _)| self.senders.get(ticket)?.1);
        if let Some((recorder, first)) = self.recorder.0.as_ref().zip(receipts.clone().next()) {
            recorder.answer_after(round.unwrap_or(first), receipts.map(|it| (it, Answer::Ok)));
        }
        let sent = responses.into_iter().filter_map(|(ticket, response)| {
            let (waiting, _) = self.senders.remove(&ticket)?;
            waiting.send(Ok(response)).err()?.ok()
        });
        sent.collect()
    }

    /// Fails the requests that were added after the one with the id `last`.
    pub fn fail_after(&mut self, last: PendingRequestId, error: ServiceUnavailable) {
        for id in last.0 + 1..=self.next {
            if let Some((waiting, receipt)) = self.senders.remove(&PendingRequestId(id)) {
                self.recorder.record_replies(receipt, Answer::Unknown);
                // The client may have stopped waiting for the response.
                let _ = waiting.send(Err(error));
            }
        }
    }
}

impl<A> Drop for PendingServiceResponses<A> {
    fn drop(&mut self) {
        let receipts = self.senders.values().filter_map(|(_, receipt)| *receipt);
        self.recorder.record_replies(receipts, Answer::Unknown);
    }
}
