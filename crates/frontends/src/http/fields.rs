//! Derives a request's field names from its type, so that no separate list can become outdated.

use serde::de::value::Error;
use serde::de::{DeserializeOwned, Error as _, Visitor};
use serde::{Deserializer, forward_to_deserialize_any};

/// Returns the field names that a struct with a derived `Deserialize` accepts. The list is empty for other types.
pub fn fields_of<Q: DeserializeOwned>() -> &'static [&'static str] {
    let mut names: &[&str] = &[];
    // Deserialization always fails, but only after the names have been recorded.
    let _ = Q::deserialize(SerdeFieldNameCollector(&mut names));
    names
}

struct SerdeFieldNameCollector<'a>(&'a mut &'static [&'static str]);

impl<'de> Deserializer<'de> for SerdeFieldNameCollector<'_> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(Error::custom(""))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        *self.0 = fields;
        self.deserialize_any(visitor)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit
        unit_struct newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}
