// Token keys are replaced with commands alone, and a command sends the token that it was given.

use crate::harness::binary::{Binary, EXE};
use duramen::testing::{until, until_ok};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Output, Stdio};

struct Owner<'d> {
    dir: &'d Path,
    rpc: String,
}

impl Owner<'_> {
    fn run(&self, line: &str, variables: &[(&str, &str)]) -> Output {
        Command::new(EXE)
            .args(line.split_whitespace())
            .env("DURAMEN_RPC_ADDR", &self.rpc)
            .envs(variables.iter().copied())
            .current_dir(self.dir)
            .stdin(Stdio::null())
            .output()
            .unwrap()
    }

    fn text(&self, line: &str) -> String {
        let output = self.run(line, &[]);
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    /// As an operator should: write a new file, then rename it.
    fn keys(&self, of: &str) {
        let aside = self.dir.join("aside");
        std::fs::write(&aside, self.text(&format!("token keys --public {of}"))).unwrap();
        std::fs::rename(aside, self.dir.join("keys.json")).unwrap();
    }

    fn token(&self, key: &str, file: &str) {
        let token = self.text(&format!("token new --key {key} --subject root"));
        std::fs::write(self.dir.join(file), token).unwrap();
    }

    fn is_taken(&self, file: &str) -> bool {
        self.run(&format!("topic list --token-file {file}"), &[]).status.success()
    }

    fn until_taken(&self, file: &str, expected: bool) {
        until(&format!("{file} is accepted: {expected}"), || self.is_taken(file) == expected);
    }
}

const SETTINGS: &str = "[access]\nenabled = true\nadmins = [\"root\"]\n";

#[test]
fn keys_are_changed_with_commands_alone_and_flags_go_before_the_environment() {
    let directory = tempfile::tempdir().unwrap();
    let dir = directory.path();
    let mut owner = Owner { dir, rpc: String::new() };
    owner.text("token keys --new old.json");
    owner.text("token keys --new new.json");
    assert_eq!(owner.run("token keys --new old.json", &[]).status.code(), Some(73));
    assert_eq!(owner.run("token keys --public old.json old.json", &[]).status.code(), Some(64));
    assert_eq!(owner.run("token keys --public away.json", &[]).status.code(), Some(64));
    for (key, token) in [("old.json", "old.token"), ("new.json", "new.token")] {
        owner.token(key, token);
    }
    owner.keys("old.json");
    let config = dir.join("node.toml");
    std::fs::write(&config, SETTINGS).unwrap();
    let config = config.to_str().unwrap();
    let keys = dir.join("keys.json");
    let flags = ["--config", config, "--token-keys-file", keys.to_str().unwrap()];
    let node = Binary::start_with(&dir.join("data"), &flags);
    owner.rpc.clone_from(&node.rpc);

    owner.until_taken("old.token", true);
    assert!(!owner.is_taken("new.token"));
    owner.keys("old.json new.json");
    owner.until_taken("new.token", true);
    assert!(owner.is_taken("old.token"), "both while tokens of the old one live");
    owner.keys("new.json");
    owner.until_taken("old.token", false);
    assert!(owner.is_taken("new.token"));

    let good = std::fs::read_to_string(dir.join("new.token")).unwrap();
    let bad = ("DURAMEN_TOKEN", "made.up.token");
    let file = ("DURAMEN_TOKEN_FILE", "new.token");
    for (line, variables, code) in [
        ("topic list --token-file new.token", &[bad][..], 0),
        ("topic list", &[bad], 77),
        ("topic list", &[file], 0),
        ("topic list", &[file, bad], 77),
        ("topic list", &[("DURAMEN_TOKEN", &good), ("DURAMEN_TOKEN_FILE", "old.token")], 0),
        ("topic list", &[("DURAMEN_TOKEN", ""), file, ("DURAMEN_TLS_DIR", "")], 0),
        ("topic list --token-file new.token --token x", &[], 2),
    ] {
        let output = owner.run(line, variables);
        let told = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{line} {variables:?}: {told}");
    }
}

