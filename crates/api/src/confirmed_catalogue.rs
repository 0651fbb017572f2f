//! The catalogue for decisions that must not rest on stale metadata: deleting, changing the members of a Raft group,
//! and reporting that something does not exist.

use super::control::{ControlApi, ControlError};
use super::image::ClusterImage;
use duramen_metadata::cluster::Catalogue;
use std::sync::Arc;
use std::time::Duration;

/// How long a caller without a deadline of its own waits for the controller's confirmation.
pub const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// A catalogue with every change that was committed before it was requested. Only a confirmation by a majority of the
/// controller's Raft group creates one.
#[derive(Debug, Clone)]
pub struct ConfirmedCatalogue(Arc<ClusterImage>);

/// The reason why the catalogue was not confirmed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConfirmError {
    /// No majority responded in time, or this node did not catch up in time.
    TimedOut,
    /// The request failed, for example because the controller has no leader.
    Failed(ControlError),
}

impl ConfirmedCatalogue {
    /// Brings this node's catalogue up to date, and returns it.
    ///
    /// # Errors
    /// Fails if the controller does not confirm the catalogue within [`CONFIRM_TIMEOUT`].
    pub async fn read(control: &dyn ControlApi) -> Result<Self, ConfirmError> {
        Self::read_within(control, CONFIRM_TIMEOUT).await
    }

    /// Like [`ConfirmedCatalogue::read`], for a caller with a deadline.
    ///
    /// # Errors
    /// Fails if the controller does not confirm the catalogue within `time`.
    pub async fn read_within(
        control: &dyn ControlApi,
        time: Duration,
    ) -> Result<Self, ConfirmError> {
        Self::wait_within(control, time).await?;
        Ok(Self(control.image()))
    }

    /// Brings this node's catalogue up to date, for a caller that does not read it here.
    ///
    /// # Errors
    /// Fails like [`ConfirmedCatalogue::read`].
    pub async fn wait(control: &dyn ControlApi) -> Result<(), ConfirmError> {
        Self::wait_within(control, CONFIRM_TIMEOUT).await
    }

    /// Like [`ConfirmedCatalogue::wait`], for a caller with a deadline.
    ///
    /// # Errors
    /// Fails like [`ConfirmedCatalogue::read_within`].
    #[allow(clippy::disallowed_methods, reason = "adds the timeout")]
    pub async fn wait_within(control: &dyn ControlApi, time: Duration) -> Result<(), ConfirmError> {
        match tokio::time::timeout(time, control.confirm()).await {
            Ok(result) => result.map_err(ConfirmError::Failed),
            Err(_) => Err(ConfirmError::TimedOut),
        }
    }

    /// Returns the catalogue including the topics that are being restored.
    pub fn with_hidden(&self) -> &Catalogue {
        self.0.with_hidden()
    }
}

impl std::ops::Deref for ConfirmedCatalogue {
    type Target = Arc<Catalogue>;

    fn deref(&self) -> &Self::Target {
        self.0.catalogue()
    }
}
