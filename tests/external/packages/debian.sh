# shellcheck shell=bash
# Runs deploy/release, and checks what it makes in target/dist: the program alone in a directory, as an ordinary user,
# and the Debian package, which is installed on this machine, started as its unit starts it, upgraded with its data, and
# removed. As root of a Debian that has no duramen. usage: .ci/check package [PREVIOUS.deb]
source tests/external/lib.sh
deploy/release
dist=$root/target/dist
make_work_directory

# As in a container from scratch: the smoke check types `duramen` in a directory, which becomes the whole file system.
cat >"$work/alone" <<EOF
#!/bin/sh
[ -e duramen ] || { cp $dist/duramen . && chown -R 65532:65532 .; }
exec chroot --userspec=65532:65532 . /duramen "\$@"
EOF
chmod +x "$work/alone"
CHECK_PROGRAM=$work/alone .ci/check smoke

commit=${DURAMEN_COMMIT:-$(git rev-parse --short=12 HEAD 2>/dev/null || echo unknown)}
[[ $("$dist/duramen" version) = *"(commit $commit,"* ]] || fail "the program does not name its commit, $commit"

# The program loads none of the machine's name service modules. This one would end it.
mkdir -p "$work/root/"{etc,lib}
cc -shared -nostdlib -fPIC -x c -o "$work/root/lib/libnss_fatal.so.2" - \
  <<<'__attribute__((constructor)) void fatal(void) { __builtin_trap(); }'
printf '%s: fatal files\n' hosts passwd >"$work/root/etc/nsswitch.conf"
echo '127.0.0.1 node.example' >"$work/root/etc/hosts"
cp "$dist/duramen" "$work/root"
inside() { env -u HOME unshare --net chroot "$work/root" /duramen "$@" 2>&1; }
[[ $(inside health --addr node.example:1) = *'Network is unreachable'* ]] || fail "looking up a host fails"
inside config check >/dev/null || fail "looking up the home directory fails"

# From the archive to the first record.
mkdir "$work/first" && cd "$work/first"
began=$(date +%s%3N)
tar -xzf "$dist"/*.tar.gz --strip-components 1
./duramen serve --{rpc,http,gossip,kafka}-addr=127.0.0.1:0 2>>"$node_log" &
node=$!
NODE_START_SECONDS_MAX=30 await_node duramen-data
./duramen produce log first --addr "$rpc" 2>/dev/null
echo "unpacked, started, and a record stored: $(($(date +%s%3N) - began)) ms; the program has $(stat -c %s duramen) bytes"
stop_node
cd "$OLDPWD"

# The Debian package.
! dpkg -s duramen >/dev/null 2>&1 || fail "a package duramen is installed on this machine already"
leave() {
  [ -z "$node" ] || kill -9 "$node" 2>/dev/null || true
  dpkg --purge duramen >/dev/null 2>&1 || true
  rm -rf "$work" /var/lib/duramen
}
trap leave EXIT
need_program adduser

start() {
  local unit command
  unit=$(dpkg -L duramen | grep '/duramen.service$') command=$(sed -n 's/^ExecStart=//p' "$unit")
  install -d -o duramen -g duramen -m 700 /var/lib/duramen # as StateDirectory= does
  rm -f /var/lib/duramen/ports.json
  # Free ports, as others may use this machine. The command itself is the unit's, word by word.
  # shellcheck disable=SC2086
  DURAMEN_RPC_ADDR=127.0.0.1:0 DURAMEN_HTTP_ADDR=127.0.0.1:0 DURAMEN_GOSSIP_ADDR=127.0.0.1:0 \
    setpriv --reuid duramen --regid duramen --init-groups $command 2>>"$node_log" &
  node=$!
  await_node /var/lib/duramen
  export DURAMEN_ADDR=$rpc
}

current=$(echo "$dist"/*.deb)
dpkg -i "${1:-$current}" >/dev/null || fail "the package cannot be installed"
[ $# -gt 0 ] || [ ! -L /etc/systemd/system/multi-user.target.wants/duramen.service ] ||
  fail "the package starts a node before it is configured"
start
duramen produce log 'before the upgrade' 2>/dev/null
stop_node
dpkg -i "$current" >/dev/null || fail "the package cannot be upgraded"
start
timeout 30 duramen cluster health --exit-when-healthy >/dev/null || fail "the node is not healthy"
[ "$(duramen consume log)" = 'before the upgrade' ] || fail "the record is gone after the upgrade"
getservers -addr "$DURAMEN_ADDR" | grep 'is_leader:true' >/dev/null || fail "getservers -addr"
dpkg -L duramen | grep '/man1/duramen.1' >/dev/null || fail "no manual page"
stop_node
dpkg --purge duramen >/dev/null || fail "the package cannot be removed"
[ ! -e /usr/bin/duramen ] && [ -d /var/lib/duramen ] || fail "removing it left the program, or took the data"
echo "package: ok"
