// `duramen cluster init`: its output becomes a secure cluster, wherever it is copied; and it overwrites nothing.

use crate::harness::process::{EXE, Process, logged, run_command};
use duramen::testing::{Subnet, until_ok};
use serde_json::Value;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};

const PASSWORD: &str = "correct horse";

/// Runs a command in `dir`. Returns its output, or its exit code and error.
fn run(dir: &Path, line: &str, input: &str) -> Result<String, (i32, String)> {
    let mut command = Command::new(EXE);
    let output = run_command(command.current_dir(dir).args(line.split(' ')), input.as_bytes());
    let text = |bytes| String::from_utf8(bytes).unwrap();
    match output.status.code().unwrap() {
        0 => Ok(text(output.stdout)),
        code => Err((code, text(output.stderr))),
    }
}

/// Starts a node in another directory than that of its settings, with the administrator's variable set.
fn serve(home: &Path, own: &Path) -> Process {
    let mut command = Command::new(EXE);
    command.current_dir(home).arg("serve").arg("--config").arg(own.join("node.toml"));
    command.env("DURAMEN_TLS_DIR", "c/admin").env("DURAMEN_NODE_SHARDS", crate::harness::shards());
    command.stdin(Stdio::null()).stderr(fs::File::create(own.join("log")).unwrap());
    Process::spawn_node(&mut command, &own.join("data")).0
}

/// The entries of a directory in order, each marked if only its owner can read it.
fn listing(dir: &Path) -> Vec<String> {
    let entry = |entry: std::io::Result<fs::DirEntry>| {
        let entry = entry.unwrap();
        let mode = entry.metadata().unwrap().permissions().mode();
        let secret = if mode & 0o077 == 0 { " private" } else { "" };
        format!("{}{secret}", entry.file_name().display())
    };
    let mut all: Vec<_> = fs::read_dir(dir).unwrap().map(entry).collect();
    all.sort_unstable();
    all
}

#[test]
fn three_nodes_from_its_output_form_a_cluster_that_asks_for_passwords_and_can_grow() {
    let home = tempfile::tempdir().unwrap();
    let Some(subnet) = Subnet::try_allocate() else {
        crate::harness::skip::skip("cluster-init", "this machine has only one loopback address");
        return;
    };
    let home = home.path();
    let [a, b, c, d] = [1, 2, 3, 4].map(|number| subnet.host(number));
    let steps = run(home, &format!("cluster init n1={a} n2={b} n3={c} --dir c"), "").unwrap();
    assert!(steps.contains("duramen serve --config c/n2/node.toml"), "{steps}");
    let _nodes = ["n3", "n2", "n1"].map(|name| {
        let moved = home.join(format!("machine of {name}"));
        fs::rename(home.join("c").join(name), &moved).unwrap();
        serve(home, &moved)
    });
    let root =
        |line: &str, input| run(home, &format!("{line} --addr {b} --tls-dir c/admin"), input);
    until_ok("the cluster is healthy", || root("cluster health --nodes 3", ""));

    for name in ["n1", "n2", "n3"] {
        let log = home.join(format!("machine of {name}/log"));
        let message = if name == "n1" { "formed a cluster of one node" } else { "joined" };
        let line = until_ok("it is logged", || logged(&log, message).ok_or(message));
        assert_eq!(line["node"].as_str().unwrap().trim_start_matches('n'), &name[1..], "{line}");
    }

    let policy: Value = serde_json::from_str(&root("acl list", "").unwrap()).unwrap();
    assert_eq!(policy["on"], true, "{policy}");
    assert_eq!(policy["policy"], "p, root, *, *, allow\n");
    root("user add alice", PASSWORD).unwrap();
    root("acl add alice log produce,consume", "").unwrap();
    fs::write(home.join("right"), PASSWORD).unwrap();
    fs::write(home.join("wrong"), "battery staple").unwrap();
    let client =
        |line: &str, input| run(home, &format!("{line} --addr {b} --ca c/admin/ca.pem"), input);
    until_ok("every node knows the rule", || {
        client("produce log --user alice --password-file right", "hello\n")
    });
    let read =
        until_ok("it is read", || client("consume log --user alice --password-file right", ""));
    assert!(read.starts_with("hello\n"), "{read}");
    for denied in [
        "consume log",
        "consume log --user alice --password-file wrong",
        "topic create mine --user alice --password-file right",
    ] {
        assert_eq!(client(denied, "").unwrap_err().0, 77, "{denied}");
    }

    let steps = run(home, &format!("tls node n4 --host {d} --dir c/admin"), "").unwrap();
    assert!(steps.contains("duramen serve --config c/admin/nodes/n4/node.toml"), "{steps}");
    let settings = fs::read_to_string(home.join("machine of n1/node.toml")).unwrap();
    let (own, shared) = settings.split_once("\njoin = ").unwrap();
    let own = own.replace("name = \"n1\"", "name = \"n4\"").replace(&a.to_string(), &d.to_string());
    let fourth = home.join("c/admin/nodes/n4");
    fs::write(fourth.join("node.toml"), format!("{own}\njoin = {shared}")).unwrap();
    let _fourth = serve(home, &fourth);
    until_ok("the fourth has joined", || root("cluster health --nodes 4", ""));
    let revoked = run(home, "tls revoke c/admin/issued/n2.pem --dir c/admin", "").unwrap();
    assert!(revoked.contains("revoked: node n2"), "{revoked}");
}

