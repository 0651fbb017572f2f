//! One sync cycle of a replica with the object store. The replica lists its objects and, if it leads, advances the
//! start offset, deletes expired objects, and uploads one object.

use super::ReplicaTieringState;
use super::state::{PAUSE_MIN, TieringDiagnosticEvent};
use crate::objects::{PartitionObjectListing, TieredObject};
use crate::{HistoryCommand, HistoryInputs};
use duramen_guards::RetryPolicy;
use duramen_hooks::knob;
use duramen_model::{Offset, Term};
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of objects that one sync cycle deletes.
const DELETIONS_MAX: usize = 64;
const RETRIES: RetryPolicy = RetryPolicy::doubling(PAUSE_MIN, Duration::from_secs(16));

#[derive(Debug, Clone, Copy)]
pub(super) struct TieringSyncCycle {
    may_upload: bool,
    /// The replica's state when this cycle began to list the objects in the store: the first offset on its local disk,
    /// and its term as leader, which is `None` if it was not the leader.
    at_listing_start: (Offset, Option<Term>),
    /// Whether the topic's settings changed during the cycle, in which case the controller may have confirmed outdated
    /// settings.
    pub has_new_settings: bool,
}

pub enum ObjectStoreRequest {
    /// Verify that the object store belongs to this cluster.
    Check,
    /// List the objects from offset `from` on, or all objects if it is `None`. On a leader, also verify that no object
    /// extends beyond the partition's end offset.
    List {
        known: Arc<PartitionObjectListing>,
        from: Option<Offset>,
        leads: bool,
    },
    /// Have the controller confirm that this node's topic settings are current, before anything is deleted. The node
    /// may have missed an increase of the retention, and the object store holds the only copy of old records.
    Confirm,
    /// Record a new start offset in the object store. This precedes the deletion of older objects, so that no replica
    /// mistakes the deletion for a loss.
    StartAt(Offset),
    Delete(Vec<String>),
    /// Upload one object, with as many records from the start of this range as fit into it.
    Upload(Range<Offset>),
}

pub enum ObjectStoreResponse {
    Checked,
    Listed(Box<PartitionObjectListing>),
    Confirmed(bool),
    Started(Offset),
    Deleted(Vec<String>),
    Uploaded(TieredObject),
    /// Nothing was uploaded, because all pending records below this offset belong to aborted transactions.
    Searched(Offset),
    /// The request failed. Holds the reason, worded so that it can be embedded in a longer message.
    Failed(String),
    /// The request was abandoned, because the tiering actor has stopped or a backup has begun. This does not count as a
    /// failure of the object store.
    Unanswered,
}

impl ObjectStoreRequest {
    /// Returns the request's name as `duramen tap` shows it.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Check => "CheckStore",
            Self::List { .. } => "ListObjects",
            Self::Confirm => "ConfirmSettings",
            Self::StartAt(_) => "StoreStart",
            Self::Delete(_) => "DeleteObjects",
            Self::Upload(_) => "Upload",
        }
    }
}

impl fmt::Debug for ObjectStoreRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())?;
        match self {
            Self::List { from: Some(at), .. } | Self::StartAt(at) => write!(f, "(from {at})"),
            Self::Delete(names) => write!(f, "({})", names.len()),
            Self::Upload(offsets) => write!(f, "(offsets {}..{})", offsets.start, offsets.end),
            _ => Ok(()),
        }
    }
}

impl ObjectStoreResponse {
    /// Returns the response's name as `duramen tap` shows it.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Checked => "StoreChecked",
            Self::Listed(_) => "ObjectsListed",
            Self::Confirmed(_) => "SettingsConfirmed",
            Self::Started(_) => "StartStored",
            Self::Deleted(_) => "ObjectsDeleted",
            Self::Uploaded(_) => "Uploaded",
            Self::Searched(_) => "NothingToUpload",
            Self::Failed(_) => "StoreFailed",
            Self::Unanswered => "Unanswered",
        }
    }
}

impl fmt::Debug for ObjectStoreResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())?;
        match self {
            Self::Checked | Self::Unanswered => Ok(()),
            Self::Listed(it) => write!(f, "({} objects, to {})", it.objects().len(), it.end()),
            Self::Confirmed(is_so) => write!(f, "({is_so})"),
            Self::Started(at) | Self::Searched(at) => write!(f, "({at})"),
            Self::Deleted(names) => write!(f, "({})", names.len()),
            Self::Uploaded(it) => write!(f, "(offsets {}..{}, {}B)", it.base, it.end, it.bytes),
            Self::Failed(reason) => write!(f, "({reason})"),
        }
    }
}

