# shellcheck shell=bash
# Installs the tools of .ci/deploy, .ci/kubernetes, .ci/dns, .ci/listeners, .ci/prometheus and .ci/testcontainers, as root of a Debian
# with micromamba. They source it in the root of the repository.
tools=$PWD/target/tools/deploy
export CHECKPOINT_DISABLE=1 PYTHONDONTWRITEBYTECODE=1

debian() { # PACKAGE…
  dpkg -s "$@" >/dev/null 2>&1 ||
    { apt-get update -qq && apt-get install -y -qq --no-install-recommends "$@"; } >/dev/null
}

conda() { # DIRECTORY PACKAGE…
  if [ "$(cat "$tools/$1/installed" 2>/dev/null)" != "$*" ]; then
    type -P micromamba >/dev/null || { echo "install micromamba: it fetches ${*:2}" >&2; exit 1; }
    rm -rf "${tools:?}/$1"
    micromamba create -q -y -p "$tools/$1" -c conda-forge "${@:2}"
    echo "$*" >"$tools/$1/installed"
  fi
  PATH=$tools/$1/bin:$PATH
}

recipe_tools() {
  debian iproute2
  conda recipes kubernetes-helm=4.2.0 actionlint=1.7.12 shellcheck=0.11.0 terraform=1.15.5 \
    terraform-provider-aws=6.46.0 terraform-provider-tls=4.3.0 terraform-provider-random=3.9.0
  export TERRAFORM_PLUGINS=$tools/recipes/plugins
  python_tools
}

python_tools() {
  [ -x "$tools/python/bin/pip" ] || python3 -m venv "$tools/python" ||
    { debian python3-venv && python3 -m venv "$tools/python"; }
  PATH=$tools/python/bin:$PATH
  pip install -q --no-compile --disable-pip-version-check -r tests/external/deploy/requirements.txt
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

# Runs a command with a network, mounts and processes of its own: it reaches nothing, and leaves nothing behind.
isolated() {
  # shellcheck disable=SC2016
  unshare --net --mount --pid --fork --kill-child --mount-proc \
    sh -c 'mount -t tmpfs run /run && ip link set lo up && exec "$@"' sh "$@"
}
