//! Checks whether a reader's JSON Schema accepts every value that a writer's schema permits. As in Confluent's
//! registry, a required property with a default may be missing, and `oneOf` branches are assumed not to overlap.

use super::validate::{is_multiple, type_of};
use super::{
    ALL_TYPES, ANYTHING, ARRAY, CompiledJsonSchema, CompiledSubschema, FRACTION, JsonTypeSet,
    LazyRegex, NOTHING, NUMBER, OBJECT, STRING, SubschemaId, type_names,
};
use crate::Error;
use crate::limits::{DEPTH_MAX, SchemaWorkBudget, deeper};
use std::collections::BTreeSet;

/// A *claim* to be proven: the subschema `reader` accepts every value that the subschema `writer` permits. Only values
/// whose JSON type is in `types` are considered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct SubschemaPairToCheck {
    reader: SubschemaId,
    writer: SubschemaId,
    types: JsonTypeSet,
    /// Whether the reader's and the writer's schemas have swapped roles, as they do under the keyword `not`.
    is_reversed: bool,
}

impl SubschemaPairToCheck {
    /// Returns the pair of subschemas to check for a nested value, such as an object property or an array item.
    fn nested_claim(self, reads: SubschemaId, wrote: SubschemaId) -> Self {
        Self { reader: reads, writer: wrote, types: ALL_TYPES, ..self }
    }

    fn reversed(self) -> Self {
        Self { reader: self.writer, writer: self.reader, is_reversed: !self.is_reversed, ..self }
    }
}

struct JsonCompatibilityCheck<'s> {
    /// The reader's schema and the writer's schema, in that order.
    schemas: [&'s CompiledJsonSchema; 2],
    /// The claims that are proven or currently being proven. A claim that comes up again is assumed to hold, so that
    /// the comparison of recursive schemas terminates.
    assumed: BTreeSet<SubschemaPairToCheck>,
    /// The assumed claims in insertion order. When a claim fails, all later claims are retracted too, because they may
    /// rely on it.
    assumption_order: Vec<SubschemaPairToCheck>,
    budget: &'s mut SchemaWorkBudget,
    depth: usize,
}

type ProofResult = Result<(), Error>;

impl CompiledJsonSchema {
    /// Checks that this schema accepts all values of `writer`. Returns the first incompatibility as the error.
    pub fn compare(&self, writer: &Self, budget: &mut SchemaWorkBudget) -> ProofResult {
        let claim = SubschemaPairToCheck {
            reader: self.root,
            writer: writer.root,
            types: ALL_TYPES,
            is_reversed: false,
        };
        let (assumed, trail) = Default::default();
        JsonCompatibilityCheck {
            schemas: [self, writer],
            assumed,
            assumption_order: trail,
            budget,
            depth: 0,
        }
        .prove(claim)
    }

    /// Follows subschemas that consist only of a reference, and returns the subschema at the end of the chain.
    fn target(&self, mut id: SubschemaId) -> SubschemaId {
        for _ in 0..DEPTH_MAX {
            match self.subschemas[id].all_of[..] {
                [only]
                    if self.subschemas[id]
                        == CompiledSubschema {
                            all_of: vec![only],
                            ..CompiledSubschema::default()
                        } =>
                {
                    id = only
                }
                _ => break,
            }
        }
        id
    }
}

/// Separates an incompatibility (the inner error) from an exceeded limit (the outer error), which aborts the
/// comparison.
fn attempt(proof: ProofResult) -> Result<ProofResult, Error> {
    match proof {
        Err(error) if error.is_limit() => Err(error),
        proof => Ok(proof),
    }
}

impl<'s> JsonCompatibilityCheck<'s> {
    fn sides(
        &self,
        claim: SubschemaPairToCheck,
    ) -> (&'s CompiledJsonSchema, &'s CompiledJsonSchema) {
        (
            self.schemas[usize::from(claim.is_reversed)],
            self.schemas[usize::from(!claim.is_reversed)],
        )
    }

    fn subschemas(
        &self,
        claim: SubschemaPairToCheck,
    ) -> (&'s CompiledSubschema, &'s CompiledSubschema) {
        let (reader, writer) = self.sides(claim);
        (&reader.subschemas[claim.reader], &writer.subschemas[claim.writer])
    }