impl ReplicaTieringState {
    pub(crate) fn begin_cycle(
        &mut self,
        may_upload: bool,
        inputs: &HistoryInputs<'_>,
        out: &mut Vec<HistoryCommand>,
    ) {
        self.requested_cycles[usize::from(may_upload)] = false;
        let due = self.due_work(inputs);
        if let Some(cycle) = &mut self.cycle {
            cycle.may_upload |= may_upload;
        } else if due.has_upkeep() || may_upload && due.upload_range.is_some() {
            self.cycle = Some(TieringSyncCycle {
                may_upload,
                at_listing_start: (Offset(0), None),
                has_new_settings: false,
            });
            out.push(HistoryCommand::Store(ObjectStoreRequest::Check));
        } else {
            out.push(HistoryCommand::ReleaseStorePermit);
        }
    }

    pub(crate) fn on_store_response(
        &mut self,
        response: ObjectStoreResponse,
        inputs: &HistoryInputs<'_>,
        out: &mut Vec<HistoryCommand>,
    ) {
        let Some(cycle) = self.cycle else { return };
        let has_uploaded =
            matches!(response, ObjectStoreResponse::Uploaded(_) | ObjectStoreResponse::Searched(_));
        let is_interrupted = matches!(response, ObjectStoreResponse::Unanswered);
        let failure = match self.next_request(response, cycle, inputs, out) {
            // An upload is due, but this cycle may not upload. Do not count the cycle as a success, because only a
            // successful upload may clear an earlier upload failure.
            Ok(Some(ObjectStoreRequest::Upload(_))) if !cycle.may_upload => {
                return self.abort_cycle(out);
            }
            Ok(None) if is_interrupted => return self.abort_cycle(out),
            Ok(Some(request)) => return out.push(HistoryCommand::Store(request)),
            Ok(None) => None,
            Err(reason) => Some(reason),
        };
        self.end_cycle(failure, inputs, out);
        // After an upload, check for more work at once. Otherwise pause first, because work that is still due after its
        // cycle would call the object store in a tight loop.
        if has_uploaded {
            self.check_for_work(inputs, out)
        } else {
            out.push(HistoryCommand::ScheduleCheck(Self::ACTIVE_CHECK_INTERVAL))
        }
    }

    /// Applies a response from the store, and returns the next request, or `None` to end the sync cycle.
    fn next_request(
        &mut self,
        response: ObjectStoreResponse,
        cycle: TieringSyncCycle,
        inputs: &HistoryInputs<'_>,
        out: &mut Vec<HistoryCommand>,
    ) -> Result<Option<ObjectStoreRequest>, String> {
        Ok(match response {
            ObjectStoreResponse::Checked => {
                self.list(cycle, inputs).or_else(|| self.confirm(inputs))
            }
            ObjectStoreResponse::Listed(listing) => {
                self.on_listing_received(*listing, cycle, inputs, out)?;
                self.confirm(inputs)
            }
            ObjectStoreResponse::Confirmed(is_so) => self
                .move_start(is_so && !inputs.is_held_by_backup && !cycle.has_new_settings, inputs),
            ObjectStoreResponse::Started(start) => {
                self.set_listing(self.listing.starting_at(start));
                out.extend([
                    HistoryCommand::WakeReaders,
                    HistoryCommand::Log(TieringDiagnosticEvent::StartAdvanced(start)),
                ]);
                self.delete(inputs)
            }
            ObjectStoreResponse::Deleted(names) => {
                self.set_listing(self.listing.without(&names));
                self.upload(inputs)
            }
            ObjectStoreResponse::Uploaded(object) => {
                self.set_listing(self.listing.with(object));
                None
            }
            ObjectStoreResponse::Searched(end) => {
                self.aborted_until = end;
                None
            }
            ObjectStoreResponse::Failed(reason) => return Err(reason),
            ObjectStoreResponse::Unanswered => None,
        })
    }

