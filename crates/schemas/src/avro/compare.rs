//! Avro's schema resolution rules, which determine whether a reader's schema can read all data of a writer's schema.

use super::logical::AvroLogicalType;
use super::{AvroField, AvroSchema, AvroType, AvroTypeKind, TypeId, unqualified};
use crate::Error;
use crate::limits::{INCOMPATIBILITIES_MAX, SchemaWorkBudget};
use std::collections::{BTreeMap, BTreeSet};

/// A reader type and a writer type to compare, with the names of the record and field in which they occur.
type ReaderWriterPair<'s> = (TypeId, TypeId, Option<(&'s str, &'s str)>);

struct AvroCompatibilityCheck<'s> {
    reader: &'s AvroSchema,
    writer: &'s AvroSchema,
    pending: Vec<ReaderWriterPair<'s>>,
    budget: &'s mut SchemaWorkBudget,
    incompatibilities: &'s mut Vec<Error>,
}

impl AvroSchema {
    /// Adds to `incompatibilities` the incompatibilities that prevent this schema from reading data of `writer`.
    pub fn compare(
        &self,
        writer: &Self,
        budget: &mut SchemaWorkBudget,
        incompatibilities: &mut Vec<Error>,
    ) -> Result<(), Error> {
        let open = vec![(self.root, writer.root, None)];
        let mut comparison = AvroCompatibilityCheck {
            reader: self,
            writer,
            pending: open,
            budget,
            incompatibilities,
        };
        let mut seen = BTreeSet::new();
        while comparison.incompatibilities.len() < INCOMPATIBILITIES_MAX
            && let Some(pair) = comparison.pending.pop()
        {
            comparison.budget.spend(1)?;
            if seen.insert((pair.0, pair.1)) {
                comparison.step(pair)?;
            }
        }
        Ok(())
    }
}

impl<'s> AvroCompatibilityCheck<'s> {
    fn report(&mut self, location: Option<(&str, &str)>, reason: String) {
        let (record, field) = location.unwrap_or_default();
        self.incompatibilities.push(Error::new(reason).within(field).within(unqualified(record)));
    }

