# shellcheck shell=bash
# Upgrades a cluster node by node under load, from a released version to the program under test, with nodes that go back
# meanwhile; nothing acknowledged may be lost. First with the checks of tests/faults, then with TLS, access control and
# every service that the release has (this folder). Builds the released version from this repository's history, unless
# DURAMEN_RELEASED names its program. Needs Java with Maven.
# usage: .ci/check upgrade [COMMIT]    (default: the previous release)
source tests/external/lib.sh
commit=${1:-e4ea3f02}

find_program
python_tools
copy_jars tests/external/kafka-clients/java "$tools/kafka-clients/java"

if [ -z "${DURAMEN_RELEASED:-}" ]; then
  build_release "$commit"
  export DURAMEN_RELEASED=$root/target/released/$commit/target/release/duramen
fi
DURAMEN_FAULTS_EXE=$duramen cargo test --locked --profile simulation --test faults -- rolling-upgrade
PYTHONPATH=tests/external/kafka-clients:tests/external/trials \
  timeout 1200 python -u -m upgrade "$DURAMEN_RELEASED" "$duramen"
