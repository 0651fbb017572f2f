# shellcheck shell=bash
# Runs a program for arm64 under qemu-user: the smoke test, and data directories that releases for x86-64 wrote.
# CHECK_PROGRAM must be a program for arm64. The emulator does not reproduce that processor's weaker memory ordering.
source tests/external/lib.sh
target=aarch64-unknown-linux-gnu
debian gcc-aarch64-linux-gnu jq libc6-dev-arm64-cross qemu-user
if [ -z "${CHECK_PROGRAM:-}" ]; then
  conda rust-arm64 rust=1.94.0 rust-std-$target=1.94.0
  CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc CARGO_TARGET_X86_64_UNKNOWN_LINUX_GNU_LINKER=cc \
    cargo build --locked --ignore-rust-version --bin duramen --target $target --target-dir target/arm64
fi

make_work_directory
unset_duramen_variables
duramen=$work/duramen
cat >"$duramen" <<SCRIPT
#!/bin/sh
exec qemu-aarch64 -L /usr/aarch64-linux-gnu "${CHECK_PROGRAM:-$root/target/arm64/$target/debug/duramen}" "\$@"
SCRIPT
chmod +x "$duramen"
export NODE_START_SECONDS_MAX=120
CHECK_PROGRAM=$duramen .ci/check smoke

records() { jq -c '[.offset, .timestamp, .key, .key_base64, .value, .value_base64]'; }

for fixture in 0.1.0/killed 0.3.0/alone 0.4.0/alone 0.5.0/alone; do
  mkdir -p "$work/$fixture/store"
  cd "$work/$fixture"
  tar -xzf "$root/tests/fixtures/$fixture.tar.gz"
  DURAMEN_NODE_NAME=node-0 DURAMEN_STORE_URL=$PWD/store start_node n0
  for expected in expected/*-[0-9].jsonl; do
    partition=$(basename "$expected" .jsonl)
    "$duramen" consume "${partition%-*}" --partition "${partition##*-}" --format json --addr "$rpc" | records |
      cmp - <(records <"$expected") || fail "$fixture has other records in $partition"
  done
  stop_node
done
echo "arm64: ok"
