# shellcheck shell=bash
# Upgrades a cluster node by node under load, from a released version to the program under test, with nodes that go back
# meanwhile; nothing acknowledged may be lost. First with the checks of tests/faults, then with TLS, access control and
# every service that the release has (this folder). Builds the released version from this repository's history, unless
# DURAMEN_RELEASED names its program. Needs Java with Maven.
# usage: .ci/check upgrade [COMMIT]    (default: each released version in turn)
source tests/external/lib.sh
releases=(c6aee65 3a22a1c 765f2046 f550718c f19a2a9d)
[ $# = 0 ] || releases=("$1")

find_program
python_tools
copy_jars tests/external/kafka-clients/java "$tools/kafka-clients/java"

upgrade_from() { # RELEASED-PROGRAM
  echo "from $1"
  DURAMEN_RELEASED=$1 DURAMEN_FAULTS_EXE=$duramen \
    cargo test --locked --profile simulation --test faults -- rolling-upgrade
  DURAMEN_RELEASED=$1 PYTHONPATH=tests/external/kafka-clients:tests/external/trials \
    timeout 1200 python -u -m upgrade "$1" "$duramen"
}

if [ -n "${DURAMEN_RELEASED:-}" ]; then
  upgrade_from "$DURAMEN_RELEASED"
  exit
fi
for commit in "${releases[@]}"; do
  build_release "$commit"
  upgrade_from "$root/target/released/$commit/target/release/duramen"
done
