//! The schema registry's storage as a replicated service. The front ends decide what to change, and
//! `SchemaStoreService` stores it in the format of `docs/dev/formats/schemas.md`.

use super::memory::RoomToGrow;
use super::state_machine::{
    KeyValueUpdate, MonotonicAndWallTime, PendingRequestId, ServiceStateMachine,
    StateChangesAndResponses,
};
use bytes::Bytes;
use duramen_api::schemas::{RegistryEdit, RegistryState};
use duramen_hooks::injected::{InjectedBug, is_injected};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::sync::Arc;
use std::time::Duration;

#[derive(Debug)]
pub enum SchemaStoreRequest {
    Read,
    /// Applies the edits, but only if the registry has not changed since the given snapshot was read.
    Write(Arc<RegistryState>, Vec<RegistryEdit>),
}

#[derive(Debug, derive_more::TryInto)]
pub enum SchemaStoreResponse {
    Snapshot(Arc<RegistryState>),
    Written,
    Conflict,
    /// The edits add a schema for which a replica has no memory.
    OutOfMemory,
}

/// The registry's state. Edits are copy-on-write, so comparing pointers shows whether a snapshot is still current.
#[derive(Debug, Default)]
pub struct SchemaStoreService {
    registry: Arc<RegistryState>,
    room: RoomToGrow,
}

impl ServiceStateMachine for SchemaStoreService {
    type Request = SchemaStoreRequest;
    type Response = SchemaStoreResponse;
    type Key = Box<[u8]>;

    fn describe(request: &SchemaStoreRequest) -> Option<(&'static str, &str)> {
        Some((
            if matches!(request, SchemaStoreRequest::Read) {
                "ReadSchemas"
            } else {
                "WriteSchemas"
            },
            "",
        ))
    }

    fn apply(&mut self, key: &[u8], value: Option<&[u8]>) {
        if let Some(edit) = edit_of(key, value) {
            Arc::make_mut(&mut self.registry).apply(edit);
        }
    }

    fn encoded(&self, _: &[u8], stored: &Bytes) -> Option<Bytes> {
        Some(stored.clone())
    }

    fn set_room(&mut self, room: RoomToGrow) {
        self.room = room;
    }

    fn become_leader(&mut self, _: MonotonicAndWallTime) {}

    fn handle(
        &mut self,
        ticket: PendingRequestId,
        request: SchemaStoreRequest,
        _: MonotonicAndWallTime,
    ) -> StateChangesAndResponses<SchemaStoreResponse> {
        let is_ignored = is_injected(InjectedBug::IgnoreSchemaConflicts);
        let (changes, response) = match request {
            SchemaStoreRequest::Read => {
                (Vec::new(), SchemaStoreResponse::Snapshot(Arc::clone(&self.registry)))
            }
            SchemaStoreRequest::Write(_, edits)
                if edits.iter().any(adds_schema) && self.room.rejects_outside_reserve() =>
            {
                (Vec::new(), SchemaStoreResponse::OutOfMemory)
            }
            SchemaStoreRequest::Write(seen, edits)
                if Arc::ptr_eq(&seen, &self.registry) || is_ignored =>
            {
                drop(seen);
                let changes = edits.iter().map(change_of).collect();
                let registry = Arc::make_mut(&mut self.registry);
                edits.into_iter().for_each(|edit| registry.apply(edit));
                (changes, SchemaStoreResponse::Written)
            }
            SchemaStoreRequest::Write(..) => (Vec::new(), SchemaStoreResponse::Conflict),
        };
        StateChangesAndResponses { changes, responses: vec![(ticket, response)] }
    }

    fn next_tick(&self) -> Option<Duration> {
        None
    }

    fn tick(&mut self, _: MonotonicAndWallTime) -> StateChangesAndResponses<SchemaStoreResponse> {
        StateChangesAndResponses::default()
    }
}

fn adds_schema(edit: &RegistryEdit) -> bool {
    matches!(edit, RegistryEdit::Schema(_, Some(_)))
}

