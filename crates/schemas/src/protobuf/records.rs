//! Converts Protobuf's records. Each begins with the position of its message in the file.

use super::Protobuf;
use crate::{Error, text};
use prost::Message;
use prost::encoding::{decode_varint, encode_varint};
use prost_reflect::{
    Cardinality, DynamicMessage, MessageDescriptor, ReflectMessage, SerializeOptions, Value,
};
use serde::{Serialize, Serializer};

/// The library takes up to 200 bytes of memory for each byte of many small messages.
const RECORD_BYTES_MAX: usize = 1 << 20;

struct Shown(DynamicMessage);

impl Serialize for Shown {
    fn serialize<S: Serializer>(&self, output: S) -> Result<S::Ok, S::Error> {
        let options = SerializeOptions::new().use_proto_field_name(true).skip_default_fields(false);
        self.0.serialize_with_options(output, &options.stringify_64_bit_integers(false))
    }
}

impl Protobuf {
    pub fn decode(&self, body: &[u8]) -> Result<String, Error> {
        if body.len() > RECORD_BYTES_MAX {
            return Err(Error::limit(format!(
                "only up to {RECORD_BYTES_MAX} bytes of Protobuf are decoded"
            )));
        }
        let mut rest = body;
        let (message, bytes) = match self.named_message(&mut rest) {
            Some(message) => (message, rest),
            // The registry client of KafkaJS writes no position. Its first tag reads as four or more levels.
            None => (self.file.messages().next().ok_or_else(no_message)?, body),
        };
        text::line(&Shown(DynamicMessage::decode(message, bytes).map_err(Error::new)?))
    }

    /// Reads the number of levels, and an index for each. No level means the first message.
    fn named_message(&self, bytes: &mut &[u8]) -> Option<MessageDescriptor> {
        let mut next =
            || decode_varint(bytes).ok().filter(|it| it % 2 == 0).map(|it| (it / 2) as usize);
        let levels = next()?;
        let mut message = self.file.messages().nth(if levels == 0 { 0 } else { next()? })?;
        for _ in 1..levels {
            let index = next()?;
            // Some serializers count the entries of maps, and some do not.
            let counted = message.child_messages().nth(index).filter(|it| !it.is_map_entry());
            message = counted
                .or_else(|| message.child_messages().filter(|it| !it.is_map_entry()).nth(index))?;
        }
        Some(message)
    }

    pub fn encode(&self, json: &[u8], output: &mut Vec<u8>) -> Result<(), Error> {
        let chosen = self.chosen.as_ref().ok_or_else(no_message)?;
        let mut input = serde_json::Deserializer::from_slice(json);
        let mut track = serde_path_to_error::Track::new();
        let tracked = serde_path_to_error::Deserializer::new(&mut input, &mut track);
        let read = DynamicMessage::deserialize(chosen.clone(), tracked);
        let message = read.and_then(|message| input.end().map(|()| message)).map_err(|error| {
            let (reason, path) = (error.to_string(), track.path().to_string());
            let reason = reason.rsplit_once(" at line ").map_or(&*reason, |(reason, _)| reason);
            Error::new(reason).within(path.trim_matches(['.', '?']))
        })?;
        check_required(&message)?;
        // A path has the number of a field of the descriptor before each index.
        let indexes: Vec<_> =
            chosen.path().iter().skip(1).step_by(2).map(|it| *it as u64).collect();
        let indexes = if indexes == [0] { &[] } else { &indexes[..] };
        encode_varint(2 * indexes.len() as u64, output);
        indexes.iter().for_each(|index| encode_varint(2 * index, output));
        message.encode(output).map_err(Error::new)
    }
}

fn no_message() -> Error {
    Error::new("the schema has no message")
}

fn check_required(message: &DynamicMessage) -> Result<(), Error> {
    for field in message.descriptor().fields() {
        let checked = match message.has_field(&field) {
            true => check_parts(&message.get_field(&field)),
            false if field.cardinality() == Cardinality::Required => {
                Err(Error::new("it is required"))
            }
            false => Ok(()),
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
