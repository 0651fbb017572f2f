# shellcheck shell=bash
# The functions that all checks share. `.ci/check` runs each script in the root of the repository, and the script begins
# by sourcing this file.
set -euo pipefail

root=$PWD
tools=$root/target/tools
mkdir -p "$tools"

# Ends the check with a message, after the last lines of the node's log if it has started a node.
fail() {
  [ ! -f "${node_log:-}" ] || tail -n 20 "$node_log" >&2
  echo "${CHECK_NAME:-$0}: $*" >&2
  exit 1
}

# Sets $duramen to the program under test: the one that CHECK_PROGRAM names, or else a fresh release build.
find_program() {
  [ -n "${CHECK_PROGRAM:-}" ] || cargo build --release --locked
  duramen=${CHECK_PROGRAM:-$root/target/release/duramen}
}

# Builds the benchmarks of benches/node, and sets $bench to their program.
# shellcheck disable=SC2034
build_bench() {
  cargo build --release --locked -p duramen-benches --example bench
  bench=$root/target/release/examples/bench
}

# Like find_program, but by default makes a release, and takes its static program.
find_static_program() {
  [ -n "${CHECK_PROGRAM:-}" ] || deploy/release
  duramen=${CHECK_PROGRAM:-$root/target/dist/duramen}
}

# Unpacks and builds an earlier release in target/released/COMMIT, unless that was done before.
build_release() { # COMMIT
  local checkout=$root/target/released/$1
  [ ! -x "$checkout/target/release/duramen" ] || return 0
  mkdir -p "$checkout"
  git archive "$1" | tar -x -C "$checkout"
  cargo build --release --locked --manifest-path "$checkout/Cargo.toml"
}

# Keeps the caller's settings and addresses away from the nodes and commands of a check.
unset_duramen_variables() {
  local variable
  for variable in $(compgen -v DURAMEN_); do unset "$variable"; done
}

# Runs a command with a network, mounts and processes of its own: it reaches nothing, and leaves nothing behind.
isolated() {
  # shellcheck disable=SC2016
  unshare --net --mount --pid --fork --kill-child --mount-proc \
    sh -c 'mount -t tmpfs run /run && ip link set lo up && exec "$@"' sh "$@"
}

# Like `isolated`, for a command that runs containers. It starts in an empty directory.
sandboxed() {
  debian aardvark-dns binutils catatonit iproute2 iptables netavark podman runc
  bash "$root/tests/external/deploy/sandbox.sh" "$@"
}

# --- A temporary directory, and one node ---

# Sets $work to a temporary directory. When the script exits, that is removed, and a node that still runs is killed.
make_work_directory() {
  work=$(mktemp -d)
  node_log=$work/node.log
  node=
  trap clean_up EXIT
}

clean_up() {
  [ -z "$node" ] || kill -9 "$node" 2>/dev/null || true
  rm -rf "$work"
}

# Starts a node on free ports, and waits until it is ready. Unlike a node of `serve --temporary`, it has the settings
# that users run with, and can have an object store.
start_node() { # DATA-DIRECTORY
  rm -f "$1/ports.json"
  "$duramen" serve --data-dir "$1" --{rpc,http,gossip,kafka}-addr=127.0.0.1:0 2>>"$node_log" &
  node=$!
  await_node "$1"
}

# Waits until the process $node is ready, and sets $rpc, $http and $kafka to its addresses.
# shellcheck disable=SC2034
await_node() { # DATA-DIRECTORY
  local seconds_max=${NODE_START_SECONDS_MAX:-10}
  local deadline=$((SECONDS + seconds_max))
  until [ -f "$1/ports.json" ]; do
    kill -0 "$node" 2>/dev/null || fail "the node exited before it was ready"
    [ "$SECONDS" -le "$deadline" ] || fail "the node was not ready within $seconds_max s"
    sleep 0.01
  done
  rpc=$(node_address "$1" rpc)
  http=$(node_address "$1" http)
  kafka=$(node_address "$1" kafka)
  [ -n "$rpc" ] || fail "ports.json lacks the address for gRPC: $(cat "$1/ports.json")"
}

node_address() { # DATA-DIRECTORY PORT-NAME
  sed -n "s/.*\"$2\" *: *\"\([^\"]*\)\".*/\1/p" "$1/ports.json"
}

stop_node() {
  kill -TERM "$node"
  wait "$node" || fail "exit code $? after SIGTERM"
  node=
}

# --- Tools. Debian's packages need root; all others are installed below target/tools. ---

apt_install() { # ARGUMENT…
  { apt-get update -qq && apt-get install -y -qq "$@"; } >/dev/null || fail "cannot install, as root of a Debian: $*"
}