fn change_of(edit: &RegistryEdit) -> KeyValueUpdate {
    fn json(value: impl Serialize) -> Bytes {
        serde_json::to_vec(&value).expect("all map keys are strings").into()
    }
    let (key, value) = match edit {
        RegistryEdit::Schema(id, stored) => (format!("schema/{id}"), stored.as_deref().map(json)),
        RegistryEdit::Version(subject, number, version) => {
            (format!("version/{number}/{subject}"), version.map(json))
        }
        RegistryEdit::Config(subject, config) => (format!("config/{subject}"), config.map(json)),
        RegistryEdit::Counter(counter) => ("counter/".into(), Some(json(counter))),
    };
    KeyValueUpdate { key: key.into(), value }
}

/// Decodes a record of the registry's topic. Returns `None` for a record that this version does not know.
pub fn edit_of(key: &[u8], value: Option<&[u8]>) -> Option<RegistryEdit> {
    fn read<T: DeserializeOwned>(value: Option<&[u8]>) -> Option<Option<T>> {
        value.map(serde_json::from_slice).transpose().ok()
    }
    Some(match str::from_utf8(key).ok()?.split_once('/')? {
        ("schema", id) => RegistryEdit::Schema(id.parse().ok()?, read(value)?),
        ("version", rest) => {
            let (number, subject) = rest.split_once('/')?;
            RegistryEdit::Version(subject.into(), number.parse().ok()?, read(value)?)
        }
        ("config", subject) => RegistryEdit::Config(subject.into(), read(value)?),
        ("counter", _) => RegistryEdit::Counter(read(value)??),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_api::schemas::{RegistryMode, SchemaIdCounter, SubjectVersion};
    use duramen_model::Timestamp;
    use duramen_model::schema::CompatibilityLevel;

    const NOW: MonotonicAndWallTime =
        MonotonicAndWallTime { monotonic: Duration::ZERO, wall: Timestamp(0) };

    /// Stored records that later versions must still be able to read.
    const RECORDS: [(&str, &str); 4] = [
        (
            "schema/7",
            r#"{"schemaType":"JSON","schema":"{}","references":[{"name":"n","subject":"s","version":1}],"digest":"d"}"#,
        ),
        ("version/2/a/b", r#"{"id":7,"deleted":true}"#),
        ("config/", r#"{"level":"FULL_TRANSITIVE","mode":"READONLY_OVERRIDE"}"#),
        ("counter/", r#"{"last_id":7,"restores":1}"#),
    ];

    #[test]
    fn records_are_read_and_written_as_the_format_says() {
        let mut service = SchemaStoreService::default();
        for (key, value) in RECORDS {
            let change = change_of(&edit_of(key.as_bytes(), Some(value.as_bytes())).unwrap());
            assert_eq!(change, KeyValueUpdate { key: key.into(), value: Some(value.into()) });
            service.apply(key.as_bytes(), Some(value.as_bytes()));
        }
        let registry = Arc::clone(&service.registry);
        assert_eq!(registry.version("a/b", 2), Some(SubjectVersion { id: 7, deleted: true }));
        assert_eq!(
            (registry.level("a"), registry.mode("a")),
            (CompatibilityLevel::FullTransitive, RegistryMode::ReadOnlyOverride)
        );
        assert!(registry.referrers("s", 1).eq([7]) && registry.ids(&"d".into()).eq([7]));
        RECORDS.iter().for_each(|(key, _)| service.apply(key.as_bytes(), None));
        assert_eq!(
            (
                service.registry.size(),
                service.registry.uses(7).count(),
                service.registry.referrers("s", 1).count()
            ),
            ((0, 0), 0, 0)
        );
    }

    #[test]
    fn edits_are_stored_only_on_the_snapshot_that_they_were_made_for() {
        let mut service = SchemaStoreService::default();
        let seen = Arc::clone(&service.registry);
        let mut write = |last_id| {
            let edits = vec![RegistryEdit::Counter(SchemaIdCounter { last_id, restores: 0 })];
            service
                .handle(
                    PendingRequestId(1),
                    SchemaStoreRequest::Write(Arc::clone(&seen), edits),
                    NOW,
                )
                .changes
                .len()
        };
        assert_eq!((write(1), write(2)), (1, 0));
        assert_eq!((seen.counter().last_id, service.registry.counter().last_id), (0, 1));
    }
}
