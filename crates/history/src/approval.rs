//! Has the controller confirm a topic's settings before each deletion by retention. A node that was cut off or paused
//! may have missed that a limit was raised.
//!
//! One housekeeping run finds the records that are due, and the next removes no more than those. Since the confirmation
//! lies between the two, no delay can make a replica delete what a raised limit was in time to keep.

use duramen_model::Offset;

/// The outcome of a request to confirm the settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RemovalApproval {
    /// The end of the records that were due before the request.
    pub before: Offset,
    /// `false` if the controller has not responded in time.
    pub is_confirmed: bool,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) enum ApprovalState {
    #[default]
    None,
    Requested,
    Received(RemovalApproval),
    /// The current housekeeping run has the approval.
    InUse(RemovalApproval),
}

impl ApprovalState {
    /// Returns the approval for a housekeeping run that begins now.
    pub fn begin_run(&mut self) -> Option<RemovalApproval> {
        let Self::Received(approval) = *self else { return None };
        *self = Self::InUse(approval);
        Some(approval)
    }

    /// Takes the end of the records that a run has left although they are due. Returns it if an approval must be
    /// requested.
    pub fn end_run(&mut self, due_before: Option<Offset>) -> Option<Offset> {
        let approved_before = match *self {
            Self::Requested | Self::Received(_) => return None,
            Self::InUse(approval) if approval.is_confirmed => approval.before,
            Self::InUse(_) | Self::None => Offset(0),
        };
        // If an approved removal has failed, asking again at once would make a tight loop.
        let request = due_before.filter(|before| *before > approved_before);
        *self = if request.is_some() { Self::Requested } else { Self::None };
        request
    }
}
