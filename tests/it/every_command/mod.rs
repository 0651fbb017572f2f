//! Every subcommand that talks to a node, in the shape of production: three nodes with TLS, passwords and access
//! control. `rows.txt` has the commands, and the permissions that the manual names for them.

mod cluster;

use crate::harness::binary::{EXE, run};
use crate::harness::process::Process;
use cluster::{PASSWORD, Production};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// When a command counts as hung. Some wait for several elections and copies, on a machine that may be overloaded.
const COMMAND_MAX: Duration = Duration::from_secs(90);
/// How often a running command is looked at.
const LOOK_INTERVAL: Duration = Duration::from_millis(5);
/// The exit code that asks to try again.
const TRY_AGAIN: i32 = 75;
/// In place of permissions: the row only prepares others, with the administrator's certificate.
const ROOT: &str = "root";
/// In place of permissions: the row starts or stops a further node.
const SPARE: &str = "spare";

/// A line of `rows.txt`, whose head explains the columns.
#[derive(Debug)]
struct Row {
    permissions: String,
    command: String,
    input: String,
    expected: String,
    is_awaited: bool,
    is_endless: bool,
}

/// The sections of the table, each with its title.
fn table() -> Vec<(String, Vec<Row>)> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/every_command/rows.txt");
    let mut sections: Vec<(String, Vec<Row>)> = Vec::new();
    let text = std::fs::read_to_string(path).unwrap();
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        if line.starts_with('[') {
            sections.push((line.into(), Vec::new()));
            continue;
        }
        let mut columns = line.split('|').map(str::trim);
        let mut column = || columns.next().unwrap_or_default();
        let permissions = column();
        let command = column();
        let expected = column();
        let (command, input) = command.split_once(" < ").unwrap_or((command, ""));
        sections.last_mut().unwrap().1.push(Row {
            permissions: permissions.into(),
            command: command.trim_start_matches(['~', '&', ' ']).into(),
            input: input.replace("\\n", "\n"),
            expected: expected.into(),
            is_awaited: command.starts_with('~'),
            is_endless: command.starts_with('&'),
        });
    }
    sections
}

/// Runs rows at one node.
struct Operator<'a> {
    /// The user for each column of permissions.
    users: &'a BTreeMap<String, String>,
    directory: &'a Path,
    /// What the names in braces stand for.
    values: BTreeMap<&'static str, String>,
    failures: Vec<String>,
}

impl Operator<'_> {
    fn filled(&self, text: &str) -> String {
        self.values.iter().fold(text.to_owned(), |text, (name, value)| text.replace(name, value))
    }

    fn command(&self, row: &Row) -> Command {
        let line = self.filled(&row.command);
        let (own, program) = line.split_once(" -- ").unwrap_or((line.as_str(), ""));
        let mut command = Command::new(EXE);
        command.current_dir(self.directory).args(own.split_whitespace());
        if !row.command.contains("{addr}") {
            command.args(["--addr", &self.values["{addr}"]]);
        }
        match self.users.get(&row.permissions) {
            Some(user) => command.args(["--user", user]).env("DURAMEN_PASSWORD", PASSWORD),
            None => command.args(["--tls-dir", ROOT]),
        };
        if row.permissions != ROOT && !own.contains("--tls-dir") {
            command.args(["--ca", "root/ca.pem"]);
        }
        if !program.is_empty() {
            command.arg("--").args(program.split_whitespace());
        }
        command
    }

    /// The exit code, and all that was printed. A command that goes on as it should has the code 0.
    fn attempt(&self, row: &Row, expected: &str) -> (Option<i32>, String) {
        let path = self.directory.join(self.filled("output-{n}"));
        let file = File::create(&path).unwrap();
        let mut command = self.command(row);
        command.stdin(Stdio::piped()).stdout(file.try_clone().unwrap()).stderr(file);
        let mut process = Process::spawn(&mut command);
        let mut input = process.stdin();
        // A command that ends early closes its input. Its exit code says so.
        let _ = input.write_all(self.filled(&row.input).as_bytes());
        let _open = row.is_endless.then_some(input);
        let printed = || String::from_utf8_lossy(&std::fs::read(&path).unwrap()).into_owned();
        let began = Instant::now();
        let is_done = || row.is_endless && printed().contains(expected);
        while process.is_running() && !is_done() && began.elapsed() < COMMAND_MAX {
            std::thread::sleep(LOOK_INTERVAL);
        }
        let code = process.status().map_or(row.is_endless.then_some(0), |status| status.code());
        (code, printed())
    }

    fn run(&mut self, row: &Row) {
        let expected = self.filled(&row.expected);
        let began = Instant::now();
        let (code, printed) = loop {
            let (code, printed) = self.attempt(row, &expected);
            let is_good = code == Some(0) && printed.contains(&expected);
            let may_wait = row.is_awaited || code == Some(TRY_AGAIN);
            if is_good || !may_wait || began.elapsed() > COMMAND_MAX {
                break (code, printed);
            }
            std::thread::sleep(10 * LOOK_INTERVAL);
        };
        let line = self.filled(&format!("n{{n}}: {} | {}", row.permissions, row.command));
        println!("{:>5} ms {line}", began.elapsed().as_millis());
        if code != Some(0) || !printed.contains(&expected) {
            let failure = format!("{line} | {expected}\nexit code {code:?}: {printed}");
            println!("{failure}");
            self.failures.push(failure);
        }
        let id = printed.split_once("\"id\":").and_then(|(_, rest)| rest.split('"').nth(1));
        self.values.extend(id.map(|id| ("{id}", id.to_owned())));
    }
}

