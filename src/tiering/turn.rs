//! One sync cycle of a replica with the object store. The replica lists its objects and, if it leads, advances the
//! start offset, deletes expired objects, and uploads one object.

use super::TierState;
use super::state::{PAUSE_MIN, TieringLogEvent};
use crate::history::{Command, HistoryInputs};
use crate::tiering::{PartitionObjectListing, TieredObject};
use duramen_guards::RetryPolicy;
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
    /// The replica's local start offset when the cycle's listing began, and the term in which the replica led then.
    before: (Offset, Option<Term>),
    /// Whether the topic's settings changed during the cycle, in which case the controller may have confirmed outdated
    /// settings.
    pub has_new_settings: bool,
}

pub enum StoreRequest {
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

impl StoreRequest {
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

impl fmt::Debug for StoreRequest {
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
            Self::Failed(why) => write!(f, "({why})"),
        }
    }
}

impl TierState {
    pub(crate) fn begin_cycle(
        &mut self,
        may_upload: bool,
        facts: &HistoryInputs<'_>,
        out: &mut Vec<Command>,
    ) {
        self.awaited[usize::from(may_upload)] = false;
        let due = self.due_work(facts);
        if let Some(turn) = &mut self.turn {
            turn.may_upload |= may_upload;
        } else if due.has_upkeep() || may_upload && due.uploads.is_some() {
            self.turn = Some(TieringSyncCycle {
                may_upload,
                before: (Offset(0), None),
                has_new_settings: false,
            });
            out.push(Command::Store(StoreRequest::Check));
        } else {
            out.push(Command::EndTurn);
        }
    }

    pub(crate) fn on_store_response(
        &mut self,
        answer: ObjectStoreResponse,
        facts: &HistoryInputs<'_>,
        out: &mut Vec<Command>,
    ) {
        let Some(turn) = self.turn else { return };
        let has_uploaded =
            matches!(answer, ObjectStoreResponse::Uploaded(_) | ObjectStoreResponse::Searched(_));
        let is_unanswered = matches!(answer, ObjectStoreResponse::Unanswered);
        let failure = match self.next_request(answer, turn, facts, out) {
            // An upload is due, but this cycle may not upload. Do not count the cycle as a success, because only a
            // successful upload may clear an earlier upload failure.
            Ok(Some(StoreRequest::Upload(_))) if !turn.may_upload => return self.abort_cycle(out),
            Ok(None) if is_unanswered => return self.abort_cycle(out),
            Ok(Some(request)) => return out.push(Command::Store(request)),
            Ok(None) => None,
            Err(why) => Some(why),
        };
        self.end_cycle(failure, facts, out);
        // After an upload, check for more work at once. Otherwise pause first, because work that is still due after its
        // cycle would call the object store in a tight loop.
        if has_uploaded {
            self.check_for_work(facts, out)
        } else {
            out.push(Command::LookIn(Self::LOOK_SOON))
        }
    }

    /// Applies a response from the store, and returns the next request, or `None` to end the sync cycle.
    fn next_request(
        &mut self,
        answer: ObjectStoreResponse,
        turn: TieringSyncCycle,
        facts: &HistoryInputs<'_>,
        out: &mut Vec<Command>,
    ) -> Result<Option<StoreRequest>, String> {
        Ok(match answer {
            ObjectStoreResponse::Checked => self.list(turn, facts).or_else(|| self.confirm(facts)),
            ObjectStoreResponse::Listed(listing) => {
                self.on_listing_received(*listing, turn, facts, out)?;
                self.confirm(facts)
            }
            ObjectStoreResponse::Confirmed(is_so) => {
                self.move_start(is_so && !facts.is_held && !turn.has_new_settings, facts)
            }
            ObjectStoreResponse::Started(start) => {
                self.set_listing(self.listing.starting_at(start));
                out.extend([Command::WakeReaders, Command::Note(TieringLogEvent::Starts(start))]);
                self.delete(facts)
            }
            ObjectStoreResponse::Deleted(names) => {
                self.set_listing(self.listing.without(&names));
                self.upload(facts)
            }
            ObjectStoreResponse::Uploaded(object) => {
                self.set_listing(self.listing.with(object));
                None
            }
            ObjectStoreResponse::Searched(end) => {
                self.searched = end;
                None
            }
            ObjectStoreResponse::Failed(why) => return Err(why),
            ObjectStoreResponse::Unanswered => None,
        })
    }

