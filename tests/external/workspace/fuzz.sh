# shellcheck shell=bash
# Fuzzes one target, or each in turn, starting from the kept inputs. Inputs that crash are left in fuzz/artifacts.
# usage: .ci/check fuzz [--list | TARGET [SECONDS]]    The default time for a target is FUZZ_SECONDS, or 60.
source tests/external/lib.sh
PATH=$PATH:$tools/bin
type -P cargo-fuzz >/dev/null || cargo install cargo-fuzz --debug --locked --version 0.13.2 --root "$tools"

if [ "${1:-}" = --list ]; then
  cargo fuzz list
  exit
fi

targets=${1:-$(cargo fuzz list)}
seconds=${2:-${FUZZ_SECONDS:-60}}
# The pinned toolchain has the address sanitizer's runtime, but its flag is unstable.
export RUSTC_BOOTSTRAP=1
failed=()
for target in $targets; do
  # libFuzzer writes new inputs to the first folder, which is not kept.
  mkdir -p "fuzz/target/corpus/$target"
  # The limit for one allocation allows zstd's window, which has at most 128 MiB.
  cargo fuzz run "$target" "fuzz/target/corpus/$target" "fuzz/corpus/$target" -- \
    -max_total_time="$seconds" -max_len=4096 -timeout=20 -rss_limit_mb=2048 -malloc_limit_mb=256 \
    -print_final_stats=1 || failed+=("$target")
done
[ "${#failed[@]}" = 0 ] || fail "these targets failed: ${failed[*]}"