    fn list(
        &mut self,
        cycle: TieringSyncCycle,
        inputs: &HistoryInputs<'_>,
    ) -> Option<ObjectStoreRequest> {
        let local = inputs.local?;
        if !self.due_work(inputs).needs_listing {
            return None;
        }
        let local_start = local.start();
        self.cycle =
            Some(TieringSyncCycle { at_listing_start: (local_start, inputs.leader_term), ..cycle });
        let known = Arc::clone(&self.listing);
        let from = self.begin_listing(local_start, inputs);
        Some(ObjectStoreRequest::List { known, from, leads: inputs.leader_term.is_some() })
    }

    fn on_listing_received(
        &mut self,
        listing: PartitionObjectListing,
        cycle: TieringSyncCycle,
        inputs: &HistoryInputs<'_>,
        out: &mut Vec<HistoryCommand>,
    ) -> Result<(), String> {
        // Treat an unexpectedly empty listing as a failed request, not as lost data, which would make consumers fail.
        // SeaweedFS, for example, returns empty listings while it shuts down.
        if listing == PartitionObjectListing::default()
            && self.expects_objects(cycle.at_listing_start.0, inputs.deleted_before)
        {
            let reason = "the store lists no object of this partition: it is starting or stopping, \
                       has lost them, or store.url is wrong";
            return Err(reason.into());
        }
        let was_whole = self.damage_in_store(inputs.deleted_before).is_none();
        let (local_start, leader_term) = cycle.at_listing_start;
        out.extend(
            self.take_listing(listing, local_start, leader_term, inputs)
                .then_some(HistoryCommand::RunHousekeeping),
        );
        if was_whole && let Some(reason) = self.damage_in_store(inputs.deleted_before) {
            out.push(HistoryCommand::Log(TieringDiagnosticEvent::Damaged(reason)));
        }
        out.push(HistoryCommand::WakeReaders);
        Ok(())
    }

    fn confirm(&self, inputs: &HistoryInputs<'_>) -> Option<ObjectStoreRequest> {
        if self.due_work(inputs).required_start.is_some() && !inputs.is_held_by_backup {
            Some(ObjectStoreRequest::Confirm)
        } else {
            self.move_start(false, inputs)
        }
    }

    fn move_start(
        &self,
        may_remove: bool,
        inputs: &HistoryInputs<'_>,
    ) -> Option<ObjectStoreRequest> {
        let due = self.due_work(inputs);
        let start =
            if may_remove { due.required_start.or(due.initial_start) } else { due.initial_start };
        start.map(ObjectStoreRequest::StartAt).or_else(|| self.delete(inputs))
    }

    fn delete(&self, inputs: &HistoryInputs<'_>) -> Option<ObjectStoreRequest> {
        if self.due_work(inputs).needs_deletion && !inputs.is_held_by_backup {
            let names_max = knob!("tiering.deletions", DELETIONS_MAX, [1, 2]);
            Some(ObjectStoreRequest::Delete(self.listing.obsolete_names(names_max)))
        } else {
            self.upload(inputs)
        }
    }

    fn upload(&self, inputs: &HistoryInputs<'_>) -> Option<ObjectStoreRequest> {
        self.due_work(inputs).upload_range.map(ObjectStoreRequest::Upload)
    }

    /// Abandons the current sync cycle without counting it as a success or a failure. Releases the permit to use the
    /// object store, and schedules the next check.
    fn abort_cycle(&mut self, out: &mut Vec<HistoryCommand>) {
        self.cycle = None;
        out.extend([
            HistoryCommand::ReleaseStorePermit,
            HistoryCommand::ScheduleCheck(Self::ACTIVE_CHECK_INTERVAL),
        ]);
    }

    fn end_cycle(
        &mut self,
        failure: Option<String>,
        inputs: &HistoryInputs<'_>,
        out: &mut Vec<HistoryCommand>,
    ) {
        if failure.is_some() != self.failure.is_some() {
            out.push(HistoryCommand::Log(
                failure
                    .clone()
                    .map_or(TieringDiagnosticEvent::Working, TieringDiagnosticEvent::Failing),
            ));
        }
        self.retry_at =
            failure.as_ref().map(|_| inputs.instant + RETRIES.pause(self.failures, 0.0));
        self.failures = failure.as_ref().map_or(0, |_| self.failures.saturating_add(1));
        self.failure = failure;
        self.cycle = None;
        out.push(HistoryCommand::ReleaseStorePermit);
    }
}
