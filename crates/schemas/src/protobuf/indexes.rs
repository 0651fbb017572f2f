//! Reads and writes the *message indexes* of Confluent's wire format, which identify a Protobuf record's message type
//! within its schema. They consist of the number of nesting levels, followed by the message's index at each level.
//!
//! This module follows Confluent's Java serializers, which count the messages as they appear in the schema's source. An
//! explicitly declared map entry message has an index, but the implicit entry of a `map<K, V>` field has none. A
//! compiled descriptor cannot tell the two apart, so [`MessageIndexes`] remembers which entries are implicit.

use prost::encoding::{decode_varint, encode_varint};
use prost_reflect::{DynamicMessage, FileDescriptor, MessageDescriptor, Value};
use std::collections::BTreeSet;

/// The rule for whether map entry types are counted when nested messages are numbered. Serializers differ in this.
#[derive(Debug, Clone, Copy)]
pub enum MapEntryIndexingRule {
    /// Only map entries that the source declares as explicit messages take an index. This is Confluent's rule.
    Text,
    /// All map entries take an index, as in Confluent's Python serializer.
    AllEntries,
    /// No map entry takes an index, as in the JavaScript serializer.
    NoEntries,
}

#[derive(Debug)]
pub struct MessageIndexes {
    file: FileDescriptor,
    /// The full names of the entry messages that the compiler generated for `map<K, V>` fields.
    implicit_entries: BTreeSet<String>,
}

impl MessageIndexes {
    pub fn new(file: FileDescriptor, implicit_entries: BTreeSet<String>) -> Self {
        Self { file, implicit_entries }
    }

    /// Returns the nested message types that are assigned a message index, in index order.
    fn children<'a>(
        &'a self,
        parent: &'a MessageDescriptor,
        indexing: MapEntryIndexingRule,
    ) -> impl Iterator<Item = MessageDescriptor> + 'a {
        parent.child_messages().filter(move |child| match indexing {
            MapEntryIndexingRule::Text => !self.implicit_entries.contains(child.full_name()),
            MapEntryIndexingRule::AllEntries => true,
            MapEntryIndexingRule::NoEntries => !child.is_map_entry(),
        })
    }

    /// Parses the message indexes at the start of `body`. Returns the message type that they identify, and the
    /// remaining bytes.
    pub fn read<'b>(
        &self,
        mut body: &'b [u8],
        indexing: MapEntryIndexingRule,
    ) -> Option<(MessageDescriptor, &'b [u8])> {
        // An empty path means the first message.
        let levels = read_number(&mut body)?;
        let first = if levels == 0 { 0 } else { read_number(&mut body)? };
        let mut message = self.file.messages().nth(first)?;
        for _ in 1..levels {
            let child = self.children(&message, indexing).nth(read_number(&mut body)?);
            message = child.filter(|child| !child.is_map_entry())?;
        }
        Some((message, body))
    }

    /// Writes the path of message indexes that identifies the type `message` within its Protobuf file.
    pub fn write(&self, message: &MessageDescriptor, output: &mut Vec<u8>) {
        let mut indexes = Vec::new();
        let mut current = message.clone();
        while let Some(parent) = current.parent_message() {
            indexes.extend(
                self.children(&parent, MapEntryIndexingRule::Text).position(|it| it == current),
            );
            current = parent;
        }
        indexes.extend(self.file.messages().position(|it| it == current));
        if indexes == [0] {
            indexes.clear();
        }
        write_number(indexes.len(), output);
        for index in indexes.into_iter().rev() {
            write_number(index, output);
        }
    }

    /// Lists the nested messages other than map entries, each with its index in its parent.
    pub fn nested(&self, indexing: MapEntryIndexingRule) -> Vec<(MessageDescriptor, usize)> {
        let mut nested = Vec::new();
        let mut parents = Vec::from_iter(self.file.messages());
        while let Some(parent) = parents.pop() {
            for (index, child) in self.children(&parent, indexing).enumerate() {
                if !child.is_map_entry() {
                    parents.push(child.clone());
                    nested.push((child, index));
                }
            }
        }
        nested
    }

    /// Returns whether `indexing` gives any message another index than Confluent's rule does.
    pub fn differ_with(&self, indexing: MapEntryIndexingRule) -> bool {
        self.nested(indexing) != self.nested(MapEntryIndexingRule::Text)
    }

    /// Reorders the nested messages in the file's `FileDescriptorProto`, so that each message's position equals its
    /// message index. The implicit entries of `map<K, V>` fields have no index, and are moved to the end.
    pub fn reorder(&self, descriptor: &mut DynamicMessage) {
        let Some(Value::List(messages)) = descriptor.get_field_by_name_mut("message_type") else {
            return;
        };
        for (message, proto) in self.file.messages().zip(messages) {
            self.reorder_nested(&message, proto);
        }
    }

    fn reorder_nested(&self, message: &MessageDescriptor, proto: &mut Value) {
        let nested = proto.as_message_mut().and_then(|it| it.get_field_by_name_mut("nested_type"));
        let Some(Value::List(nested)) = nested else { return };
        let mut implicit = Vec::new();
        for (child, mut proto) in message.child_messages().zip(std::mem::take(nested)) {
            if self.implicit_entries.contains(child.full_name()) {
                implicit.push(proto);
            } else {
                self.reorder_nested(&child, &mut proto);
                nested.push(proto);
            }
        }
        nested.extend(implicit);
    }
}

/// Reads a zigzag-encoded varint. Odd encodings are negative numbers, and are rejected.
fn read_number(bytes: &mut &[u8]) -> Option<usize> {
    let encoded = decode_varint(bytes).ok().filter(|encoded| encoded % 2 == 0)?;
    usize::try_from(encoded / 2).ok()
}

fn write_number(number: usize, output: &mut Vec<u8>) {
    encode_varint(2 * number as u64, output);
}
