//! Lists the commands of `duramen --help` under headings, which clap supports only for flags.

use clap::Command;

/// The headings and their commands, in the order in which they are shown.
const GROUPS: &[(&str, &[&str])] = &[
    (
        "Everyday commands",
        &["serve", "produce", "consume", "topic", "describe", "group", "health", "explain"],
    ),
    (
        "Applications",
        &["get", "put", "delete", "queue", "schema", "transaction", "service", "plugin"],
    ),
    (
        "Operations",
        &["cluster", "node", "partition", "config", "backup", "restore", "recover", "mirror"],
    ),
    (
        "Security and teams",
        &["tls", "user", "token", "acl", "audit", "apply", "export", "limit", "quota"],
    ),
    (
        "Troubleshooting and testing",
        &[
            "alerts", "clients", "log", "ps", "top", "tap", "actor", "crash", "segment", "bench",
            "fault", "dns",
        ],
    ),
    ("Other commands", &["edge", "mcp", "getservers", "completions", "man", "version", "help"]),
];

/// The description of `help`, a command that clap adds only when it parses the arguments.
const HELP_ABOUT: &str = "Print this message, or the help of a command";

/// Replaces the list of commands in the help. Manual pages and completions are not affected.
pub fn group_commands(command: Command) -> Command {
    let header = command.get_styles().get_header();
    let literal = command.get_styles().get_literal();
    let names = GROUPS.iter().flat_map(|(_, names)| *names);
    let width = names.map(|name| name.len()).max().unwrap_or(0);
    let row = |name: &str| {
        let about = match name {
            "help" => HELP_ABOUT.to_owned(),
            _ => command.find_subcommand(name)?.get_about()?.to_string(),
        };
        Some(format!("  {literal}{name:width$}{literal:#}  {about}"))
    };
    let mut lines = vec!["{about}\n\n{usage-heading} {usage}".to_owned()];
    for (heading, names) in GROUPS {
        lines.push(format!("\n{header}{heading}:{header:#}"));
        lines.extend(names.iter().copied().filter_map(row));
    }
    command.help_template(lines.join("\n") + "{after-help}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::{Cli, with_help};

    #[test]
    fn every_command_is_listed_under_one_heading() {
        let mut command = with_help::<Cli>();
        let help = command.render_help().to_string();
        assert!(help.contains("\n\nEveryday commands:\n  serve "), "{help}");
        let mut listed: Vec<_> = GROUPS.iter().flat_map(|(_, names)| *names).copied().collect();
        let mut defined: Vec<_> = command.get_subcommands().map(Command::get_name).collect();
        listed.sort_unstable();
        defined.sort_unstable();
        assert_eq!(listed, defined);
        for name in listed {
            let row = help.lines().find(|line| line.starts_with(&format!("  {name} ")));
            assert!(row.is_some_and(|row| row.len() <= 80), "{name}: {row:?}");
        }
    }
}
