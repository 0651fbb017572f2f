//! The branches of a union, indexed so that decoding and encoding a value do not visit all of them.

use super::logical::AvroLogicalType;
use super::{AvroType, AvroTypeKind, TypeId, unqualified};
use serde_json::Value;
use std::borrow::Cow;
use std::collections::BTreeMap;

/// The approximate number of enum branches that a linear scan checks in the time of one binary search. `candidates_for`
/// uses this ratio to choose between the two.
const ENUMS_PER_SEARCH: usize = 8;

/// Maps each symbol to the enums that contain it. The index is built once per schema rather than per union, because
/// many unions may use the same large enum.
#[derive(Debug)]
pub struct EnumsBySymbol(BTreeMap<String, Vec<TypeId>>);

impl EnumsBySymbol {
    pub fn new(types: &[AvroType]) -> Self {
        let mut enums = BTreeMap::<String, Vec<TypeId>>::new();
        for (id, avro_type) in types.iter().enumerate() {
            let AvroTypeKind::Enum { symbols, .. } = &avro_type.kind else { continue };
            for symbol in symbols {
                enums.entry(symbol.clone()).or_default().push(id);
            }
        }
        Self(enums)
    }
}

/// The branches of a union, with lookup indexes that hold positions in `branches`.
#[derive(Debug, Clone, PartialEq)]
pub struct AvroUnion {
    pub branches: Vec<TypeId>,
    by_name: Vec<usize>,
    by_unqualified_name: Vec<usize>,
    /// For each [`JsonKind`], the branches that can take such a value, in the order in which they are tried.
    by_json_kind: [Vec<usize>; JsonKind::ALL.len()],
    /// The positions of the non-enum branches that accept a JSON string.
    for_any_string: Vec<usize>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JsonKind {
    Null,
    Boolean,
    Number,
    String,
    Array,
    Object,
}

impl JsonKind {
    const ALL: [Self; 6] =
        [Self::Null, Self::Boolean, Self::Number, Self::String, Self::Array, Self::Object];

    pub fn of(value: &Value) -> Self {
        match value {
            Value::Null => Self::Null,
            Value::Bool(_) => Self::Boolean,
            Value::Number(_) => Self::Number,
            Value::String(_) => Self::String,
            Value::Array(_) => Self::Array,
            Value::Object(_) => Self::Object,
        }
    }

    /// Returns whether some value of this kind can be encoded as the type.
    pub fn can_be(self, avro_type: &AvroType) -> bool {
        match &avro_type.kind {
            AvroTypeKind::Null => self == Self::Null,
            AvroTypeKind::Boolean => self == Self::Boolean,
            AvroTypeKind::Int | AvroTypeKind::Long => {
                self == Self::Number || self == Self::String && avro_type.logical.is_some()
            }
            AvroTypeKind::Float | AvroTypeKind::Double => {
                matches!(self, Self::Number | Self::String)
            }
            AvroTypeKind::Bytes | AvroTypeKind::Fixed(_) => {
                let is_decimal = matches!(avro_type.logical, Some(AvroLogicalType::Decimal { .. }));
                self == Self::String || self == Self::Number && is_decimal
            }
            AvroTypeKind::String | AvroTypeKind::Enum { .. } => self == Self::String,
            AvroTypeKind::Array(_) => self == Self::Array,
            AvroTypeKind::Map(_) | AvroTypeKind::Record(_) => self == Self::Object,
            AvroTypeKind::Union(union) => !union.candidates(self).is_empty(),
        }
    }
}

impl AvroUnion {
    pub fn new(branches: Vec<TypeId>, types: &[AvroType]) -> Self {
        let type_at = |position: usize| &types[branches[position]];
        let positions = Vec::from_iter(0..branches.len());
        let mut by_name = positions.clone();
        by_name.sort_by_key(|position| type_at(*position).name.as_str());
        let mut by_unqualified_name = positions.clone();
        by_unqualified_name.sort_by_key(|position| unqualified(&type_at(*position).name));
        let mut by_preference = positions;
        by_preference.sort_by_key(|position| rank(type_at(*position)));
        let by_json_kind: [Vec<usize>; JsonKind::ALL.len()] = JsonKind::ALL.map(|kind| {
            let positions = by_preference.iter().copied();
            positions.filter(|position| kind.can_be(type_at(*position))).collect()
        });
        let mut for_any_string = by_json_kind[JsonKind::String as usize].clone();
        for_any_string
            .retain(|position| !matches!(type_at(*position).kind, AvroTypeKind::Enum { .. }));
        Self { branches, by_name, by_unqualified_name, by_json_kind, for_any_string }
    }

