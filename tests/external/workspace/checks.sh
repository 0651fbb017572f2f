# shellcheck shell=bash
# The short checks of the Cargo workspace. The first argument names the function.
source tests/external/lib.sh

check_toolchain() {
  # rust-toolchain.toml names the version and its components; this installs what is missing.
  rustup show active-toolchain || rustup toolchain install
  cargo fmt --version
  cargo clippy --version
  cargo fetch --locked --quiet
}

# Every proto file compiles with protoc, as users of other languages compile it, and names a Go package.
# The build itself uses protox, which lets more pass.
check_protos() {
  local file count=0
  need_program protoc protobuf-compiler
  make_work_directory
  while IFS= read -r file; do
    # One by one, since users take only the file that they need.
    protoc -I proto --python_out="$work" "$file"
    grep -q '^option go_package = ' "$file" || fail "$file has no go_package, so protoc-gen-go refuses it"
    count=$((count + 1))
  done < <(find proto -name '*.proto' | sort)
  [ "$count" -gt 0 ] || fail "there are no proto files below proto/"
  echo "$count proto files compile with $(protoc --version)"
  cargo run --locked --quiet -p duramen-protogen --example generate -- --check
}

check_dependencies() {
  PATH=$tools/deny/bin:$PATH
  type -P cargo-deny >/dev/null ||
    micromamba create -q -y -p "$tools/deny" -c conda-forge cargo-deny=0.19.0 ||
    cargo install cargo-deny --debug --locked --version 0.20.2 --root "$tools/deny"
  # cargo-deny also reads the crates that only other platforms build with.
  cargo fetch --locked --quiet
  cargo deny --offline check bans licenses sources
}

# Type-checks the code that a release build compiles. Selecting no test or example leaves out the features that only
# tests enable, such as `injected-bugs`. Cargo.toml fixes the debug assertions of all dependencies, so those that have
# the same features as for clippy are not checked again.
check_release_types() {
  cargo check --locked --config profile.dev.debug-assertions=false
}

check_release() {
  cargo build --release --locked
  CHECK_PROGRAM=target/release/duramen .ci/check smoke
}

check_documentation() {
  # With an example, dependencies have the same features as for clippy, and are not checked again.
  RUSTDOCFLAGS="-D warnings" cargo doc --lib --example select --no-deps --locked
}

# The tests use openssl, kill, curl and strace, and cut links between nodes in network namespaces.
test_programs() {
  type -P openssl kill curl strace ip iptables mkfs.btrfs >/dev/null ||
    apt_install openssl procps curl strace iproute2 iptables btrfs-progs
}

check_tests() { # [ARGUMENT-OF-CARGO-TEST…]
  local log=target/checks/tests.log
  test_programs
  mkdir -p target/checks
  # A failed test prints hundreds of its nodes' messages, and other tests inject panics. The panic of each failed test's
  # own thread is therefore repeated at the end.
  cargo test --locked --no-fail-fast "$@" 2>&1 | tee $log || {
    sed -n "s/^test \\(.*\\) \\.\\.\\. FAILED$/thread '\\1'/p" $log | grep -a -A8 -F -f - $log | cut -c1-500 | tail -n 60
    exit 101
  }
}

check_faults_gate() {
  test_programs
  cargo test --locked --test faults -- --gate
}

check_faults() { # SCENARIO…
  test_programs
  find_program
  DURAMEN_FAULTS_EXE=$duramen cargo test --locked --profile simulation --test faults -- "$@" --full
}

check_hostile() { # [ARGUMENT…]
  find_program
  DURAMEN_HOSTILE_EXE=$duramen cargo test --locked --profile simulation --test hostile -- --seconds 60 "$@"
}

check_benches() {
  [ -n "${CHECK_PROGRAM:-}" ] || cargo build --locked
  cargo test --locked -p duramen-benches --example bench -- --test-threads 1
}

check_bucket() {
  cargo test --locked -p duramen-store --no-run
  tests/external/store/seaweed.py cargo test --locked -p duramen-store -- --ignored
}

# On macOS, 127.0.0.1 is the only loopback address. The tests cover both kinds of cluster: in process, and of binaries.
check_one_loopback() {
  debian iproute2
  cargo test --locked --test it --no-run
  # shellcheck disable=SC2016
  isolated sh -c 'ip address del 127.0.0.1/8 dev lo && ip address add 127.0.0.1/32 dev lo && exec "$@"' sh \
    cargo test --locked --offline --test it -- cluster::failover:: upgrade::growth::
}

check_stalled_disks() {
  cargo test --locked --profile simulation --test sim -- --regression one-disk-stalls --seeds 1-20
  cargo test --locked --profile simulation --test sim -- --regression all-disks-stall --seeds 2-6
}

check_power_cuts_xfs() {
  debian xfsprogs
  POWER_CUT_FILE_SYSTEM=xfs .ci/check power-cuts
}

"$@"
