//! Applies an injected fault to a request. The handlers of `Produce` and `Fetch` call [`KafkaSession::inject`]
//! themselves. For other requests, [`super::wrap()`] calls it.

use super::rule::{FaultableRequestKind, KafkaFaultEffect};
use crate::kafka::errors::Code;
use crate::kafka::fields::FatalRequestError;
use crate::kafka::session::KafkaSession;

/// The effects of an injected fault that the request's handler still has to apply. The default value has no effect.
#[derive(Debug, Default)]
pub struct InjectedFaultEffects {
    pub has_fired: bool,
    error: Option<Code>,
    /// The only topic that the injected error applies to, or `None` if it applies to all topics.
    topic: Option<String>,
    pub drops_response: bool,
}

impl InjectedFaultEffects {
    /// Returns the error to report for a topic's partitions, if any.
    pub fn error_for(&self, topic: Option<&str>) -> Option<Code> {
        if self.topic.is_none() || self.topic.as_deref() == topic { self.error } else { None }
    }

    /// Returns the injected error, regardless of topic.
    pub fn error(&self) -> Option<Code> {
        self.error
    }

    pub fn has_error(&self) -> bool {
        self.error.is_some()
    }

    /// Returns `response` unchanged, or an error that closes the connection if the injected fault drops the response.
    pub fn deliver<A>(&self, response: A) -> Result<A, FatalRequestError> {
        if self.drops_response {
            Err(FatalRequestError::Unavailable("an injected fault dropped the response".into()))
        } else {
            Ok(response)
        }
    }
}

impl KafkaSession {
    /// Applies the first fault that matches a request from [`KafkaSession::client`], if any. `names` returns whether the
    /// request includes a given topic.
    ///
    /// # Errors
    /// Fails if the connection must close before the request is processed.
    pub(in crate::kafka) async fn inject(
        &self,
        kind: FaultableRequestKind,
        names: impl Fn(&str) -> bool,
    ) -> Result<InjectedFaultEffects, FatalRequestError> {
        let Some(fault) = self.app.faults.fire(kind, &self.client, names) else {
            return Ok(InjectedFaultEffects::default());
        };
        let disconnect =
            || FatalRequestError::Unavailable("an injected fault closed the connection".into());
        let fired = InjectedFaultEffects { has_fired: true, ..InjectedFaultEffects::default() };
        match fault.effect {
            KafkaFaultEffect::Error(code) => {
                Ok(InjectedFaultEffects { error: Some(code), topic: fault.topic, ..fired })
            }
            KafkaFaultEffect::LoseAnswer => {
                Ok(InjectedFaultEffects { drops_response: true, ..fired })
            }
            KafkaFaultEffect::Disconnect => Err(disconnect()),
            KafkaFaultEffect::Delay(delay) => tokio::select! {
                () = tokio::time::sleep(delay) => Ok(fired),
                () = self.app.drain.clone().begun() => Err(disconnect()),
            },
        }
    }
}