    fn prove(&mut self, claim: SubschemaPairToCheck) -> ProofResult {
        self.budget.spend(4)?;
        let (reader, writer) = self.sides(claim);
        let reads = reader.target(claim.reader);
        let wrote = writer.target(claim.writer);
        let claim = SubschemaPairToCheck {
            reader: reads,
            writer: wrote,
            types: claim.types & writer.subschemas[wrote].types(),
            ..claim
        };
        if claim.types == 0
            || reader.subschemas[reads] == CompiledSubschema::default()
            || !self.assumed.insert(claim)
        {
            return Ok(());
        }
        let before = self.assumption_order.len();
        self.assumption_order.push(claim);
        self.depth = deeper(self.depth)?;
        let proof = self.prove_by_writer(claim);
        self.depth -= 1;
        if proof.is_err() {
            for claim in self.assumption_order.drain(before..) {
                self.assumed.remove(&claim);
            }
        }
        proof
    }

    /// Proves compatibility by decomposing the writer's subschema. It is enough if the reader accepts all of its
    /// `enum` values, all of its `anyOf` or `oneOf` branches, or any one of its `allOf` subschemas. Otherwise the
    /// keywords of the two subschemas are compared.
    fn prove_by_writer(&mut self, claim: SubschemaPairToCheck) -> ProofResult {
        let (reader, writer) = self.sides(claim);
        let (reads, wrote) = self.subschemas(claim);
        if let Some(values) = &wrote.values {
            let mut values = values.iter().filter(|value| type_of(value) & claim.types != 0);
            return values.try_for_each(|value| {
                match attempt(reader.validate(claim.reader, value, self.budget, self.depth))? {
                    Err(error)
                        if writer.accepts(claim.writer, value, self.budget, self.depth)? =>
                    {
                        Err(error)
                    }
                    _ => Ok(()),
                }
            });
        }
        // Do not prove a writer's `anyOf` branch by branch against a reader's `oneOf`. A written value may match
        // several branches, and `oneOf` rejects such a value.
        let may_overlap =
            !reads.one_of.is_empty() && wrote.one_of.is_empty() && wrote.any_of.len() > 1;
        let mut of_branches = None;
        if !may_overlap {
            for branches in wrote.alternatives() {
                let proof = branches
                    .iter()
                    .try_for_each(|id| self.prove(SubschemaPairToCheck { writer: *id, ..claim }));
                let Err(obstacle) = attempt(proof)? else { return Ok(()) };
                of_branches.get_or_insert(obstacle);
            }
        }
        for part in &wrote.all_of {
            if attempt(self.prove(SubschemaPairToCheck { writer: *part, ..claim }))?.is_ok() {
                return Ok(());
            }
        }
        if may_overlap {
            return Err(Error::new("anyOf cannot be read as oneOf"));
        }
        let is_only_branches = wrote.properties.is_empty() && wrote.excluded == 0;
        attempt(self.prove_by_reader(claim))?.map_err(|own| match of_branches {
            Some(obstacle) if is_only_branches => obstacle,
            _ => own,
        })
    }

    /// Proves compatibility by checking that the writer's values meet every constraint of the reader's subschema.
    fn prove_by_reader(&mut self, claim: SubschemaPairToCheck) -> ProofResult {
        let (reads, wrote) = self.subschemas(claim);
        self.keywords(claim)?;
        reads
            .all_of
            .iter()
            .try_for_each(|part| self.prove(SubschemaPairToCheck { reader: *part, ..claim }))?;
        for wanted in reads.alternatives() {
            let mut proof = attempt(self.prove_any_branch(wanted, claim))?;
            for own in wrote.alternatives() {
                if proof.is_ok() {
                    break;
                }
                let show_branch = |id: &SubschemaId| {
                    self.prove_any_branch(wanted, SubschemaPairToCheck { writer: *id, ..claim })
                };
                proof = attempt(own.iter().try_for_each(show_branch))?;
            }
            proof?;
        }
        if let Some(not) = reads.not {
            let proof = attempt(
                self.prove(claim.nested_claim(not, wrote.not.unwrap_or(NOTHING)).reversed()),
            )?;
            proof.map_err(|_| Error::new("the reader's \"not\" rejects more than the writer's"))?;
        }
        self.compare_other_keywords(claim)
    }