#[test]
fn every_subcommand_has_a_row() {
    let directory = tempfile::tempdir().unwrap();
    assert!(run(&["man", directory.path().to_str().unwrap()], b"").status.success());
    let pages = std::fs::read_dir(directory.path()).unwrap();
    let pages = pages.map(|page| page.unwrap().file_name().into_string().unwrap());
    // As `topic-create-`: the start of the rows of that command, and of the names of its subcommands.
    let commands: Vec<String> = pages
        .filter_map(|page| Some(format!("{}-", page.strip_prefix("duramen-")?.strip_suffix(".1")?)))
        .collect();
    assert!(commands.len() > 100, "{commands:?}");
    let rows = table().into_iter().flat_map(|(_, rows)| rows);
    let rows = rows.filter(|row| ![ROOT, SPARE].contains(&row.permissions.as_str()));
    let rows: Vec<String> = rows.map(|row| row.command.replace(' ', "-") + "-").collect();
    let is_group = |it: &String| commands.iter().any(|other| other != it && other.starts_with(it));
    let has_row = |it: &String| rows.iter().any(|row| row.starts_with(it));
    let missing: Vec<_> = commands.iter().filter(|it| !is_group(it) && !has_row(it)).collect();
    assert!(missing.is_empty(), "add them to tests/it/every_command/rows.txt: {missing:?}");
}

#[test]
fn every_subcommand_works_at_every_node_with_just_its_permission() {
    let mut table = table();
    table.retain(|(title, _)| title != "[no node]");
    let permissions = table.iter().flat_map(|(_, rows)| rows).map(|row| row.permissions.clone());
    let permissions: BTreeSet<_> = permissions.filter(|it| it != ROOT && it != SPARE).collect();
    let users: BTreeMap<_, _> =
        permissions.into_iter().zip(1..).map(|(it, n)| (it, format!("user{n}"))).collect();
    let mut production = Production::start(&users);
    let directory = production.directory();
    let mut operators = [1, 2, 3].map(|number| Operator {
        users: &users,
        directory: &directory,
        values: BTreeMap::from([
            ("{n}", number.to_string()),
            ("{next}", (number % 3 + 1).to_string()),
            ("{addr}", production.address(number)),
            ("{transaction}", production.open_transaction(number)),
        ]),
        failures: Vec::new(),
    });
    for (title, rows) in &table {
        match title.as_str() {
            "[once]" => rows.iter().for_each(|row| operators[0].run(row)),
            "[together]" => std::thread::scope(|scope| {
                for operator in &mut operators {
                    scope.spawn(move || rows.iter().for_each(|row| operator.run(row)));
                }
            }),
            "[in turn]" => {
                for operator in &mut operators {
                    for row in rows {
                        match row.permissions.as_str() {
                            SPARE => production.start_or_stop(&operator.filled(&row.command)),
                            _ => operator.run(row),
                        }
                    }
                }
            }
            other => panic!("there is no section {other}"),
        }
    }
    let mut failures: Vec<_> = operators.into_iter().flat_map(|it| it.failures).collect();
    failures.extend(production.denials());
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
