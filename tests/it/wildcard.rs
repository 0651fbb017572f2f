// Nodes that listen on all addresses, in their own network namespace.

use crate::harness::binary::EXE;
use crate::harness::skip::skip;
use std::process::Command;

/// Two nodes on 0.0.0.0, and what the second knows of both.
const TWO_NODES: &str = r#"
set -eu
ip link set lo up
ip addr add 10.9.9.1/24 dev lo
any() { "$EXE" serve --data-dir "$1" --node-name "$1" --insecure-listen --http-addr 127.0.0.1:0 \
  --rpc-addr "0.0.0.0:$2" --gossip-addr "0.0.0.0:$3" ${4:+--join "$4"} </dev/null >/dev/null 2>"$1.log" & }
any a 8400 8401; one=$!
any b 8410 8411 10.9.9.1:8401; two=$!
trap 'kill $one $two; wait' EXIT
for _ in $(seq 300); do
  told=$("$EXE" node list --json --rpc-addr 127.0.0.1:8410 2>/dev/null) || told=
  case $told in *10.9.9.1:8400*10.9.9.1:8410*) break ;; esac
  sleep 0.1
done
echo "$told"
"#;

#[test]
fn nodes_that_listen_everywhere_find_each_other() {
    let has_namespaces = Command::new("unshare").args(["-n", "ip", "link"]).output();
    if !has_namespaces.is_ok_and(|output| output.status.success()) {
        return skip("wildcard", "`unshare -n` gives no network namespace");
    }
    let directory = tempfile::tempdir().unwrap();
    let mut command = Command::new("unshare");
    command.args(["-n", "bash", "-c", TWO_NODES]).env("EXE", EXE).current_dir(directory.path());
    let output = command.output().unwrap();
    let told = String::from_utf8_lossy(&output.stdout);
    for addr in ["10.9.9.1:8400", "10.9.9.1:8401", "10.9.9.1:8410", "10.9.9.1:8411"] {
        let log = String::from_utf8_lossy(&output.stderr);
        assert!(told.contains(addr), "{addr} is not in {told}\n{log}");
    }
    assert!(!told.contains("0.0.0.0"), "{told}");
}
