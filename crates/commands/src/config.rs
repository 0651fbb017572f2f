//! `duramen config`: shows the settings and their origin, and checks them.

use crate::Failure;
use crate::support::path::path;
use crate::support::stdout;
use clap::{Args, Subcommand};
use duramen_model::escape::one_line;
use duramen_ops::settings::fields::{self, FIELDS};
use duramen_ops::settings::{
    CLIENTS_VARIABLE, Loaded, SERVERS_VARIABLE, SettingSources, sample_file,
};
use std::fmt::Write;
use std::path::{Path, PathBuf};

/// Arguments of `duramen config`.
#[derive(Debug, Args)]
pub struct ConfigArgs {
    #[command(subcommand)]
    command: ConfigCommand,
}

#[derive(Debug, Subcommand)]
enum ConfigCommand {
    /// Print all settings as TOML, with the values that a node started here would use.
    Show {
        /// The configuration file [default: the path in DURAMEN_CONFIG].
        #[arg(long, value_name = "FILE", value_parser = path())]
        config: Option<PathBuf>,
        /// Show where each value comes from.
        #[arg(long)]
        origin: bool,
    },
    /// Check a configuration file and the environment, and list all errors.
    Check {
        /// The configuration file [default: the path in DURAMEN_CONFIG].
        #[arg(value_name = "FILE", value_parser = path())]
        config: Option<PathBuf>,
    },
    /// Print a sample configuration file with all settings, their defaults and descriptions.
    Sample,
}

/// Runs the subcommand.
pub fn run(args: ConfigArgs) -> Result<(), Failure> {
    match args.command {
        ConfigCommand::Show { config, origin } => {
            let loaded = load(config.as_deref())?;
            stdout::write(show(&loaded, origin).as_bytes())
        }
        ConfigCommand::Check { config } => {
            let loaded = load(config.as_deref())?;
            let file = loaded.file.as_ref();
            let file = file.map_or("no file".into(), |file| file.display().to_string());
            stdout::write(format!("the configuration is valid ({file})\n").as_bytes())
        }
        ConfigCommand::Sample => stdout::write(sample_file().as_bytes()),
    }
}

fn load(config: Option<&Path>) -> Result<Loaded, Failure> {
    let mut sources = SettingSources::gather(Vec::new(), config)?;
    if let Some(nodes) = sources.take_client_rpc_addr() {
        eprintln!(
            "warning: {SERVERS_VARIABLE} is \"{}\": a node cannot listen there and would not \
             start; use {CLIENTS_VARIABLE} to give commands the addresses of the nodes",
            one_line(&nodes)
        );
    }
    let loaded = sources.merge_and_validate()?;
    for warning in &loaded.warnings {
        eprintln!("warning: {warning}");
    }
    Ok(loaded)
}

/// Formats the settings as TOML. With `origin`, a comment on each line says where the value came from.
fn show(loaded: &Loaded, origin: bool) -> String {
    let mut text = String::new();
    let mut section = "";
    for field in FIELDS {
        let (its_section, name) = field.section_and_name();
        if its_section != section {
            section = its_section;
            write!(text, "\n[{section}]\n").expect("writing to a String cannot fail");
        }
        let mut line = format!("{name} = {}", field.show_toml(&loaded.settings));
        // Print a comment in place of a secret's value, so that the output is still a valid configuration file.
        if fields::is_secret(field.key) && !line.ends_with("\"none\"") {
            line = format!("# {name} is set (not shown)");
        }
        if origin {
            line = format!("{line:<40} # {}", loaded.origin(field.key));
        }
        text.push_str(&line);
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_shown_reads_back_as_the_same_settings() {
        let text = "[log]\ndurability = \"os\"\n[logger]\nspec = \"info,a/*:trace\"\n";
        let file = Some(("node.toml".into(), text.to_owned()));
        let loaded =
            SettingSources { file, ..SettingSources::default() }.merge_and_validate().unwrap();
        for origin in [false, true] {
            let shown = show(&loaded, origin);
            let file = Some(("shown.toml".into(), shown));
            let again =
                SettingSources { file, ..SettingSources::default() }.merge_and_validate().unwrap();
            assert_eq!(again.settings, loaded.settings);
        }
        let shown = show(&loaded, true);
        let line = shown.lines().find(|line| line.starts_with("durability")).unwrap();
        assert!(line.ends_with("# node.toml:2"), "{line}");
    }
}
