# shellcheck shell=bash
# The program and all its crates pass `cargo check` for macOS on arm64, without a warning. zig compiles the C of ring and
# zstd. Nothing is linked or run: that needs Apple's frameworks. Takes about eight minutes on 2 cores.
source tests/external/lib.sh
zig=$tools/macos
rustup target add aarch64-apple-darwin
if [ ! -x "$zig/cc" ]; then
  python3 -m pip install -q --root-user-action ignore --target "$zig" ziglang==0.13.0
  cat >"$zig/cc" <<'SCRIPT'
#!/usr/bin/env bash
# The crate cc names the target as clang does, and zig does not know that spelling.
flags=()
while (($#)); do
  case $1 in
    --target=* | -mmacosx-version-min=*) ;;
    -arch) shift ;;
    *) flags+=("$1") ;;
  esac
  shift
done
exec "$(dirname "$0")/ziglang/zig" cc -target aarch64-macos "${flags[@]}"
SCRIPT
  chmod +x "$zig/cc"
fi
export CC_aarch64_apple_darwin=$zig/cc AR_aarch64_apple_darwin="$zig/ziglang/zig ar"
export ZIG_GLOBAL_CACHE_DIR=$zig/cache CARGO_TARGET_AARCH64_APPLE_DARWIN_RUSTFLAGS="-D warnings"
cargo check --workspace --locked --target aarch64-apple-darwin