    fn step(&mut self, (reads, wrote, location): ReaderWriterPair<'s>) -> Result<(), Error> {
        let reader = &self.reader.types[reads];
        let writer = &self.writer.types[wrote];
        self.budget.spend(reader.aliases.len())?;
        match (&reader.kind, &writer.kind) {
            (_, AvroTypeKind::Union(union)) => {
                let branches = &union.branches;
                self.budget.spend(branches.len())?;
                self.pending.extend(branches.iter().rev().map(|branch| (reads, *branch, location)));
            }
            (AvroTypeKind::Union(union), _) => {
                let branches = &union.branches;
                let all = || branches.iter().map(|id| (*id, &self.reader.types[*id]));
                self.budget.spend(all().map(|(_, of)| 1 + of.aliases.len()).sum())?;
                let exact = all().find(|(_, of)| of.name == writer.name);
                match exact.or_else(|| all().find(|(_, of)| matches(of, writer))) {
                    Some((branch, _)) => self.pending.push((branch, wrote, location)),
                    None => self.report(
                        location,
                        format!("the reader's union has no branch for {}", writer.name),
                    ),
                }
            }
            _ if !matches(reader, writer) => {
                self.report(
                    location,
                    format!(
                        "{} cannot be read as {}",
                        describe_type(writer),
                        describe_type(reader)
                    ),
                );
            }
            (AvroTypeKind::Array(reads), AvroTypeKind::Array(wrote))
            | (AvroTypeKind::Map(reads), AvroTypeKind::Map(wrote)) => {
                self.pending.push((*reads, *wrote, location));
            }
            (AvroTypeKind::Record(reads), AvroTypeKind::Record(wrote)) => {
                self.fields(&reader.name, reads, wrote)?
            }
            (
                AvroTypeKind::Enum { symbols, has_default: false },
                AvroTypeKind::Enum { symbols: written, .. },
            ) => {
                self.budget.spend(symbols.len() + written.len())?;
                let known = BTreeSet::from_iter(symbols);
                if let Some(symbol) = written.iter().find(|symbol| !known.contains(symbol)) {
                    let name = &reader.name;
                    self.report(
                        location,
                        format!("the reader's enum {name} has neither {symbol} nor a default"),
                    );
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn fields(
        &mut self,
        record: &'s str,
        reads: &'s [AvroField],
        wrote: &'s [AvroField],
    ) -> Result<(), Error> {
        self.budget.spend(wrote.len())?;
        let written = BTreeMap::from_iter(wrote.iter().map(|field| (&field.name, field.type_id)));
        for AvroField { name, aliases, type_id: of, default, .. } in reads {
            self.budget.spend(1 + aliases.len())?;
            let location = Some((record, name.as_str()));
            // Through its aliases, a reader field can match several writer fields. Avro implementations differ in which
            // one they use, so all of them must be readable.
            let sources = std::iter::once(name).chain(aliases).filter_map(|name| written.get(name));
            let before = self.pending.len();
            self.pending.extend(sources.map(|wrote| (*of, *wrote, location)));
            if self.pending.len() > before {
                continue;
            }
            match default.as_ref().map(|value| self.reader.check_default(*of, value, self.budget)) {
                Some(Ok(())) => {}
                Some(Err(error)) if error.is_limit() => return Err(error),
                Some(Err(error)) => {
                    self.report(
                        location,
                        format!("the writer lacks it, and its default is invalid: {error}"),
                    );
                }
                None => self.report(location, "the writer lacks it, and it has no default".into()),
            }
        }
        Ok(())
    }
}

/// Returns whether two non-union types match, without comparing their nested types.
fn matches(reader: &AvroType, writer: &AvroType) -> bool {
    if let (
        Some(AvroLogicalType::Decimal { precision, scale }),
        Some(AvroLogicalType::Decimal { precision: digits, scale: written }),
    ) = (reader.logical, writer.logical)
        && (scale != written || precision < digits)
    {
        return false;
    }
    let is_named = || {
        unqualified(&reader.name) == unqualified(&writer.name)
            || reader.aliases.contains(&writer.name)
    };
    match (&reader.kind, &writer.kind) {
        (AvroTypeKind::Record(_), AvroTypeKind::Record(_))
        | (AvroTypeKind::Enum { .. }, AvroTypeKind::Enum { .. }) => is_named(),
        (AvroTypeKind::Fixed(reads), AvroTypeKind::Fixed(wrote)) => reads == wrote && is_named(),
        (AvroTypeKind::Array(_), AvroTypeKind::Array(_))
        | (AvroTypeKind::Map(_), AvroTypeKind::Map(_))
        | (AvroTypeKind::Long, AvroTypeKind::Int)
        | (AvroTypeKind::Float, AvroTypeKind::Int | AvroTypeKind::Long)
        | (AvroTypeKind::Double, AvroTypeKind::Int | AvroTypeKind::Long | AvroTypeKind::Float)
        | (AvroTypeKind::String, AvroTypeKind::Bytes)
        | (AvroTypeKind::Bytes, AvroTypeKind::String) => true,
        (reads, wrote) => reads == wrote,
    }
}

fn describe_type(AvroType { kind, name, logical, .. }: &AvroType) -> String {
    match (logical, kind) {
        (Some(AvroLogicalType::Decimal { precision, scale }), _) => {
            format!("decimal({precision}, {scale})")
        }
        (_, AvroTypeKind::Fixed(size)) => format!("fixed {name} of {size} bytes"),
        (_, AvroTypeKind::Record(_)) => format!("record {name}"),
        (_, AvroTypeKind::Enum { .. }) => format!("enum {name}"),
        _ => name.clone(),
    }
}