    /// Proves that, for each JSON type in the claim, one of the reader's branches accepts all of the writer's values of
    /// that type.
    fn prove_any_branch(
        &mut self,
        wanted: &[SubschemaId],
        claim: SubschemaPairToCheck,
    ) -> ProofResult {
        let (reader, _) = self.sides(claim);
        'types: for types in (0..7).map(|bit| claim.types & (1 << bit)).filter(|types| *types != 0)
        {
            let mut obstacles = Vec::new();
            for reads in wanted.iter().copied() {
                match attempt(self.prove(SubschemaPairToCheck { reader: reads, types, ..claim }))? {
                    Ok(()) => continue 'types,
                    Err(error) if reader.subschemas[reader.target(reads)].types() & types != 0 => {
                        obstacles.push(error)
                    }
                    Err(_) => {}
                }
            }
            if obstacles.len() == 1 {
                return Err(obstacles.remove(0));
            }
            return Err(Error::new(format!(
                "no branch of the reader accepts the writer's {}",
                type_names(types)
            )));
        }
        Ok(())
    }

    /// Checks keywords such as `if`, which must be equivalent in both schemas.
    fn compare_other_keywords(&mut self, claim: SubschemaPairToCheck) -> ProofResult {
        let (reads, wrote) = self.subschemas(claim);
        let changed = |keyword| {
            Error::new(format!(
                "a change that involves \"{keyword}\" cannot be shown to be compatible"
            ))
        };
        for (key @ (keyword, _), id) in &reads.other_keywords {
            let both = claim
                .nested_claim(*id, *wrote.other_keywords.get(key).ok_or_else(|| changed(keyword))?);
            // The `unevaluated` keywords depend on all other keywords, so the whole subschemas must be equivalent.
            let whole = keyword.starts_with("unevaluated").then(|| claim.reversed());
            let proof =
                [both, both.reversed()].into_iter().chain(whole).try_for_each(|it| self.prove(it));
            attempt(proof)?.map_err(|_| changed(keyword))?;
        }
        Ok(())
    }

    fn keywords(&mut self, claim: SubschemaPairToCheck) -> ProofResult {
        let (reads, wrote) = self.subschemas(claim);
        let types = claim.types;
        if types & reads.excluded != 0 {
            let wrote = type_names(types & reads.excluded);
            let reads = type_names(reads.types());
            return Err(Error::new(format!("the writer permits {wrote}, and the reader {reads}")));
        }
        let narrower =
            |keyword: &str| Err(Error::new(format!("the reader's {keyword} is new or narrower")));
        if reads.values.is_some() {
            return narrower("enum");
        }
        if let Some((keyword, _)) =
            reads.bounds.iter().find(|(it, bound)| !implies(wrote, types, it, **bound))
        {
            return narrower(keyword);
        }
        if reads.other("contains").is_some()
            && wrote.bounds.get("minContains").is_some_and(|it| *it < 1.0)
            && !reads.bounds.contains_key("minContains")
        {
            return narrower("minContains");
        }
        if types & STRING != 0 && reads.pattern.is_some() && reads.pattern != wrote.pattern {
            return narrower("pattern");
        }
        if types & ARRAY != 0 {
            if reads.is_unique && !wrote.is_unique {
                return narrower("uniqueItems");
            }
            for index in 0..=reads.prefix_items.len().max(wrote.prefix_items.len()) {
                let proof = self.prove(
                    claim.nested_claim(reads.item_subschema(index), wrote.item_subschema(index)),
                );
                proof.map_err(|error| error.within(&format!("[{index}]")))?;
            }
        }
        if types & OBJECT == 0 { Ok(()) } else { self.properties(claim) }
    }

