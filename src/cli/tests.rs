//! Tests of the whole command line.

use super::*;

#[test]
fn the_arguments_are_sound() {
    Cli::command().debug_assert();
}

#[test]
fn the_help_fits_a_page_and_lists_the_flags_of_a_node_under_serve() {
    let mut command = with_help::<Cli>().term_width(80);
    let help = command.render_long_help().to_string();
    let text_lines = help.lines().filter(|line| !line.is_empty()).count();
    assert!(text_lines <= 66 && !help.contains("--data-dir"), "{help}");
    let serve = command.find_subcommand_mut("serve").unwrap().render_long_help().to_string();
    assert!(serve.contains("--gossip-key-file"), "{serve}");
    assert!(parse_args::<Cli>(&["duramen", "--data-dir", "a"].map(OsString::from)).is_ok());
}

#[test]
fn a_link_called_getservers_takes_the_flag_of_the_book() {
    let typed = ["/usr/bin/getservers", "-addr", ":8400"].map(OsString::from);
    assert_eq!(as_getservers(typed.into()), ["duramen", "getservers", "--addr", ":8400"]);
    let typed = ["getservers", "-addr=:8400"].map(OsString::from);
    assert_eq!(as_getservers(typed.into()), ["duramen", "getservers", "--addr=:8400"]);
    let other = ["duramen", "-addr"].map(OsString::from);
    assert_eq!(as_getservers(other.clone().into()), other);
}

#[test]
fn a_node_alone_is_started_as_by_all_commands_together() {
    let line =
        |rest: &str| -> Vec<OsString> { rest.split_whitespace().map(OsString::from).collect() };
    for rest in ["--help", "-h", "--nonsense", "more", "--log", "--data-dir a --data-dirr b"] {
        let args = line(&format!("duramen serve {rest}"));
        let alone = Cli::of(&args);
        let together = parse_args::<Cli>(&args);
        let alone = alone.unwrap_err();
        let together = together.unwrap_err();
        assert_eq!(alone.to_string(), together.to_string(), "{rest}");
    }
    let args = line("duramen serve --data-dir a --join b,c --data-dir d");
    let Some(Command::Serve(together)) = Cli::try_parse_from(&args).unwrap().command else {
        panic!("the node's command is another");
    };
    assert_eq!(format!("{:?}", Cli::of(&args).unwrap().serve), format!("{together:?}"));
    assert_eq!(together.data_dir.as_deref(), Some("d"));
    let bare = Cli::try_parse_from(["duramen"]).unwrap();
    assert_eq!(format!("{:?}", Cli::of(&line("duramen")).unwrap()), format!("{bare:?}"));
}

#[test]
fn a_data_command_alone_is_parsed_as_by_all_commands_together() {
    let words = |line: &str| -> Vec<OsString> { line.split(' ').map(OsString::from).collect() };
    for line in [
        "duramen produce log -k a -k b -H x=1 -H y=2 -- --value",
        "duramen consume log -o -3 --decode --addr a:1,b:2",
        "duramen get table key",
        "duramen put table key value",
        "duramen delete table key",
        "duramen queue enqueue mail/welcome hello -p 1 -p -2",
        "duramen queue work mail/welcome -- echo --help",
    ] {
        let args = words(line);
        assert!(data_command(&args[1..]).is_some(), "{line}");
        let alone = Cli::of(&args).unwrap();
        let together = parse_args::<Cli>(&args).unwrap();
        assert_eq!(format!("{alone:?}"), format!("{together:?}"));
    }
    for line in [
        "duramen produce --help",
        "duramen produce --version",
        "duramen consume --nonsense",
        "duramen get",
        "duramen queue",
        "duramen queue help enqueue",
    ] {
        let args = words(line);
        let alone = Cli::of(&args).unwrap_err();
        let together = parse_args::<Cli>(&args).unwrap_err();
        assert_eq!(alone.to_string(), together.to_string(), "{line}");
    }
}

#[test]
fn without_a_subcommand_the_flags_are_those_of_serve() {
    let cli = Cli::try_parse_from(["duramen", "--durability", "os"]).unwrap();
    assert!(cli.command.is_none());
    assert!(Cli::try_parse_from(["duramen", "--durability", "os", "version"]).is_err());
    assert!(Cli::try_parse_from(["duramen", "--nonsense"]).is_err());
}

#[test]
fn the_commands_are_read_as_they_are_documented() {
    for line in [
        "duramen topic create orders -p 6 -r 3 --set retention_age=7d --addr a:1,b:2",
        "duramen topic list --json",
        "duramen topic describe orders --table",
        "duramen topic alter orders --partitions 8 --set retention_age=",
        "duramen topic delete orders --yes",
        "duramen cluster status",
        "duramen cluster health --watch --exit-when-healthy",
        "duramen node list",
        "duramen node leave",
        "duramen node leave n3 --yes",
        "duramen node replace 2 --by 4 -y",
        "duramen node remove n2 --force",
        "duramen getservers --addr :8400",
        "duramen produce log --partition any --no-idempotence --forward false --deadline 5s",
        "duramen consume log --partition 3 --consistency linearizable --rpc-addr a:1",
    ] {
        let read = Cli::try_parse_from(line.split(' '));
        assert!(read.is_ok(), "{line}: {}", read.unwrap_err());
    }
    for line in [
        "duramen topic create orders -p 0",
        "duramen topic create orders --set retention_age",
        "duramen produce log --partition some",
        "duramen produce log --deadline 5",
    ] {
        assert!(Cli::try_parse_from(line.split(' ')).is_err(), "{line}");
    }
}

fn check_paths(command: &clap::Command) {
    for argument in command.get_arguments() {
        let parser = format!("{:?}", argument.get_value_parser());
        let command = command.get_name();
        let id = argument.get_id();
        assert_ne!(parser, "ValueParser::path_buf", "{command} {id}: path() knows ~");
    }
    command.get_subcommands().for_each(check_paths);
}

#[test]
fn every_path_among_the_arguments_may_begin_at_home() {
    let path = clap::Arg::new("x").value_parser(clap::value_parser!(std::path::PathBuf));
    assert_eq!(format!("{:?}", path.get_value_parser()), "ValueParser::path_buf");
    check_paths(&Cli::command());
}