#[test]
fn a_replaced_file_of_keys_is_read_again_although_size_and_time_are_the_same() {
    let old = super::Issuer::new();
    let new = super::Issuer::new();
    for issuer in [&old, &new] {
        let file = std::fs::File::options().write(true).open(issuer.keys_file()).unwrap();
        file.set_modified(std::time::UNIX_EPOCH).unwrap();
    }
    let node = duramen::testing::TestNode::builder().settings(old.trusted()).start();
    old.enforce(node.rpc_addr(), "");
    let status = |issuer: &super::Issuer| {
        let header = format!("authorization: Bearer {}\r\n", issuer.token("root"));
        crate::harness::binary::http_with(&node.http_addr().to_string(), "GET", "/ns", &header, "")
            .0
    };
    assert_eq!([status(&old), status(&new)], [200, 401]);
    std::fs::rename(new.keys_file(), old.keys_file()).unwrap();
    until("only the new key counts", || status(&old) == 401 && status(&new) == 200);
}

#[test]
fn a_node_refuses_a_private_key_and_warns_of_a_readable_secret() {
    let directory = tempfile::tempdir().unwrap();
    let dir = directory.path();
    let owner = Owner { dir, rpc: "127.0.0.1:0".into() };
    owner.text("token keys --new pair.json");
    owner.text("token keys --new shared.json --kind hs256");
    owner.keys("pair.json");
    std::fs::set_permissions(dir.join("shared.json"), PermissionsExt::from_mode(0o644)).unwrap();
    let refused = owner.run("serve --dry-run --token-keys-file pair.json", &[]);
    let told = String::from_utf8(refused.stderr).unwrap();
    assert_eq!(refused.status.code(), Some(78), "{told}");
    assert!(told.contains("duramen token keys --public"), "{told}");
    for (file, expected) in [
        ("shared.json", "others on this machine can read a key that creates tokens"),
        ("keys.json", ""),
    ] {
        let checked = owner.run(&format!("serve --dry-run --token-keys-file {file}"), &[]);
        let told = String::from_utf8(checked.stderr).unwrap();
        assert!(checked.status.success(), "{told}");
        let warned = told.lines().filter(|line| line.contains("\"warning\"")).count();
        assert_eq!(warned, usize::from(!expected.is_empty()), "{file}: {told}");
        assert!(told.contains(expected), "{file}: {told}");
    }
}

#[test]
fn a_node_that_starts_warns_of_its_keys_once() {
    let directory = tempfile::tempdir().unwrap();
    let dir = directory.path();
    let owner = Owner { dir, rpc: "127.0.0.1:0".into() };
    owner.text("token keys --new shared.json --kind hs256");
    let config = dir.join("node.toml");
    let keys = dir.join("shared.json");
    std::fs::set_permissions(&keys, PermissionsExt::from_mode(0o644)).unwrap();
    let log = dir.join("log");
    std::fs::write(&config, SETTINGS).unwrap();
    let [config, keys] = [&config, &keys].map(|file| file.to_str().unwrap());
    let flags = ["--config", config, "--token-keys-file", keys];
    let node =
        Binary::start_logging_to(&dir.join("data"), &flags, std::fs::File::create(&log).unwrap());
    let told = || std::fs::read_to_string(&log).unwrap();
    // By then the node has read its files for the second time.
    until_ok("the policy is loaded", || {
        let text = told();
        if text.contains("the access policy was loaded") { Ok(()) } else { Err(text) }
    });
    drop(node);
    let warned = told().lines().filter(|line| line.contains("a key that creates tokens")).count();
    assert_eq!(warned, 1, "{}", told());
}

#[test]
fn a_node_logs_why_it_rejects_tokens() {
    let issuer = super::Issuer::new();
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join("log");
    let keys = issuer.keys_file();
    let node = Binary::start_logging_to(
        &directory.path().join("data"),
        &["--token-keys-file", keys.to_str().unwrap()],
        std::fs::File::create(&log).unwrap(),
    );
    let owner = Owner { dir: directory.path(), rpc: node.rpc.clone() };
    owner.run("topic list", &[("DURAMEN_TOKEN", &super::Issuer::new().token("root"))]);
    until("the cause is logged", || {
        std::fs::read_to_string(&log).unwrap().contains("signature does not match")
    });
}
