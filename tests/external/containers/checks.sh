# shellcheck shell=bash
# Runs the programs of this folder in namespaces of their own, which needs root. The first argument names the function.
source tests/external/lib.sh
here=$root/tests/external/containers

# Runs the nodes of the compose files, with their two listeners, for a client in another network namespace and one behind
# port mappings, while leaders are killed and stopped. Each client must read every record once.
check_listeners() {
  debian iproute2 kcat socat
  compose_tool
  PYTHONPATH=$root/tests/external/deploy isolated python3 "$here/listeners.py" "$duramen"
}

# Lets the Kafka modules of Testcontainers for Java, Go, Python and Node start the image of deploy/container/kafka, and
# uses each with kcat. It needs no container engine: engine.py runs the image's root in bubblewrap.
# Needs Go, and Java with Maven. The program must run on Debian 12.
check_testcontainers() { # [MODULE…]
  local installed=$tools/containers
  debian bubblewrap curl iproute2 kcat mmdebstrap socat
  conda node nodejs=24.16.0
  mkdir -p "$installed"

  # Debian's essential packages, all of which the image's base has too.
  if [ ! -d "$installed/debian" ]; then
    rm -rf "$installed/debian.new"
    unshare --mount mmdebstrap --quiet --variant=essential --dpkgopt='path-exclude=/usr/share/'{doc,locale,man}'/*' \
      bookworm "$installed/debian.new"
    mv "$installed/debian.new" "$installed/debian"
  fi
  (cd "$here/go" && go vet ./... && go build -o "$installed/go/start" .)
  install_javascript "$here/js" "$installed/js" --ignore-scripts
  copy_jars "$here/java" "$installed/java"
  javac -Xlint:all,-classfile -Werror -cp "$installed/java/*" -d "$installed/classes" "$here/java/Start.java"

  PYTHONPATH=$root/tests/external/deploy isolated python3 "$here/modules.py" "$duramen" "$installed" "$@"
}

find_program
python_tools
"$@"
echo "$CHECK_NAME: ok"
