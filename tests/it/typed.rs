// Input from the command line and its environment: addresses, the wrong one of a node's
// three ports, paths that begin with ~.

use crate::harness::binary::{Binary, EXE, run, serve};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

fn with(line: &str, variables: &[(&str, &str)]) -> Output {
    let mut command = Command::new(EXE);
    command.args(line.split_whitespace()).envs(variables.iter().copied());
    command.env_remove("DURAMEN_TLS_DIR").output().unwrap()
}

fn told(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn clients_find_nodes_by_their_own_variable_and_still_by_the_servers() {
    let directory = tempfile::tempdir().unwrap();
    let node = Binary::start(directory.path());
    let list = format!("{},127.0.0.1:9", node.rpc);
    let nowhere = ("DURAMEN_RPC_ADDR", "127.0.0.1:9");
    for line in ["describe", "ps", "topic list", "cluster health", "explain node", "log show"] {
        for variables in [
            &[("DURAMEN_ADDR", &*list), nowhere][..],
            &[("DURAMEN_RPC_ADDR", &*list)],
            &[("DURAMEN_ADDR", ""), ("DURAMEN_RPC_ADDR", &*node.rpc)],
        ] {
            let output = with(line, variables);
            assert!(output.status.success(), "{line} {variables:?}: {}", told(&output));
        }
    }
    let by_flag =
        with(&format!("describe --addr {}", node.rpc), &[("DURAMEN_ADDR", "127.0.0.1:9")]);
    assert!(by_flag.status.success(), "a flag wins: {}", told(&by_flag));
    let which = with("log set info", &[("DURAMEN_ADDR", &list)]);
    assert_eq!(which.status.code(), Some(64), "which node is meant must be sure");
    assert!(told(&which).contains(&format!("--addr {}", node.rpc)), "{}", told(&which));
}

#[test]
fn commands_that_only_read_files_do_not_mind_where_clients_find_nodes() {
    let directory = tempfile::tempdir().unwrap();
    Binary::start(directory.path()).stop("TERM");
    let data = directory.path().to_str().unwrap();
    let empty = with("audit tail", &[("DURAMEN_DATA_DIR", data)]);
    assert!(told(&empty).contains(&format!("no lines in {data}")), "{}", told(&empty));
    for nodes in ["127.0.0.1:1,127.0.0.1:2", "n1.example.net:8400"] {
        let variables = [("DURAMEN_RPC_ADDR", nodes), ("DURAMEN_DATA_DIR", data)];
        for line in ["crash list", "audit verify", "audit tail", "config show", "config check"] {
            let output = with(line, &variables);
            assert!(output.status.success(), "{line}: {}", told(&output));
        }
        // A node cannot listen there, and does not guess: a flag must give the address.
        let start = with("serve --dry-run", &variables);
        assert_eq!(start.status.code(), Some(78), "{}", told(&start));
        assert!(told(&start).contains("--rpc-addr"), "{}", told(&start));
        let start = with("serve --dry-run --rpc-addr 127.0.0.1:0", &variables);
        assert!(start.status.success(), "a flag wins: {}", told(&start));
    }
}

#[test]
fn a_command_given_the_http_port_names_the_right_port() {
    let directory = tempfile::tempdir().unwrap();
    let node = Binary::start(directory.path());
    for line in ["consume log", "produce log", "topic list", "ps", "tap log -n 1", "explain node"] {
        let output = with(&format!("{line} --addr {}", node.http), &[]);
        let told = told(&output);
        assert!(told.contains(&format!("{} is an HTTP port", node.http)), "{line}: {told}");
        assert!(told.contains("--addr 127.0.0.1:8400"), "{line}: {told}");
        assert_eq!(output.status.code(), Some(69), "{line}");
    }
}

#[test]
fn a_command_given_the_http_port_within_tls_names_the_right_port() {
    let directory = tempfile::tempdir().unwrap();
    let tls = directory.path().join("tls").display().to_string();
    let made = run(&["tls", "init", "--dir", &tls, "--node-name", "n1"], b"");
    assert!(made.status.success(), "{}", told(&made));
    let flags = ["--tls-dir", &tls, "--node-name", "n1"];
    let node = Binary::start_with(&directory.path().join("data"), &flags);
    for line in ["topic list", "ps"] {
        let output = with(&format!("{line} --tls-dir {tls} --addr {}", node.http), &[]);
        assert!(told(&output).contains("is an HTTP port"), "{line}: {}", told(&output));
    }
}

#[test]
fn a_node_that_is_to_join_by_the_port_of_clients_ends_and_names_the_right_one() {
    let directory = tempfile::tempdir().unwrap();
    let node = Binary::start(&directory.path().join("n1"));
    for (port, speaks) in [(&node.rpc, "gRPC"), (&node.http, "HTTP")] {
        let ended = serve(&directory.path().join("n2"), &["--join", port]).output().unwrap();
        assert_eq!(ended.status.code(), Some(78), "{}", told(&ended));
        assert!(
            told(&ended).contains(&format!("{port} is a port for {speaks}")),
            "{}",
            told(&ended)
        );
        assert!(told(&ended).contains("--join 127.0.0.1:8401"), "{}", told(&ended));
    }
}

#[test]
fn a_tilde_is_the_home_directory_in_flags_variables_and_files() {
    let directory = tempfile::tempdir().unwrap();
    let home = directory.path().join("home");
    let here = directory.path().join("here");
    fs::create_dir_all(&home).unwrap();
    fs::create_dir_all(&here).unwrap();
    fs::write(home.join("node.toml"), "data_dir = \"~/by-file\"\n").unwrap();
    let run = |line: &str, variable: (&str, &str)| {
        let mut command = Command::new(EXE);
        command.args(line.split_whitespace()).current_dir(&here).env("HOME", &home);
        let output = command.env(variable.0, variable.1).output().unwrap();
        assert!(output.status.success(), "{line}: {}", told(&output));
        String::from_utf8_lossy(&output.stdout).into_owned() + told(&output).as_str()
    };
    let none = ("DURAMEN_UNUSED", "");
    let is_of_home = |output: &str, name: &str| {
        let path = home.join(name).display().to_string();
        assert!(output.contains(&path), "{path}: {output}");
    };
    is_of_home(&run("serve --dry-run --data-dir=~/by-flag", none), "by-flag");
    is_of_home(&run("config show", ("DURAMEN_DATA_DIR", "~/by-variable")), "by-variable");
    is_of_home(&run("config show --config=~/node.toml", none), "by-file");
    is_of_home(&run("config show", ("DURAMEN_CONFIG", "~/node.toml")), "by-file");
    run("tls init --dir=~/tls", none);
    run("tls verify", ("DURAMEN_TLS_DIR", "~/tls"));
    assert!(home.join("tls/ca.pem").exists());
    assert_eq!(fs::read_dir(&here).unwrap().count(), 0, "nothing is called ~");

    // Version 0.1.0 created such a directory. Its data stays in use.
    fs::create_dir_all(here.join("~/by-flag")).unwrap();
    fs::write(here.join("~/by-flag/VERSION"), "2\n").unwrap();
    let shown = run("config show", ("DURAMEN_DATA_DIR", "~/by-flag"));
    assert!(shown.contains("./~/by-flag"), "{shown}");
}

/// The packages with a binary that cargo finds in a repository. It searches neither hidden directories nor links.
fn binaries(below: &Path, found: &mut Vec<PathBuf>) {
    let has_binary =
        |manifest: String| manifest.contains("[[bin]]") || below.join("src/main.rs").exists();
    if fs::read_to_string(below.join("Cargo.toml")).is_ok_and(has_binary) {
        found.push(below.to_owned());
    }
    for entry in fs::read_dir(below).unwrap() {
        let entry = entry.unwrap();
        let name = entry.file_name().to_string_lossy().into_owned();
        if entry.file_type().unwrap().is_dir() && !name.starts_with('.') && name != "target" {
            binaries(&entry.path(), found);
        }
    }
}

#[test]
fn cargo_install_finds_one_package_with_a_binary() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut found = Vec::new();
    binaries(root, &mut found);
    assert_eq!(found, [root]);
    assert!(root.join("fuzz/Cargo.toml").exists(), "cargo fuzz looks there");
}

#[test]
fn a_topic_has_the_spellings_of_a_nodes_settings_and_no_value_takes_it_out_of_service() {
    let directory = tempfile::tempdir().unwrap();
    let node = Binary::start(directory.path());
    let typed = |line: &str| with(line, &[("DURAMEN_ADDR", &node.rpc)]);
    let created = typed("topic create t --set retention_age=1h30m --set retention_bytes=10GB");
    let topic: serde_json::Value = serde_json::from_slice(&created.stdout).unwrap();
    let stored = serde_json::json!({"retention_age": "90m", "retention_bytes": "10GB"});
    assert_eq!(topic["settings"]["values"], stored);
    let altered = typed("topic alter t --set segment_bytes_max=1KiB");
    assert!(!altered.status.success() && told(&altered).contains("allowed is 64KiB to 64GiB"));
    assert!(typed("produce t served").status.success());
}
