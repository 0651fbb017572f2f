//! `duramen schema`: manages the subjects of the cluster's schema registry.

mod file;
mod import;
mod registry;
mod retry;

pub use registry::{RegistryArgs, RegistryClient};

use crate::support::consent::UserConfirmation;
use crate::support::path::path;
use crate::support::shape::OutputFormatArgs;
use crate::support::stdout;
use crate::support::table::align;
use crate::{ClusterAddress, Failure, FailureClass};
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use duramen_model::escape::one_line;
use duramen_schemas::{Definition, Format};
use file::SchemaFile;
use http::Method;
use registry::{RegistryErrorResponse, escaped};
use retry::RetryLimits;
use serde::de::IgnoredAny;
use serde_json::{Value, json};
use std::io::IsTerminal;
use std::path::PathBuf;

/// Arguments of `duramen schema`.
#[derive(Debug, Args)]
pub struct SchemaArgs {
    #[command(subcommand)]
    command: SchemaCommand,
}

#[derive(Debug, Args)]
struct SchemaCommonArgs {
    #[command(flatten)]
    output_format: OutputFormatArgs,
    #[command(flatten)]
    cluster: ClusterAddress,
}

#[derive(Debug, Subcommand)]
enum SchemaCommand {
    /// List the subjects, each with its latest version.
    List {
        /// Include soft-deleted subjects.
        #[arg(long)]
        deleted: bool,
        #[command(flatten)]
        common: SchemaCommonArgs,
    },
    /// Show a version of a subject, or look up a schema by id.
    Show(SchemaShowArgs),
    /// Register a schema as the next version of a subject, unless the subject has it already.
    Add {
        /// The subject; TOPIC-value for the values of a topic, TOPIC-key for its keys.
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        subject: String,
        #[command(flatten)]
        file: SchemaFile,
        #[command(flatten)]
        common: SchemaCommonArgs,
    },
    /// Check whether a schema could be registered. If it is incompatible, list the offending fields and exit with 1.
    Check {
        /// The subject.
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        subject: String,
        #[command(flatten)]
        file: SchemaFile,
        #[command(flatten)]
        common: SchemaCommonArgs,
    },
    /// Show or set the compatibility level for new schema versions.
    Level {
        /// The subject. Omit it to show or set the global level, which applies to subjects without their own.
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        subject: Option<String>,
        /// The new level: NONE, BACKWARD, FORWARD or FULL. The last three also take the suffix _TRANSITIVE.
        #[arg(long, value_name = "LEVEL")]
        set: Option<String>,
        #[command(flatten)]
        common: SchemaCommonArgs,
    },
    /// Delete a subject, or one version of it. Records written with its schemas can still be decoded, unless
    /// --permanent is given.
    Delete(SchemaDeleteArgs),
    /// Import all subjects from another registry, with their ids and compatibility levels. Run it again to import later
    /// additions.
    Import {
        /// The source registry. Pass USER:PASSWORD in DURAMEN_REGISTRY_AUTH, or in the URL.
        #[arg(long, value_name = "URL")]
        from: String,
        /// The CA that signed the source registry's certificate [default: the system's CAs].
        #[arg(long, value_name = "FILE", value_parser = path())]
        from_ca: Option<PathBuf>,
        /// Do not reactivate versions that are soft-deleted here and still active in the source. This is the default.
        #[arg(long)]
        keep_deleted: bool,
        /// Reactivate such versions.
        #[arg(long, conflicts_with = "keep_deleted")]
        revive_deleted: bool,
        #[command(flatten)]
        common: SchemaCommonArgs,
    },
}

#[derive(Debug, Args)]
struct SchemaShowArgs {
    /// The subject.
    #[arg(required_unless_present = "id")]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    subject: Option<String>,
    /// The version to show [default: the latest].
    #[arg(long, value_name = "N")]
    version: Option<u32>,
    /// Look up the schema by the id that records carry, instead of by subject.
    #[arg(long, value_name = "N", conflicts_with_all = ["subject", "version"])]
    id: Option<u32>,
    /// Print only the schema text, suitable for saving to a file.
    #[arg(long, conflicts_with_all = ["json", "table"])]
    raw: bool,
    #[command(flatten)]
    common: SchemaCommonArgs,
}

#[derive(Debug, Args)]
struct SchemaDeleteArgs {
    /// The subject.
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    subject: String,
    /// Delete only this version.
    #[arg(long, value_name = "N")]
    version: Option<u32>,
    /// Also permanently delete the schemas that no other version uses. Their records can then no longer be decoded.
    #[arg(long)]
    permanent: bool,
    /// Do not ask for confirmation.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    common: SchemaCommonArgs,
}

