//! Collects the schemas that a schema refers to.

use crate::limits::{IMPORTS_BYTES_MAX, IMPORTS_MAX};
use crate::{Definition, Error, Reference};
use std::collections::BTreeSet;

/// A referenced schema's text, with the name under which the referring schema uses it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImportedSchemaText {
    pub name: String,
    pub text: String,
}

/// Returns the transitive references of a schema in dependency order. If several references have the same name, the
/// first one is used.
///
/// # Errors
/// Fails if `fetch` fails, if there are too many references, or if a referenced schema has a different format.
pub fn imports<E: From<Error>>(
    definition: &Definition,
    fetch: &mut dyn FnMut(&Reference) -> Result<Definition, E>,
) -> Result<Vec<ImportedSchemaText>, E> {
    let mut found = Vec::new();
    let mut names = BTreeSet::new();
    let mut bytes = 0;
    let mut open = vec![(None, definition.references.clone().into_iter())];
    while let Some((_, references)) = open.last_mut() {
        let Some(reference) = references.next() else {
            found.extend(open.pop().and_then(|(import, _)| import));
            continue;
        };
        if !names.insert(reference.name.clone()) {
            continue;
        }
        let Definition { format, text, references } = fetch(&reference)?;
        bytes += text.len();
        if names.len().max(definition.references.len()) > IMPORTS_MAX || bytes > IMPORTS_BYTES_MAX {
            let limit = format!(
                "a schema refers to at most {IMPORTS_MAX} others, with {IMPORTS_BYTES_MAX} bytes in all"
            );
            return Err(Error::limit(limit).into());
        }
        if format != definition.format {
            let other = Error::new(format!("it is {format}, not {}", definition.format));
            return Err(other.of_reference(&reference.name).into());
        }
        open.push((
            Some(ImportedSchemaText { name: reference.name, text }),
            references.into_iter(),
        ));
    }
    Ok(found)
}
