//! `duramen export`: prints a manifest of the cluster, which `duramen apply` reads.

use crate::Failure;
use crate::manifest::ManifestFile;
use crate::support::admin::ClusterCommonArgs;
use clap::Args;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_model::escape::one_line;

/// Arguments of `duramen export`.
#[derive(Debug, Args)]
pub struct ExportArgs {
    /// Export only the names with these prefixes, such as 'orders-*'. An ACL counts by its object.
    #[arg(value_name = "PREFIX", default_value = "*", value_parser = crate::limit::prefix)]
    prefixes: Vec<String>,
    #[command(flatten)]
    common: ClusterCommonArgs,
}

/// Runs the subcommand.
pub fn run(ExportArgs { prefixes, common }: ExportArgs) -> Result<(), Failure> {
    let request = pb::ExportRequest { prefixes: prefixes.clone() };
    let exported =
        common.request_blocking(async |admin| admin.manifests().export(request).await)?;
    let mut comments = String::new();
    for omission in exported.omissions.iter().map(|it| one_line(it)) {
        eprintln!("note: {omission}");
        comments += &format!("# {omission}\n");
    }
    // With prefixes, somebody else's `--prune` would delete what is left out.
    let prefixes = if exported.omissions.is_empty() { &prefixes[..] } else { &[] };
    let file = ManifestFile::new(exported.manifest.unwrap_or_default(), prefixes);
    common.output_format.text_by_default().print(&file, |file| comments + file.to_yaml().as_str())
}
