//! Fires the fault for a request. `Produce` and `Fetch` call [`Session::inject`] themselves; other requests reach it
//! through [`super::wrap()`].

use super::rule::{Effect, RequestKind};
use crate::kafka::errors::Code;
use crate::kafka::fields::Unanswerable;
use crate::kafka::session::Session;

/// What is left to do for the handler of a request. The default: nothing.
#[derive(Debug, Default)]
pub struct Injected {
    pub has_fired: bool,
    error: Option<Code>,
    /// The error is for this topic alone.
    topic: Option<String>,
    pub loses_answer: bool,
}

impl Injected {
    /// The error with which the partitions of a topic are answered.
    pub fn error_for(&self, topic: Option<&str>) -> Option<Code> {
        self.error.filter(|_| self.topic.is_none() || self.topic.as_deref() == topic)
    }

    /// The injected error, whichever topic it is for.
    pub fn error(&self) -> Option<Code> {
        self.error
    }

    pub fn has_error(&self) -> bool {
        self.error.is_some()
    }

    /// The answer, unless it is to be lost.
    pub fn deliver<A>(&self, answer: A) -> Result<A, Unanswerable> {
        match self.loses_answer {
            true => Err(Unanswerable::NotNow("a requested fault loses the answer".into())),
            false => Ok(answer),
        }
    }
}

impl Session {
    /// Applies the first fault for a request of [`Session::client`], if there is one. `names` says whether the request
    /// has a topic.
    ///
    /// # Errors
    /// The connection is to close before the work.
    pub(in crate::kafka) async fn inject(
        &self,
        kind: RequestKind,
        names: impl Fn(&str) -> bool,
    ) -> Result<Injected, Unanswerable> {
        let Some(fault) = self.app.faults.fire(kind, &self.client, names) else {
            return Ok(Injected::default());
        };
        let disconnect = || Unanswerable::NotNow("a requested fault closes the connection".into());
        let fired = Injected { has_fired: true, ..Injected::default() };
        match fault.effect {
            Effect::Error(code) => Ok(Injected { error: Some(code), topic: fault.topic, ..fired }),
            Effect::LoseAnswer => Ok(Injected { loses_answer: true, ..fired }),
            Effect::Disconnect => Err(disconnect()),
            Effect::Delay(delay) => tokio::select! {
                () = tokio::time::sleep(delay) => Ok(fired),
                () = self.app.drain.clone().begun() => Err(disconnect()),
            },
        }
    }
}
