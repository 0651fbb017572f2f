# shellcheck shell=bash
# Runs the programs of this folder in namespaces of their own, which needs root. The first argument names the function.
source tests/external/lib.sh
here=$root/tests/external/containers

# Runs the Compose files on Podman. compose.py lists the steps.
check_compose() { # [STEP…]
  debian kcat
  compose_tool
  sandboxed python3 "$here/compose.py" "$duramen" "$@"
}

# Lets the Kafka modules of Testcontainers for Java, Go, Python and Node start the image of deploy/container/kafka, and
# uses each with kcat. The engine is Podman.
# Needs Go, and Java with Maven. The program must run on Debian 12.
check_testcontainers() { # [MODULE…]
  local installed=$tools/containers
  debian curl kcat
  conda node nodejs=24.16.0
  mkdir -p "$installed"

  # Debian's essential packages, all of which the image's base has too.
  debian_root essential
  (cd "$here/go" && go vet ./... && go build -o "$installed/go/start" .)
  install_javascript "$here/js" "$installed/js" --ignore-scripts
  copy_jars "$here/java" "$installed/java"
  javac -Xlint:all,-classfile -Werror -cp "$installed/java/*" -d "$installed/classes" "$here/java/Start.java"

  sandboxed python3 "$here/modules.py" "$duramen" "$tools/debian-essential.tar" "$installed" "$@"
}

find_static_program
python_tools
"$@"
echo "$CHECK_NAME: ok"