    fn properties(&mut self, claim: SubschemaPairToCheck) -> ProofResult {
        let (reads, wrote) = self.subschemas(claim);
        self.budget.spend(reads.required.len() + reads.dependent_required.len())?;
        let is_provided =
            |name: &String| wrote.required.contains(name) || reads.defaulted.contains(name);
        if let Some(name) = reads.required.iter().find(|name| !is_provided(name)) {
            return Err(Error::new(
                "the reader requires it without a default, and the writer does not",
            )
            .within(name));
        }
        let mut new = reads.dependent_required.difference(&wrote.dependent_required);
        if let Some((name, needed)) = new.find(|(_, needed)| !wrote.required.contains(needed)) {
            return Err(
                Error::new(format!("only the reader requires it beside {name}")).within(needed)
            );
        }
        for name in BTreeSet::from_iter(reads.properties.keys().chain(wrote.properties.keys())) {
            let written = wrote.property_subschemas(name, self.budget)?;
            for read in reads.property_subschemas(name, self.budget)? {
                // A written value satisfies all of the writer's subschemas for this property, so it is enough if the
                // reader is compatible with any one of them.
                let mut proof = attempt(self.prove(claim.nested_claim(read, written[0])))?;
                for other in &written[1..] {
                    if proof.is_err()
                        && attempt(self.prove(claim.nested_claim(read, *other)))?.is_ok()
                    {
                        proof = Ok(());
                    }
                }
                proof.map_err(|error| explained(error, read, written[0]).within(name))?;
            }
        }
        self.budget.spend(reads.pattern_properties.len() * wrote.pattern_properties.len())?;
        let same = |rule: &CompiledSubschema, pattern: &LazyRegex| {
            rule.pattern_properties.iter().find(|it| it.0 == *pattern).map(|it| it.1)
        };
        for (pattern, read) in &reads.pattern_properties {
            // If the writer lacks this pattern, any of its `patternProperties` or its `additionalProperties` may apply.
            let any =
                wrote.pattern_properties.iter().map(|it| it.1).chain([wrote.additional_properties]);
            let written = same(wrote, pattern).map_or_else(|| any.collect(), |id| vec![id]);
            let proof =
                written.into_iter().try_for_each(|id| self.prove(claim.nested_claim(*read, id)));
            proof.map_err(|error| error.within(&pattern.text))?;
        }
        for (pattern, written) in
            wrote.pattern_properties.iter().filter(|it| same(reads, &it.0).is_none())
        {
            let proof = self.prove(claim.nested_claim(reads.additional_properties, *written));
            proof.map_err(|error| error.within(&pattern.text))?;
        }
        let proof =
            attempt(self.prove(
                claim.nested_claim(reads.additional_properties, wrote.additional_properties),
            ))?;
        proof.map_err(|error| {
            Error::new(format!("the reader's additionalProperties is narrower: {error}"))
        })
    }
}

fn explained(error: Error, read: SubschemaId, written: SubschemaId) -> Error {
    match (read, written) {
        (NOTHING, _) => Error::new("the reader lacks it, and permits no additional properties"),
        (_, ANYTHING) => Error::new(
            "the writer permits any value for it; properties can be added only to a schema with \
             \"additionalProperties\": false",
        ),
        _ => error,
    }
}

/// Returns whether all of the writer's values of these types satisfy one of the reader's bounds.
fn implies(wrote: &CompiledSubschema, types: JsonTypeSet, keyword: &str, bound: f64) -> bool {
    let has = |keyword: &str, holds: &dyn Fn(f64) -> bool| {
        wrote.bounds.get(keyword).is_some_and(|it| holds(*it))
    };
    let concerns = match &keyword[3..] {
        "Length" => STRING,
        "Items" | "Contains" => ARRAY,
        "Properties" => OBJECT,
        _ => NUMBER,
    };
    types & concerns == 0
        || match keyword {
            "multipleOf" => {
                has(keyword, &|own| is_multiple(own, bound))
                    || types & FRACTION == 0 && is_multiple(1.0, bound)
            }
            "minimum" => {
                has(keyword, &|own| own >= bound) || has("exclusiveMinimum", &|own| own >= bound)
            }
            "maximum" => {
                has(keyword, &|own| own <= bound) || has("exclusiveMaximum", &|own| own <= bound)
            }
            "exclusiveMinimum" => {
                has(keyword, &|own| own >= bound) || has("minimum", &|own| own > bound)
            }
            "exclusiveMaximum" => {
                has(keyword, &|own| own <= bound) || has("maximum", &|own| own < bound)
            }
            _ if keyword.starts_with("min") => bound <= 0.0 || has(keyword, &|own| own >= bound),
            _ => has(keyword, &|own| own <= bound),
        }
}