impl SchemaCommonArgs {
    fn registry(&self) -> Result<RegistryClient, Failure> {
        RegistryClient::of_cluster(&self.cluster)
    }
}

/// Runs the subcommand.
pub fn run(args: SchemaArgs) -> Result<(), Failure> {
    match args.command {
        SchemaCommand::List { deleted, common } => list(deleted, &common),
        SchemaCommand::Show(args) => show(&args),
        SchemaCommand::Add { subject, file, common } => {
            let target = format!("/subjects/{}/versions", escaped(&subject));
            let schema = json!(file.read()?);
            let mut added: Value =
                common.registry()?.send_or_fail(Method::POST, &target, &schema)?;
            added["subject"] = subject.as_str().into();
            common.output_format.print(&added, |it| {
                format!("version {} of {subject} has the id {}\n", it["version"], it["id"])
            })
        }
        SchemaCommand::Check { subject, file, common } => check(&subject, &file.read()?, &common),
        SchemaCommand::Level { subject, set, common } => {
            let target = format!("/config/{}", escaped(subject.as_deref().unwrap_or_default()));
            let level = match set {
                Some(level) => common.registry()?.send_or_fail::<Value>(
                    Method::PUT,
                    &target,
                    &json!({"compatibility": level}),
                )?["compatibility"]
                    .take(),
                None => common
                    .registry()?
                    .get::<Value>(&format!("{target}?defaultToGlobal=true"))?["compatibilityLevel"]
                    .take(),
            };
            common
                .output_format
                .print(&json!({"compatibilityLevel": level}), |_| format!("{}\n", cell(&level)))
        }
        SchemaCommand::Delete(args) => delete(&args),
        SchemaCommand::Import { from, from_ca, keep_deleted: _, revive_deleted, common } => {
            let source = RegistryClient::at(&from, from_ca.as_deref())?
                .with_retry_limits(RetryLimits::IMPORT);
            let imported = import::run(&source, &common.registry()?, !revive_deleted)?;
            common.output_format.print(&imported, |it| {
                format!("imported {} subjects with {} versions\n", it.subjects, it.versions)
            })
        }
    }
}