    fn list(&mut self, turn: TieringSyncCycle, facts: &HistoryInputs<'_>) -> Option<StoreRequest> {
        let local = facts.local?;
        if !self.due_work(facts).lists {
            return None;
        }
        let local_start = local.start();
        self.turn = Some(TieringSyncCycle { before: (local_start, facts.led), ..turn });
        let known = Arc::clone(&self.listing);
        let from = self.begin_listing(local_start, facts);
        Some(StoreRequest::List { known, from, leads: facts.led.is_some() })
    }

    fn on_listing_received(
        &mut self,
        listing: PartitionObjectListing,
        turn: TieringSyncCycle,
        facts: &HistoryInputs<'_>,
        out: &mut Vec<Command>,
    ) -> Result<(), String> {
        // Treat an unexpectedly empty listing as a failed request, not as lost data, which would make consumers fail.
        // SeaweedFS, for example, returns empty listings while it shuts down.
        if listing == PartitionObjectListing::default()
            && self.expects_objects(turn.before.0, facts.deleted)
        {
            let why = "the store lists no object of this partition: it is starting or stopping, \
                       has lost them, or store.url is wrong";
            return Err(why.into());
        }
        let was_whole = self.damage_in_store(facts.deleted).is_none();
        let (local_start, led) = turn.before;
        out.extend(
            self.take_listing(listing, local_start, led, facts).then_some(Command::Housekeep),
        );
        if was_whole && let Some(why) = self.damage_in_store(facts.deleted) {
            out.push(Command::Note(TieringLogEvent::Damaged(why)));
        }
        out.push(Command::WakeReaders);
        Ok(())
    }

    fn confirm(&self, facts: &HistoryInputs<'_>) -> Option<StoreRequest> {
        if self.due_work(facts).starts_at.is_some() && !facts.is_held {
            Some(StoreRequest::Confirm)
        } else {
            self.move_start(false, facts)
        }
    }

    fn move_start(&self, may_remove: bool, facts: &HistoryInputs<'_>) -> Option<StoreRequest> {
        let due = self.due_work(facts);
        let start = if may_remove { due.starts_at.or(due.begins_at) } else { due.begins_at };
        start.map(StoreRequest::StartAt).or_else(|| self.delete(facts))
    }

    fn delete(&self, facts: &HistoryInputs<'_>) -> Option<StoreRequest> {
        if self.due_work(facts).deletes && !facts.is_held {
            Some(StoreRequest::Delete(self.listing.obsolete_names(DELETIONS_MAX)))
        } else {
            self.upload(facts)
        }
    }

    fn upload(&self, facts: &HistoryInputs<'_>) -> Option<StoreRequest> {
        self.due_work(facts).uploads.map(StoreRequest::Upload)
    }

    /// Ends a sync cycle that has neither failed nor succeeded.
    fn abort_cycle(&mut self, out: &mut Vec<Command>) {
        self.turn = None;
        out.extend([Command::EndTurn, Command::LookIn(Self::LOOK_SOON)]);
    }

    fn end_cycle(
        &mut self,
        failure: Option<String>,
        facts: &HistoryInputs<'_>,
        out: &mut Vec<Command>,
    ) {
        if failure.is_some() != self.failure.is_some() {
            out.push(Command::Note(
                failure.clone().map_or(TieringLogEvent::Working, TieringLogEvent::Failing),
            ));
        }
        self.retry_at = failure.as_ref().map(|_| facts.instant + RETRIES.pause(self.failures, 0.0));
        self.failures = failure.as_ref().map_or(0, |_| self.failures.saturating_add(1));
        self.failure = failure;
        self.turn = None;
        out.push(Command::EndTurn);
    }
}