#[test]
fn secrets_are_private_and_only_the_administrator_has_the_key_of_the_ca() {
    let home = tempfile::tempdir().unwrap();
    run(home.path(), "cluster init a=fd00::1 b=fd00::2", "").unwrap();
    let dir = home.path().join("duramen-cluster");
    assert_eq!(listing(home.path()), ["duramen-cluster private"]);
    assert_eq!(listing(&dir), ["a private", "admin private", "b private"]);
    let node = listing(&dir.join("a"));
    assert_eq!(
        (node.len(), &*node[1], &*node[3]),
        (4, "node-key.pem private", "node.toml private")
    );
    let admin = listing(&dir.join("admin"));
    for secret in ["ca-key.pem private", "client-key.pem private", "gossip.key private"] {
        assert!(admin.iter().any(|entry| entry == secret), "{admin:?}");
    }
    run(&dir, "serve --dry-run --config a/node.toml", "").unwrap();
    run(&dir.join("b"), "serve --dry-run --config node.toml", "").unwrap();
}

#[test]
fn it_overwrites_nothing_and_a_failure_leaves_nothing() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    run(home, "cluster init n1=192.0.2.1 --dir c", "").unwrap();
    let key = || fs::read(home.join("c/admin/ca-key.pem")).unwrap();
    let before = key();
    let (code, error) = run(home, "cluster init n2=192.0.2.2 --dir c", "").unwrap_err();
    assert!(code == 73 && error.contains("c already exists"), "{code}: {error}");
    assert_eq!((key(), listing(&home.join("c")).len()), (before, 2));
    // This is noticed only after the administrator's files were written.
    let many: Vec<_> = (0..65).map(|number| format!("n{number}=192.0.2.{number}")).collect();
    let (_, error) = run(home, &format!("cluster init {}", many.join(" ")), "").unwrap_err();
    assert!(error.contains("at most 64 hosts"), "{error}");
    assert_eq!(run(home, "cluster init n1=192.0.2.1 --dir missing/c", "").unwrap_err().0, 64);
    assert_eq!(listing(home), ["c private"]);
}

#[test]
fn a_validity_that_apples_clients_reject_gets_a_warning() {
    let home = tempfile::tempdir().unwrap();
    for (line, warns) in [
        ("cluster init n1=192.0.2.1 --dir short --days 825", false),
        ("cluster init n1=192.0.2.1 --dir long --days 826", true),
        ("tls init --node-name n1 --days 3000", true),
        ("tls node n2 --days 3000", true),
        ("tls client ada --days 3000", false),
    ] {
        let mut command = Command::new(EXE);
        let output = run_command(command.current_dir(home.path()).args(line.split(' ')), b"");
        let errors = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.success(), "{line}: {errors}");
        assert_eq!(errors.contains("--days 825 or less"), warns, "{line}: {errors}");
    }
}

#[test]
fn certificates_expire_on_different_days_and_renewing_root_says_where_it_goes() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    run(home, "cluster init n1=127.0.0.1 n2=127.0.0.2 n3=127.0.0.3 --dir c", "").unwrap();
    let last_day = |file: &str| {
        let shown = run(home, &format!("tls show c/{file} --json"), "").unwrap();
        let shown: Value = serde_json::from_str(&shown).unwrap();
        shown[0]["not_after"].as_str().unwrap()[..10].to_owned()
    };
    let days = ["n3/node.pem", "n2/node.pem", "n1/node.pem", "admin/client.pem"].map(last_day);
    assert!(days.is_sorted_by(|earlier, later| earlier < later), "{days:?}");
    for (client, has_hint) in [("root", true), ("ada", false)] {
        let output = run(home, &format!("tls client {client} --dir c/admin"), "").unwrap();
        assert_eq!(output.contains("to renew it, copy"), has_hint, "{output}");
    }
}
