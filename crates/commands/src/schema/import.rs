//! `duramen schema import`: copies another registry, with its ids. It only reads there, and can be repeated.

use super::registry::{Registry, Rejection, Versioned, escaped};
use crate::{Class, Failure};
use duramen_model::escape::one_line;
use duramen_schemas::Level;
use http::Method;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// How many of the versions that were rejected an error names.
const NAMED_MAX: usize = 10;

#[derive(Debug, Serialize)]
pub struct Imported {
    pub subjects: usize,
    pub versions: usize,
}

#[derive(Deserialize)]
struct Found {
    #[serde(flatten)]
    versioned: Versioned,
    metadata: Option<Value>,
    #[serde(rename = "ruleSet")]
    rules: Option<Value>,
    #[serde(skip)]
    is_deleted: bool,
}

#[derive(Deserialize)]
struct Config {
    #[serde(rename = "compatibilityLevel")]
    level: Option<Level>,
}

type Key = (String, i32);

/// All that is copied.
#[derive(Default)]
struct Content {
    versions: BTreeMap<Key, Found>,
    /// By the path that sets them.
    levels: BTreeMap<String, Level>,
    /// The highest id that the source has given out.
    last_id: u64,
}

pub fn run(source: &Registry, own: &Registry) -> Result<Imported, Failure> {
    let mode = own.get::<Value>("/mode")?["mode"].clone();
    let content = read(source)?;
    // Old records may name an id that is not imported. It must never mean another schema.
    let target = format!("/mode?force=true&reserveIds={}", content.last_id);
    let set_mode = |mode: &Value| own.ask::<Value>(Method::PUT, &target, &json!({"mode": mode}));
    // Meanwhile no client gets an id that the import needs.
    set_mode(&"IMPORT".into())?;
    let written = write(&content, own);
    // An import that was killed has left its mode.
    let restored = set_mode(&if mode == "IMPORT" { "READWRITE".into() } else { mode });
    let rejected = written?;
    restored.map_err(|failure| {
        failure.advice("repeat the command: the registry is still in import mode")
    })?;
    if !rejected.is_empty() {
        let error =
            format!("{} of {} versions were not imported", rejected.len(), content.versions.len());
        return Err(Failure::new(Class::Runtime, error)
            .cause(rejected[..rejected.len().min(NAMED_MAX)].join("\n"))
            .advice("an id or a version that is in use here must first go: `duramen schema delete SUBJECT --permanent`"));
    }
    let subjects = BTreeSet::from_iter(content.versions.keys().map(|(subject, _)| subject)).len();
    Ok(Imported { subjects, versions: content.versions.len() })
}

/// `None`: not found.
fn optional<T: serde::de::DeserializeOwned>(
    source: &Registry,
    target: &str,
) -> Result<Option<T>, Failure> {
    match source.send(Method::GET, target, &Value::Null)? {
        Err(Rejection { code: 404 | 40400..40500, .. }) => Ok(None),
        answer => Ok(Some(answer?)),
    }
}

fn read(source: &Registry) -> Result<Content, Failure> {
    let (mut content, mut configs) = (Content::default(), vec!["/config".to_owned()]);
    for subject in source.get::<BTreeSet<String>>("/subjects?deleted=true")? {
        let versions = format!("/subjects/{}/versions", escaped(&subject));
        let all: Vec<i32> =
            optional(source, &format!("{versions}?deleted=true"))?.unwrap_or_default();
        let live: BTreeSet<i32> = optional(source, &versions)?.unwrap_or_default();
        for version in all {
            let found: Found = source.get(&format!("{versions}/{version}?deleted=true"))?;
            if found.metadata.is_some() || found.rules.is_some() {
                eprintln!(
                    "note: version {version} of {} is copied without its metadata and rules",
                    one_line(&subject)
                );
            }
            content.versions.insert(
                (subject.clone(), version),
                Found { is_deleted: !live.contains(&version), ..found },
            );
        }
        configs.push(format!("/config/{}", escaped(&subject)));
    }
    if let Some(id) = content.versions.values().map(|found| u64::from(found.versioned.id)).max() {
        let told = optional::<Value>(source, &format!("/schemas/ids/{id}?fetchMaxId=true"))?;
        content.last_id = id.max(told.and_then(|it| it["maxId"].as_u64()).unwrap_or(0));
    }
    for path in configs {
        let level = optional::<Config>(source, &path)?.and_then(|config| config.level);
        content.levels.extend(level.map(|level| (path, level)));
    }
    Ok(content)
}

/// Each version after those that it refers to.
fn in_order(versions: &BTreeMap<Key, Found>) -> Vec<&Found> {
    let (mut ordered, mut seen) = (Vec::new(), BTreeSet::new());
    let mut open: Vec<_> = versions.keys().rev().map(|key| (key.clone(), false)).collect();
    while let Some((key, is_ready)) = open.pop() {
        let Some(found) = versions.get(&key) else { continue };
        if is_ready {
            ordered.push(found);
        } else if seen.insert(key.clone()) {
            open.push((key, true));
            let references = found.versioned.definition.references.iter();
            open.extend(references.map(|it| ((it.subject.clone(), it.version), false)));
        }
    }
    ordered
}

/// Returns why versions were rejected.
fn write(content: &Content, own: &Registry) -> Result<Vec<String>, Failure> {
    let (mut rejected, mut deleted) = (Vec::new(), Vec::new());
    let known: BTreeSet<String> = own.get("/subjects?deleted=true")?;
    let is_repeated = content.versions.keys().any(|(subject, _)| known.contains(subject));
    let mut reject = |of: &Versioned, why: Rejection| {
        rejected.push(format!("version {} of {}: {}", of.version, of.subject, why.message));
    };
    let path = |of: &Versioned| format!("/subjects/{}/versions", escaped(&of.subject));
    for Found { versioned, is_deleted, .. } in in_order(&content.versions) {
        match own.send::<Value>(Method::POST, &path(versioned), &json!(versioned))? {
            Ok(_) => deleted.extend(is_deleted.then_some(versioned)),
            Err(why) => reject(versioned, why),
        }
    }
    for versioned in deleted.into_iter().rev() {
        match own.send::<Value>(
            Method::DELETE,
            &format!("{}/{}", path(versioned), versioned.version),
            &Value::Null,
        )? {
            // An earlier import has deleted it.
            Ok(_) | Err(Rejection { code: 40406, .. }) => {}
            Err(why) => reject(versioned, why),
        }
    }
    for (path, level) in &content.levels {
        // It may have been changed here since the first import.
        if let Some(kept) =
            optional::<Config>(own, path)?.and_then(|it| it.level).filter(|_| is_repeated)
        {
            if kept != *level {
                eprintln!("note: {path} stays {kept}; the source has {level}");
            }
            continue;
        }
        let set = own.send::<Value>(Method::PUT, path, &json!({"compatibility": level}))?;
        rejected.extend(set.err().map(|why| format!("{path}: {}", why.message)));
    }
    Ok(rejected)
}
