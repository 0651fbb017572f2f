//! Converts Protobuf records to and from JSON. Each record begins with message indexes, which identify its message type
//! within the schema.

use super::indexes::MapEntryIndexingRule;
use super::{ProtobufSchema, floats};
use crate::{Error, text};
use prost::Message;
use prost_reflect::{
    Cardinality, DynamicMessage, Kind, MessageDescriptor, ReflectMessage, SerializeOptions, Value,
};
use serde::{Serialize, Serializer};

/// The maximum size of a Protobuf record to decode. The limit is low, because `prost-reflect` needs up to 200 bytes of
/// memory per input byte for a record with many small nested messages.
const RECORD_BYTES_MAX: usize = 1 << 20;

/// A message type that a record's message indexes may refer to, and the record's bytes after the indexes.
type CandidateMessage<'b> = (MessageDescriptor, &'b [u8]);

struct JsonSerializableMessage(DynamicMessage);

impl Serialize for JsonSerializableMessage {
    fn serialize<S: Serializer>(&self, output: S) -> Result<S::Ok, S::Error> {
        let options = SerializeOptions::new().use_proto_field_name(true).skip_default_fields(false);
        self.0.serialize_with_options(output, &options.stringify_64_bit_integers(false))
    }
}

impl ProtobufSchema {
    pub fn decode(&self, body: &[u8]) -> Result<String, Error> {
        if body.len() > RECORD_BYTES_MAX {
            return Err(Error::limit(format!(
                "only up to {RECORD_BYTES_MAX} bytes of Protobuf are decoded"
            )));
        }
        if let Some(candidates) = self.ambiguous_candidates(body) {
            return decode_ambiguous(candidates);
        }
        // Interpret the message indexes by Confluent's rule first. If they match no message, try the rules of the
        // clients that count map entries differently.
        let indexings = [
            MapEntryIndexingRule::Text,
            MapEntryIndexingRule::AllEntries,
            MapEntryIndexingRule::NoEntries,
        ];
        let named = indexings.into_iter().find_map(|indexing| self.indexes.read(body, indexing));
        let (message, bytes) = match named {
            Some(reading) => reading,
            // Assume that the record has no message indexes, as with KafkaJS's registry client, and use the first
            // message. Such a record gets here because its first field tag parses as a path of four or more levels.
            None => (self.file.messages().next().ok_or_else(no_message)?, body),
        };
        to_json(DynamicMessage::decode(message, bytes).map_err(Error::new)?)
    }

    /// Returns the two message types that an ambiguous record could have, or `None` if the record is unambiguous.
    /// Ambiguity arises when clients share this schema id but count map entries differently in message indexes.
    fn ambiguous_candidates<'b>(&self, body: &'b [u8]) -> Option<[CandidateMessage<'b>; 2]> {
        if !self.is_ambiguous {
            return None;
        }
        let by_text = self.indexes.read(body, MapEntryIndexingRule::Text)?;
        let with_entries = self.indexes.read(body, MapEntryIndexingRule::AllEntries)?;
        (by_text.0 != with_entries.0).then_some([by_text, with_entries])
    }

    pub fn encode(&self, json: &[u8], output: &mut Vec<u8>) -> Result<(), Error> {
        let chosen = self.chosen_message.as_ref().ok_or_else(no_message)?;
        let message = from_json(chosen, json).or_else(|error| {
            let Ok(mut value) = text::value_of(json) else { return Err(error) };
            if !floats::round_largest(&mut value, &Kind::Message(chosen.clone())) {
                return Err(error);
            }
            from_json(chosen, value.to_string().as_bytes())
        })?;
        check_required(&message)?;
        let start = output.len();
        self.indexes.write(chosen, output);
        message.encode(output).map_err(Error::new)?;
        if let Some(candidates) = self.ambiguous_candidates(&output[start..]) {
            // Reject a record whose ambiguous message indexes would make it impossible to decode.
            decode_ambiguous(candidates)?;
        }
        Ok(())
    }
}

fn from_json(descriptor: &MessageDescriptor, json: &[u8]) -> Result<DynamicMessage, Error> {
    let mut input = serde_json::Deserializer::from_slice(json);
    let mut track = serde_path_to_error::Track::new();
    let tracked = serde_path_to_error::Deserializer::new(&mut input, &mut track);
    let read = DynamicMessage::deserialize(descriptor.clone(), tracked);
    read.and_then(|message| input.end().map(|()| message)).map_err(|error| {
        let reason = error.to_string();
        let reason = reason.rsplit_once(" at line ").map_or(&*reason, |(reason, _)| reason);
        Error::new(reason).within(track.path().to_string().trim_matches(['.', '?']))
    })
}

fn to_json(message: DynamicMessage) -> Result<String, Error> {
    let shown = JsonSerializableMessage(message);
    let line = text::line(&shown)?;
    if !line.contains("null") {
        return Ok(line);
    }
    let mut json = text::value_of(line.as_bytes())?;
    if floats::name_non_finite(&mut json, &shown.0) { text::line(&json) } else { Ok(line) }
}

/// Decodes a record whose indexes can mean two message types. Succeeds only if the record fits just one of them, or if
/// both yield the same JSON.
fn decode_ambiguous(candidates: [CandidateMessage<'_>; 2]) -> Result<String, Error> {
    let decoded = candidates.each_ref().map(|(descriptor, bytes)| {
        let message = DynamicMessage::decode(descriptor.clone(), *bytes).ok()?;
        let fits = message.unknown_fields().next().is_none();
        fits.then(|| to_json(message))
    });
    match decoded {
        [Some(json), None] | [None, Some(json)] => json,
        [Some(first), Some(second)] if first == second => first,
        _ => {
            let [(by_text, _), (with_entries, _)] = &candidates;
            Err(Error::new(format!(
                "its message index is ambiguous: it means {} for Java and JavaScript, but {} for Python, and an \
                 earlier duramen gave this schema id to all of them; for new records, register a version that \
                 declares its nested messages before its map fields",
                by_text.full_name(),
                with_entries.full_name()
            )))
        }
    }
}

fn no_message() -> Error {
    Error::new("the schema has no message")
}

fn check_required(message: &DynamicMessage) -> Result<(), Error> {
    for field in message.descriptor().fields() {
        let checked = if message.has_field(&field) {
            check_parts(&message.get_field(&field))
        } else if field.cardinality() == Cardinality::Required {
            Err(Error::new("it is required"))
        } else {
            Ok(())
        };
        checked.map_err(|error| error.within(field.name()))?;
    }
    Ok(())
}

fn check_parts(value: &Value) -> Result<(), Error> {
    match value {
        Value::Message(message) => check_required(message),
        Value::List(items) => items.iter().try_for_each(check_parts),
        Value::Map(entries) => entries.values().try_for_each(check_parts),
        _ => Ok(()),
    }
}
