//! The branches of a union, indexed so that decoding and encoding a value do not visit all of them.

use super::logical::Logical;
use super::{Kind, Type, TypeId, unqualified};
use serde_json::Value;

/// The indexes hold positions in `branches`.
#[derive(Debug, Clone, PartialEq)]
pub struct Union {
    pub branches: Vec<TypeId>,
    by_name: Vec<usize>,
    by_unqualified_name: Vec<usize>,
    /// For each [`JsonKind`], the branches that can take such a value, in the order in which they are tried.
    by_json_kind: [Vec<usize>; JsonKind::ALL.len()],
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
    pub fn can_be(self, of: &Type) -> bool {
        match &of.kind {
            Kind::Null => self == Self::Null,
            Kind::Boolean => self == Self::Boolean,
            Kind::Int | Kind::Long => {
                self == Self::Number || self == Self::String && of.logical.is_some()
            }
            Kind::Float | Kind::Double => matches!(self, Self::Number | Self::String),
            Kind::Bytes | Kind::Fixed(_) => {
                let is_decimal = matches!(of.logical, Some(Logical::Decimal { .. }));
                self == Self::String || self == Self::Number && is_decimal
            }
            Kind::String | Kind::Enum { .. } => self == Self::String,
            Kind::Array(_) => self == Self::Array,
            Kind::Map(_) | Kind::Record(_) => self == Self::Object,
            Kind::Union(union) => !union.candidates(self).is_empty(),
        }
    }
}

impl Union {
    pub fn new(branches: Vec<TypeId>, types: &[Type]) -> Self {
        let type_at = |position: usize| &types[branches[position]];
        let positions = Vec::from_iter(0..branches.len());
        let mut by_name = positions.clone();
        by_name.sort_by_key(|position| type_at(*position).name.as_str());
        let mut by_unqualified_name = positions.clone();
        by_unqualified_name.sort_by_key(|position| unqualified(&type_at(*position).name));
        // Types that store a value exactly as it is written come first.
        let mut by_preference = positions;
        by_preference.sort_by_key(|position| match type_at(*position).kind {
            Kind::String | Kind::Int | Kind::Long => 0,
            Kind::Float | Kind::Bytes => 2,
            _ => 1,
        });
        let by_json_kind = JsonKind::ALL.map(|kind| {
            let positions = by_preference.iter().copied();
            positions.filter(|position| kind.can_be(type_at(*position))).collect()
        });
        Self { branches, by_name, by_unqualified_name, by_json_kind }
    }

    /// Returns the positions of the branches to try for a value of this kind, in order.
    pub fn candidates(&self, kind: JsonKind) -> &[usize] {
        &self.by_json_kind[kind as usize]
    }

    /// Returns the position of the branch that the key of `{"NAME": value}` names.
    pub fn position_of(&self, key: &str, types: &[Type]) -> Option<usize> {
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

    /// Returns the key that names a branch. A union may hold both a map and a record named `map`, and likewise for
    /// `array`. The second of the two gets a leading dot.
    pub fn key_of(&self, position: usize, types: &[Type]) -> String {
        let name = &types[self.branches[position]].name;
        if self.position_of(name, types) == Some(position) {
            name.clone()
        } else {
            format!(".{name}")
        }
    }
}