    /// Returns the positions of the branches to try for a value of this kind, in order.
    pub fn candidates(&self, kind: JsonKind) -> &[usize] {
        &self.by_json_kind[kind as usize]
    }

    /// Returns the positions of the branches to try for `value`. Unlike [`Self::candidates`], this skips the enums
    /// that do not have `value` as a symbol, if the union has many enums.
    pub fn candidates_for(
        &self,
        value: &Value,
        types: &[AvroType],
        symbols: &EnumsBySymbol,
    ) -> Cow<'_, [usize]> {
        let all = self.candidates(JsonKind::of(value));
        let Value::String(text) = value else { return Cow::Borrowed(all) };
        let enum_count = all.len() - self.for_any_string.len();
        if enum_count <= ENUMS_PER_SEARCH.max(self.for_any_string.len()) {
            return Cow::Borrowed(all);
        }
        let enums = symbols.0.get(text).map_or(&[][..], Vec::as_slice);
        if enums.len() * ENUMS_PER_SEARCH >= enum_count {
            return Cow::Borrowed(all);
        }
        let mut narrowed = self.for_any_string.clone();
        for &id in enums {
            let first =
                self.by_name.partition_point(|it| types[self.branches[*it]].name < types[id].name);
            // At most two branches have the same name: a record may be called `map` or `array`, like the built-in type.
            narrowed.extend(
                self.by_name[first..].iter().take(2).filter(|it| self.branches[**it] == id),
            );
        }
        narrowed.sort_by_key(|position| (rank(&types[self.branches[*position]]), *position));
        Cow::Owned(narrowed)
    }

    /// Returns the position of the branch that the key of `{"NAME": value}` names.
    pub fn position_of(&self, key: &str, types: &[AvroType]) -> Option<usize> {
        let name_at = |position: &usize| types[self.branches[*position]].name.as_str();
        if let Some(name) = key.strip_prefix('.') {
            let first = self.by_name.partition_point(|it| name_at(it) < name);
            return self.by_name.get(first + 1).filter(|it| name_at(it) == name).copied();
        }
        let first = self.by_name.partition_point(|it| name_at(it) < key);
        if let Some(position) = self.by_name.get(first).filter(|it| name_at(it) == key) {
            return Some(*position);
        }
        let first = self.by_unqualified_name.partition_point(|it| unqualified(name_at(it)) < key);
        self.by_unqualified_name.get(first).filter(|it| unqualified(name_at(it)) == key).copied()
    }

    /// Returns the `NAME` that selects the branch at `position` in `{"NAME": value}`. Two branches can share a name,
    /// because a record may be called `map` or `array` like the built-in type. The second one then gets a leading dot.
    pub fn key_of(&self, position: usize, types: &[AvroType]) -> String {
        let name = &types[self.branches[position]].name;
        if self.position_of(name, types) == Some(position) {
            name.clone()
        } else {
            format!(".{name}")
        }
    }
}

/// Returns the priority of a type as a union branch. Branches are tried by ascending rank, and then by position. Types
/// that store a value exactly as it is written come first.
fn rank(avro_type: &AvroType) -> u8 {
    match avro_type.kind {
        AvroTypeKind::String | AvroTypeKind::Int | AvroTypeKind::Long => 0,
        AvroTypeKind::Float | AvroTypeKind::Bytes => 2,
        _ => 1,
    }
}
