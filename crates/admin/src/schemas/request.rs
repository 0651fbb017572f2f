//! Reads the method, path and query of a request to the registry.

use super::error::RegistryApiError;
use bytes::Bytes;
use duramen_api::schemas::GLOBAL;
use duramen_client::wire::pb::duramen::v1 as pb;
use percent_encoding::percent_decode_str;
use serde::de::DeserializeOwned;
use std::sync::Arc;

/// The maximum size of a request body. It is large enough for a schema that has been escaped as a JSON string, and
/// small enough for a node to forward the request to the leader.
const BODY_BYTES_MAX: usize = 3 << 20;
const TARGET_BYTES_MAX: usize = 8 << 10;
const SUBJECT_BYTES_MAX: usize = 255;
const DEFAULT_CONTEXT: &str = ":.:";

pub type SubjectName = Arc<str>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VersionSelector {
    Latest,
    Number(i32),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RegistrySettingKind {
    Level,
    Mode,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RegistryOperation {
    Types,
    Contexts,
    Schemas,
    ById(u32),
    TextById(u32),
    SubjectsOfId(u32),
    VersionsOfId(u32),
    Subjects,
    Versions(SubjectName),
    Version(SubjectName, VersionSelector),
    Text(SubjectName, VersionSelector),
    Referrers(SubjectName, VersionSelector),
    Lookup(SubjectName),
    Register(SubjectName),
    /// Checks compatibility. Without a version, the subject's compatibility level selects the versions to check
    /// against.
    Check(SubjectName, Option<VersionSelector>),
    DeleteSubject(SubjectName),
    DeleteVersion(SubjectName, VersionSelector),
    Get(RegistrySettingKind, SubjectName),
    Set(RegistrySettingKind, SubjectName),
    Unset(RegistrySettingKind, SubjectName),
    /// An extension to Confluent's API: lists each subject with its latest version, without the schema text.
    Overview,
    /// An extension to Confluent's API: converts keys and values to JSON.
    Decode,
    /// An extension to Confluent's API: converts JSON to a key or a value.
    Encode,
    /// An extension to Confluent's API: adds the schemas of topics that are restored from a backup.
    Restore,
}

#[derive(Debug, Default)]
pub struct RegistryQueryParams {
    pub deleted: bool,
    pub deleted_only: bool,
    pub permanent: bool,
    pub force: bool,
    pub verbose: bool,
    pub normalize: bool,
    pub latest_only: bool,
    pub default_to_global: bool,
    pub fetch_max_id: bool,
    /// An extension from the Karapace registry: whether the response to a lookup by id lists the schema's subjects.
    pub include_subjects: bool,
    /// An extension to Confluent's API: reports whether a Protobuf schema's id has ambiguous message indexes.
    pub check_indexes: bool,
    /// An extension to Confluent's API, used when setting the global mode: ids up to this one are never assigned.
    pub reserved_ids: Option<u32>,
    pub is_serialized: bool,
    pub prefix: String,
    pub offset: usize,
    pub limit: Option<usize>,
}

#[derive(Debug)]
pub struct RegistryRequest {
    pub operation: RegistryOperation,
    pub query: RegistryQueryParams,
    body: Bytes,
}

impl RegistryRequest {
    pub fn parse(
        pb::SchemaRequest { method, target, body }: &pb::SchemaRequest,
    ) -> Result<Self, RegistryApiError> {
        if body.len() > BODY_BYTES_MAX || target.len() > TARGET_BYTES_MAX {
            let message = format!("a request to the registry has at most {BODY_BYTES_MAX} bytes");
            return Err(RegistryApiError::new(42209, message));
        }
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let parts: Vec<_> = path.trim_matches('/').split('/').collect();
        let Some(operation) = operation(method, &parts)? else {
            let is_other = |other: &&str| matches!(self::operation(other, &parts), Ok(Some(_)));
            return Err(if ["GET", "POST"].iter().any(is_other) {
                RegistryApiError::unsupported(405, "this method for this path")
            } else {
                RegistryApiError::unsupported(404, "this path")
            });
        };
        Ok(Self { operation, query: RegistryQueryParams::parse(query)?, body: body.clone() })
    }

    pub fn body<T: DeserializeOwned>(&self) -> Result<T, RegistryApiError> {
        let invalid = |error| {
            RegistryApiError::new(400, format!("the request's body is invalid: {error:.400}"))
        };
        serde_json::from_slice(&self.body).map_err(|error| invalid(error.to_string()))
    }
}

fn operation(method: &str, parts: &[&str]) -> Result<Option<RegistryOperation>, RegistryApiError> {
    use RegistryOperation::*;
    Ok(Some(match (method, parts) {
        ("GET", ["schemas", "types"]) => Types,
        ("GET", ["contexts"]) => Contexts,
        ("GET", ["schemas"]) => Schemas,
        ("GET", ["schemas", "ids", number]) => ById(id(number)?),
        ("GET", ["schemas", "ids", number, "schema"]) => TextById(id(number)?),
        ("GET", ["schemas", "ids", number, "subjects"]) => SubjectsOfId(id(number)?),
        ("GET", ["schemas", "ids", number, "versions"]) => VersionsOfId(id(number)?),
        ("GET", ["subjects"]) => Subjects,
        ("POST", ["subjects", name]) => Lookup(subject(name)?),
        ("DELETE", ["subjects", name]) => DeleteSubject(subject(name)?),
        ("GET", ["subjects", name, "versions"]) => Versions(subject(name)?),
        ("POST", ["subjects", name, "versions"]) => Register(subject(name)?),
        ("GET", ["subjects", name, "versions", at]) => {
            Version(subject(name)?, parse_version_selector(at)?)
        }
        ("DELETE", ["subjects", name, "versions", at]) => {
            DeleteVersion(subject(name)?, parse_version_selector(at)?)
        }
        ("GET", ["subjects", name, "versions", at, "schema"]) => {
            Text(subject(name)?, parse_version_selector(at)?)
        }
        ("GET", ["subjects", name, "versions", at, "referencedby"]) => {
            Referrers(subject(name)?, parse_version_selector(at)?)
        }
        ("POST", ["compatibility", "subjects", name, "versions"]) => Check(subject(name)?, None),
        ("POST", ["compatibility", "subjects", name, "versions", at]) => {
            Check(subject(name)?, Some(parse_version_selector(at)?))
        }
        ("GET" | "PUT" | "DELETE", [root @ ("config" | "mode"), rest @ ..]) if rest.len() <= 1 => {
            let setting = if *root == "mode" {
                RegistrySettingKind::Mode
            } else {
                RegistrySettingKind::Level
            };
            let of = rest.first().map_or(Ok(GLOBAL.into()), |name| subject_or_global(name))?;
            match method {
                "GET" => Get(setting, of),
                "PUT" => Set(setting, of),
                _ => Unset(setting, of),
            }
        }
        ("GET", ["v1", "schemas"]) => Overview,
        ("POST", ["v1", "schemas", "decode"]) => Decode,
        ("POST", ["v1", "schemas", "encode"]) => Encode,
        ("POST", ["v1", "schemas", "restore"]) => Restore,
        _ => return Ok(None),
    }))
}

fn id(text: &str) -> Result<u32, RegistryApiError> {
    text.parse()
        .map_err(|_| RegistryApiError::new(40403, "Schema not found: an id is a whole number"))
}

fn parse_version_selector(text: &str) -> Result<VersionSelector, RegistryApiError> {
    match (text, text.parse()) {
        ("latest" | "-1", _) => Ok(VersionSelector::Latest),
        (_, Ok(number @ 1..)) => Ok(VersionSelector::Number(number)),
        _ => Err(RegistryApiError::new(
            42202,
            "a version must be a number from 1 to 2147483647, or \"latest\"",
        )),
    }
}

fn subject(part: &str) -> Result<SubjectName, RegistryApiError> {
    named_subject(&percent_decode_str(part).decode_utf8().unwrap_or_default())
}

/// Parses a subject name from the request path. The name of Confluent's default context (`:.:`) selects the global
/// settings instead of a subject.
fn subject_or_global(part: &str) -> Result<SubjectName, RegistryApiError> {
    if percent_decode_str(part).eq(DEFAULT_CONTEXT.bytes()) {
        return Ok(GLOBAL.into());
    }
    subject(part)
}

/// Strips the prefix of Confluent's default schema context (`:.:`) from a subject name. Fails if the name has any other
/// context, because contexts are not supported.
fn without_context(name: &str) -> Result<&str, RegistryApiError> {
    let name = name.strip_prefix(DEFAULT_CONTEXT).unwrap_or(name);
    if name.starts_with(":.") {
        return Err(RegistryApiError::unsupported(42208, "contexts"));
    }
    Ok(name)
}

/// Parses a subject name. Fails if the name is empty, is too long, or contains control characters.
pub fn named_subject(name: &str) -> Result<SubjectName, RegistryApiError> {
    let name = without_context(name)?;
    if !(1..=SUBJECT_BYTES_MAX).contains(&name.len()) || name.contains(char::is_control) {
        let message = format!(
            "a subject must have 1 to {SUBJECT_BYTES_MAX} bytes of UTF-8, without control \
             characters"
        );
        return Err(RegistryApiError::new(42208, message));
    }
    Ok(name.into())
}

impl RegistryQueryParams {
    fn parse(text: &str) -> Result<Self, RegistryApiError> {
        let mut query = Self::default();
        for (name, value) in text.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")))
        {
            let value =
                percent_decode_str(&value.replace('+', " ")).decode_utf8_lossy().into_owned();
            let wrong =
                || RegistryApiError::unsupported(422, &format!("the parameter {name}={value}"));
            // Ignore case, because the Python client sends `True`.
            let flag = || value.to_ascii_lowercase().parse::<bool>().map_err(|_| wrong());
            let count =
                || value.parse::<i64>().map(|it| usize::try_from(it).ok()).map_err(|_| wrong());
            match name {
                _ if value.is_empty() => {}
                "deleted" | "lookupDeletedSchema" => query.deleted = flag()?,
                "deletedOnly" => query.deleted_only = flag()?,
                "permanent" => query.permanent = flag()?,
                "force" => query.force = flag()?,
                "verbose" => query.verbose = flag()?,
                "normalize" => query.normalize = flag() == Ok(true),
                "latestOnly" => query.latest_only = flag()?,
                "defaultToGlobal" => query.default_to_global = flag()?,
                "fetchMaxId" => query.fetch_max_id = flag()?,
                "includeSubjects" => query.include_subjects = flag()?,
                "checkIndexes" => query.check_indexes = flag()?,
                "reserveIds" => {
                    query.reserved_ids = Some(
                        value
                            .parse::<i32>()
                            .ok()
                            .and_then(|id| id.try_into().ok())
                            .ok_or_else(wrong)?,
                    );
                }
                "format" if value == "serialized" => query.is_serialized = true,
                // Strip the wildcard context and the default context.
                "subjectPrefix" => {
                    query.prefix = value.trim_start_matches(":*:").trim_start_matches(":.:").into()
                }
                "offset" => query.offset = count()?.unwrap_or(0),
                "limit" => query.limit = count()?,
                // This parameter selects the schema context in which an id is looked up. Only the default context is
                // accepted, because the same id would mean a different schema in another context.
                "subject" => _ = without_context(&value)?,
                // Reject these unsupported parameters of Confluent's API, because ignoring them would change the
                // result.
                "format" | "findTags" | "ruleType" | "recursive" if flag() != Ok(false) => {
                    return Err(wrong());
                }
                // Ignore unknown parameters, as Confluent's registry does. Clients send parameters that are meant for
                // other registries or for later versions.
                _ => {}
            }
        }
        Ok(query)
    }

    /// Returns whether a version or subject belongs in this query's results, given whether it is soft-deleted.
    pub fn shows(&self, is_deleted: bool) -> bool {
        if self.deleted_only { is_deleted } else { self.deleted || !is_deleted }
    }

    pub fn page<I: Iterator>(&self, all: I) -> impl Iterator<Item = I::Item> + use<I> {
        all.skip(self.offset).take(self.limit.unwrap_or(usize::MAX))
    }
}
