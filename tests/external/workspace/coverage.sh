# shellcheck shell=bash
# Runs the tests, and prints for each crate how many of its lines they execute. Unit tests in a crate's own files count
# as its lines. A node that a test kills reports nothing, and the other checks are not run.
# usage: .ci/check coverage [ARGUMENTS OF cargo test…]    Installs cargo-llvm-cov below target/tools. Needs 10 GB of disk.
source tests/external/lib.sh
export PATH=$PATH:$tools/coverage/bin
# A test that this machine does not allow only lowers the coverage.
unset SKIPS_FAIL
rustup component add llvm-tools
command -v cargo-llvm-cov >/dev/null || cargo install cargo-llvm-cov --debug --locked --version 0.9.4 --root "$tools/coverage"
# The tests start thousands of processes, which share these files.
export LLVM_PROFILE_FILE_NAME=duramen-%4m.profraw
status=0
cargo llvm-cov --locked --workspace --no-fail-fast --no-report "$@" || status=$?
cargo llvm-cov report --lcov --summary-only --package 'duramen*' | awk -F: -v root="$PWD/" '
  $1 == "SF" { split(substr($2, length(root) + 1), path, "/"); crate = path[1] == "crates" || path[2] ~ /^(actors|log)$/ ? "duramen-" path[2] : "duramen" }
  $1 == "LF" { lines[crate] += $2; lines["total"] += $2 }
  $1 == "LH" { hit[crate] += $2; hit["total"] += $2 }
  END {
    for (crate in lines) printf "%-20s %5.1f %% of %6d lines\n", crate, 100 * hit[crate] / lines[crate], lines[crate] | "sort"
  }'
cargo llvm-cov clean --profraw-only
exit $status
