# shellcheck shell=bash
# Runs the programs of this folder. The first argument names the function. The checks install the clients and Apache Kafka
# below target/tools, and need Go, Node.js, and Java with Maven.
source tests/external/lib.sh
here=$root/tests/external/kafka-clients
installed=$tools/kafka-clients

# Sends the same requests to duramen and to Apache Kafka, and compares the responses field by field. Fails for a
# difference that the manual does not list.
check_answers() {
  cd "$here"
  python3 -m answers "$duramen" "$tools/kafka-apps"
}

# Applications that are built on Kafka, run against duramen.
check_apps() { # [streams|flink|connect|spring|migrate|same-offsets]…
  python_tools
  cd "$here"
  python -m apps "$duramen" "$tools/kafka-apps" "$@"
}

# Kafka's clients as their users run them, against one node and against three whose leader dies. Prints a line for each
# client and version. matrix.py names the trials.
check_clients() { # [TRIAL…] [CLIENT…] [1|3]
  need_program kcat
  python_tools
  # The release that distributions ship. As they do, replace its copy of six, which fails from Python 3.12 on.
  pip install --quiet --upgrade --target "$installed/old-python" kafka-python==2.0.2 six==1.17.0
  cp "$installed/old-python/six.py" "$installed/old-python/kafka/vendor/six.py"
  (cd "$here/go" && go vet ./... && go build -o "$installed/go/" ./...)
  install_javascript "$here/js" "$installed/js"
  copy_jars "$here/java" "$installed/java"
  python "$here/matrix.py" "$duramen" "$installed" "$@"
}

# Speed beside Apache Kafka, with and without its sync. Run it on a quiet machine; a round takes about twenty minutes.
check_compare() { # [ROUNDS [WORD…]]
  copy_jars "$here/java" "$installed/java" >&2
  (cd "$here/go" && gofmt -d load && go vet ./load && go build -o "$installed/go/" ./load)
  cd target
  python3 "$here/compare.py" "$duramen" "$installed/go/load" "$installed/java" "$@"
}

# CPU time per record beside an earlier build, in alternating rounds. Run it on a quiet machine.
check_compare_builds() { # BEFORE [ROUNDS [WORD…]]
  local before
  before=$(realpath "${1:?name the program to compare with}")
  (cd "$here/go" && go build -o "$installed/go/" ./load)
  cd target
  python3 "$here/compare_builds.py" "$duramen" "$installed/go/load" "$before" "${@:2}"
}

# franz-go's own tests of its client, with a fresh node of duramen in place of Kafka.
check_franz_go() { # [ARGUMENT-OF-GO-TEST…], such as -run TestGroupETL -v
  make_work_directory
  start_node "$work/data"
  # By default the tests write 500,000 records three times over, to a cluster of three.
  export KGO_SEEDS=$kafka KGO_TEST_RECORDS=${KGO_TEST_RECORDS:-50000} KGO_TEST_RF=1 KGO_LOG_LEVEL=none
  cd "$here/go"
  go test -count=1 -timeout=15m "$@" github.com/twmb/franz-go/pkg/kgo
}

# A consumer group of 20 members on three nodes while members, leaders and the coordinator are killed: with the classic
# protocol, then with group.protocol=consumer. Then it changes between the two while it runs.
check_groups() { # [SECONDS]
  python_tools
  copy_jars "$here/java" "$installed/java"
  python "$here/groups.py" "$duramen" "$@"
  python "$here/consumer_groups.py" "$duramen" "$installed/java" "$@"
  python "$here/protocol_change.py" "$duramen" "$installed/java"
}

# Java and librdkafka produce with tokens of a real Keycloak, which rotates its keys and then goes down.
check_keycloak() {
  local version=26.4.0
  debian iproute2
  python_tools
  copy_jars "$here/java" "$installed/java"
  if [ ! -d "$tools/keycloak-$version" ]; then
    # Maven's own `unpack` loses the files with long names.
    mvn -q -B dependency:copy -Dartifact=org.keycloak:keycloak-quarkus-dist:$version:tar.gz -DoutputDirectory="$tools"
    tar -xzf "$tools/keycloak-quarkus-dist-$version.tar.gz" -C "$tools"
    rm "$tools/keycloak-quarkus-dist-$version.tar.gz"
  fi
  isolated python "$here/keycloak.py" "$duramen" "$installed" "$tools/keycloak-$version"
}

# Java, librdkafka and franz-go clients that keep running while a majority is lost and recovered in place.
check_recovery() { # [CLIENT…]
  python_tools
  copy_jars "$here/java" "$installed/java"
  (cd "$here/go" && go build -o "$installed/go/" ./franz)
  python "$here/recovery.py" "$duramen" "$installed" "$@"
}

# Kafka's reassignment tool generates, throttles, lists, cancels and verifies a move under load.
check_reassign() {
  python_tools
  copy_jars "$here/java" "$installed/java"
  python "$here/reassign.py" "$duramen" "$installed"
}

# How long records wait during a rolling restart, with three of Kafka's clients. Run it on a quiet machine.
check_restarts() { # [WORD…]
  python_tools
  copy_jars "$here/java" "$installed/java"
  (cd "$here/go" && go build -o "$installed/go/" ./load)
  cd target
  python "$here/restarts.py" "$duramen" "$installed" "$@"
}

# Java, librdkafka and franz-go consumers that keep their own offsets read every new record after each kind of restore,
# and after `duramen recover`. restores.py names the kinds.
check_restores() { # [KIND…]
  python_tools
  copy_jars "$here/java" "$installed/java"
  (cd "$here/go" && go build -o "$installed/go/" ./franz)
  python "$here/restores.py" "$duramen" "$installed" "$@"
}

# Share groups: workers in Java, Spring, Go and Python must do the same on three nodes with TLS and passwords as on Apache
# Kafka. Also runs the manual's worker. `speed` compares the rates.
check_shares() { # [WORKER|manual|speed]…
  python_tools
  cd "$here"
  (cd go && go vet ./share && go build -o "$installed/go/" ./share)
  python -m shares "$duramen" "$tools" "$@"
}

find_program
"$@"