# Installs the packages unless the program is in PATH. By default the package has the program's name.
need_program() { # PROGRAM [PACKAGE…]
  local providers=("${@:2}")
  type -P "$1" >/dev/null || apt_install "${providers[@]:-$1}"
}

debian() { # PACKAGE…
  dpkg -s "$@" >/dev/null 2>&1 || apt_install --no-install-recommends "$@"
}

# Builds $tools/debian-NAME.tar, a root file system with Debian's essential packages and the given ones.
debian_root() { # NAME [PACKAGE,…]
  local archive=$tools/debian-$1.tar
  [ ! -f "$archive" ] || return 0
  debian mmdebstrap
  unshare --mount mmdebstrap --quiet --variant=essential ${2:+"--include=$2"} --format=tar \
    --dpkgopt='path-exclude=/usr/share/'{doc,locale,man}'/*' bookworm "$archive.new"
  mv "$archive.new" "$archive"
}

# Installs packages of conda-forge, and puts their programs into PATH.
conda() { # DIRECTORY PACKAGE…
  if [ "$(cat "$tools/$1/installed" 2>/dev/null)" != "$*" ]; then
    type -P micromamba >/dev/null || fail "install micromamba: it fetches ${*:2}"
    rm -rf "${tools:?}/$1"
    micromamba create -q -y -p "$tools/$1" -c conda-forge "${@:2}"
    echo "$*" >"$tools/$1/installed"
  fi
  PATH=$tools/$1/bin:$PATH
}

# Makes a virtual environment of $PYTHON (default: python3) unless it exists, and installs packages in it. A check needs
# one of its own only to show that something works without the packages of `python_tools`.
python_environment() { # DIRECTORY ARGUMENT-OF-PIP-INSTALL…
  if [ ! -x "$1/bin/pip" ]; then
    "${PYTHON:-python3}" -c 'import ensurepip' 2>/dev/null || apt_install python3-venv
    "${PYTHON:-python3}" -m venv "$1"
  fi
  "$1/bin/pip" install --quiet "${@:2}"
}

# Puts the shared environment into PATH: `python` with all clients, the linters, and the tools of requirements.txt.
python_tools() {
  local version
  version=$("${PYTHON:-python3}" -c 'import platform; print(platform.python_version())')
  python_environment "$tools/python-$version" -r "$root/tests/external/requirements.txt"
  PATH=$tools/python-$version/bin:$PATH
}

go_tool() { type -P go >/dev/null || conda go go-nocgo=1.26; }

node_tool() { type -P node npm >/dev/null || conda node nodejs=22; }

# Maven's downloads stay in $maven_repository. The options keep its short runs small and quick.
maven_tool() {
  type -P javac mvn >/dev/null || apt_install default-jdk-headless maven
  maven_repository=$tools/maven
  java_options=(-XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Xmx384m)
  export MAVEN_OPTS="${java_options[*]} -Dmaven.repo.local=$maven_repository"
}

# Copies the dependencies of a Maven project into a directory.
copy_jars() { # PROJECT DIRECTORY [ARGUMENT-OF-MAVEN…]
  mvn -q -B -f "$1/pom.xml" dependency:copy-dependencies -DoutputDirectory="$2" "${@:3}"
}

# Copies a JavaScript project into a directory, installs its dependencies there, and runs its linter and type checker.
install_javascript() { # PROJECT DIRECTORY [ARGUMENT-OF-NPM-CI…]
  copy_project "$1" "$2"
  (cd "$2" && npm ci --silent "${@:3}" && npm run --silent check)
}

copy_project() { # PROJECT DIRECTORY
  mkdir -p "$2"
  tar -C "$1" --exclude node_modules -c . | tar -C "$2" -x
}

# Helm, Terraform and kubernetes-validate.
recipe_tools() {
  debian iproute2
  conda recipes kubernetes-helm=4.2.0 terraform=1.15.5 \
    terraform-provider-aws=6.46.0 terraform-provider-tls=4.3.0 terraform-provider-random=3.9.0
  export TERRAFORM_PLUGINS=$tools/recipes/plugins CHECKPOINT_DISABLE=1
  python_tools
}

# Debian's prometheus and promtool. They are only unpacked, since an installation would start a server.
prometheus_tools() {
  [ -x "$tools/prometheus/usr/bin/promtool" ] || (
    mkdir -p "$tools/prometheus" && cd "$tools/prometheus" && apt-get update -qq &&
      apt-get download -qq -o APT::Sandbox::User=root '?or(?exact-name(prometheus),?exact-name(promtool))' &&
      for package in ./*.deb; do dpkg -x "$package" . && rm "$package"; done
  )
  PATH=$tools/prometheus/usr/bin:$PATH
}

compose_tool() { conda compose docker-compose=5.5.1; }
