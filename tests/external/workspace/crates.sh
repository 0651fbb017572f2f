# shellcheck shell=bash
# Checks the crates as other projects get them: the manual's program with the client crate alone, `cargo install --git`
# of the last commit, and `cargo package`.
source tests/external/lib.sh
make_work_directory
export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$root/target}

cargo install --debug --locked --git "file://$root" --root "$work"
duramen=$work/bin/duramen
NODE_START_SECONDS_MAX=30
start_node "$work/data"

mkdir -p "$work/program/src"
cp crates/client/examples/append_and_read.rs "$work/program/src/main.rs"
cp Cargo.lock rust-toolchain.toml "$work/program"
{
  printf '[package]\nname = "program"\nedition = "2024"\n\n'
  # shellcheck disable=SC2016
  sed -n '/^\[dependencies\]$/,/^```$/{/^```$/!p}' docs/build/clients.md | sed "s#\"PATH/TO/duramen/#\"$root/#"
} >"$work/program/Cargo.toml"
printed=$(cd "$work/program" && cargo run -- "$rpc")
[ "$printed" = "0: hello" ] || fail "the client's program printed: $printed"
! grep -E '^name = "(actix|raft|casbin|memberlist|object_store)"' "$work/program/Cargo.lock" || fail "the client depends on the server"

cargo package --workspace --exclude duramen-sim --exclude duramen-protogen --exclude duramen-benches --locked
echo "crates: ok"