fn cell(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

fn list(with_deleted: bool, common: &SchemaCommonArgs) -> Result<(), Failure> {
    let subjects: Vec<Value> =
        common.registry()?.get(&format!("/v1/schemas?deleted={with_deleted}"))?;
    common.output_format.print(&json!({"subjects": subjects}), |_| {
        if subjects.is_empty() {
            return "there is no subject; `duramen schema add SUBJECT FILE` adds one\n".into();
        }
        let row = |of: &Value| {
            let cells = ["subject", "schemaType", "version", "id", "compatibilityLevel"]
                .map(|name| cell(&of[name]));
            cells.into_iter().chain((of["deleted"] == true).then(|| "deleted".into())).collect()
        };
        let head = ["SUBJECT", "FORMAT", "VERSION", "ID", "LEVEL"].map(str::to_owned).to_vec();
        align(&std::iter::once(head).chain(subjects.iter().map(row)).collect::<Vec<_>>())
    })
}

fn show(
    SchemaShowArgs { subject, version, id, raw, common }: &SchemaShowArgs,
) -> Result<(), Failure> {
    let registry = common.registry()?;
    let (shown, head, definition) = if let Some(id) = id {
        let definition: Definition = registry.get(&format!("/schemas/ids/{id}"))?;
        let mut shown = json!(definition);
        shown["id"] = (*id).into();
        (shown, format!("id {id}"), definition)
    } else {
        let which = version.map_or_else(|| "latest".into(), |number| number.to_string());
        let found =
            registry.version(subject.as_deref().unwrap_or_default(), &which, version.is_some())?;
        (
            json!(found),
            format!("version {} of {}, id {}", found.version, found.subject, found.id),
            found.definition,
        )
    };
    let Definition { format, text, references } = definition;
    // An imported schema can be any text, so it may not be valid JSON.
    let is_json = format != Format::Protobuf && serde_json::from_str::<IgnoredAny>(&text).is_ok();
    let text = if is_json { indented(&text) } else { text };
    let text = format!("{}\n", text.trim_end());
    if *raw {
        return if std::io::stdout().is_terminal() {
            stdout::write_text(&text)
        } else {
            stdout::write(text.as_bytes())
        };
    }
    common.output_format.print(&shown, |_| {
        let line = |it: &duramen_schemas::Reference| {
            format!("{} is version {} of {}\n", one_line(&it.name), it.version, it.subject)
        };
        format!("{head}, {format}\n{}\n{text}", references.iter().map(line).collect::<String>())
    })
}

/// Indents JSON text without parsing it, because parsing and printing would reorder its keys.
fn indented(json: &str) -> String {
    let mut text = String::new();
    let mut depth = 0_usize;
    let mut is_quoted = false;
    let mut is_escaped = false;
    for c in json.chars() {
        if !is_quoted && c.is_whitespace() {
            continue;
        }
        if !is_quoted && "]}".contains(c) {
            depth = depth.saturating_sub(1);
            text.truncate(text.trim_end().len());
            if !text.ends_with(['[', '{']) {
                text.extend(["\n", &"  ".repeat(depth)]);
            }
        }
        text.push(c);
        is_quoted ^= c == '"' && !is_escaped;
        is_escaped = is_quoted && c == '\\' && !is_escaped;
        match c {
            _ if is_quoted => {}
            ':' => text.push(' '),
            '[' | '{' | ',' => {
                depth += usize::from(c != ',');
                text.extend(["\n", &"  ".repeat(depth)]);
            }
            _ => {}
        }
    }
    text
}

fn check(subject: &str, definition: &Definition, common: &SchemaCommonArgs) -> Result<(), Failure> {
    let target = format!("/compatibility/subjects/{}/versions?verbose=true", escaped(subject));
    let registry = common.registry()?;
    let compatibility: Value = registry.send_or_fail(Method::POST, &target, &json!(definition))?;
    if compatibility["is_compatible"] == true {
        // Warn about an unknown subject. Otherwise a CI pipeline with a misspelt subject would always pass unnoticed.
        let versions = registry.send::<Value>(
            Method::GET,
            &format!("/subjects/{}/versions", escaped(subject)),
            &Value::Null,
        )?;
        if versions.is_err() {
            eprintln!(
                "note: {} has no version yet, so any valid schema is compatible",
                one_line(subject)
            );
        }
        return common
            .output_format
            .print(&compatibility, |_| format!("it is compatible with {subject}\n"));
    }
    common.output_format.print(&compatibility, |_| String::new())?;
    let reasons: Vec<_> =
        compatibility["messages"].as_array().into_iter().flatten().map(cell).collect();
    let failure = Failure::from(RegistryErrorResponse {
        code: 409,
        message: format!("the schema is not compatible with {subject}"),
    });
    Err(failure.cause(reasons.join("\n")))
}

fn delete(
    SchemaDeleteArgs { subject, version, permanent, yes, common }: &SchemaDeleteArgs,
) -> Result<(), Failure> {
    let (what, path) = match version {
        Some(number) => (
            format!("version {number} of {subject}"),
            format!("/subjects/{}/versions/{number}", escaped(subject)),
        ),
        None => (format!("the subject {subject}"), format!("/subjects/{}", escaped(subject))),
    };
    let consequence = format!("records that need {what} can then no longer be decoded");
    let consent = UserConfirmation::obtain(&consequence, subject, *yes || !permanent)?;
    let registry = common.registry()?;
    let deleted: Value = match registry.send(Method::DELETE, &path, &Value::Null)? {
        Ok(_) | Err(RegistryErrorResponse { code: 40404 | 40406, .. }) if *permanent => registry
            .send_or_fail(Method::DELETE, &format!("{path}?permanent=true"), &Value::Null)?,
        Err(RegistryErrorResponse { code: 40404 | 40406, .. }) => {
            return Err(Failure::new(FailureClass::BadInput, format!("{what} is deleted already"))
                .advice("--permanent also deletes its schemas"));
        }
        answer => answer?,
    };
    consent.print_note(&format!("{what} is deleted permanently"));
    let versions = if deleted.is_array() { deleted } else { json!([deleted]) };
    let answer = json!({"subject": subject, "versions": versions, "permanent": permanent});
    common.output_format.print(&answer, |_| format!("deleted {what}\n"))
}

#[cfg(test)]
mod tests {
    #[test]
    fn indenting_keeps_strings_and_the_order_of_keys() {
        let indented = super::indented(r#"{"z": [ ], "a":["x, \"{:\\",1]}"#);
        assert_eq!(indented, "{\n  \"z\": [],\n  \"a\": [\n    \"x, \\\"{:\\\\\",\n    1\n  ]\n}");
    }
}
