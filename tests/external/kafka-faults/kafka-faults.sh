# shellcheck shell=bash
# Faults on request, with real clients. After a lost answer, an idempotent producer of Java, librdkafka and franz-go has
# stored its record once, and a plain one twice. A node that was not started for faults rejects them by gRPC and HTTP.
# The tests that docs/build/faults.md shows pass, and fail without their faults.
# Uses the clients' versions of tests/external/kafka-clients. Needs Go, and Java with Maven.
source tests/external/lib.sh
here=$root/tests/external/kafka-faults
clients=$root/tests/external/kafka-clients
installed=$tools/kafka-faults
find_program
unset_duramen_variables
make_work_directory

python_tools
# pip builds in the package's folder.
cp -r clients/python "$work/source"
pip install --quiet --no-index --no-build-isolation --target "$work/package" "$work/source"
export PYTHONPATH=$work/package
(cd "$clients/go" && go vet "$here/produce.go" && go build -o "$installed/produce" "$here/produce.go")
copy_jars "$clients/java" "$installed/java" -DincludeArtifactIds=kafka-clients,slf4j-api,slf4j-simple
javac -Xlint:all -Werror -cp "$installed/java/*" -d "$installed/classes" "$here/Produce.java"

python "$here/lost_answers.py" "$duramen" "$installed"

mkdir "$work/bin" && ln -s "$duramen" "$work/bin/duramen"
PATH=$work/bin:$PATH
awk '/^```/ { on = $0 == "```python"; if (on) print "\n"; next } on' docs/build/faults.md >"$work/test_faults.py"
cd "$work"
ruff check -q --no-cache --line-length 120 test_faults.py
timeout 300 pytest -q test_faults.py | tee passed
grep -q '^3 passed' passed || fail "docs/build/faults.md does not have three tests"
cat >conftest.py <<'END'
from duramen.testing import Cluster

Cluster.add_fault = lambda *_, **__: None
END
[[ $(timeout 300 pytest -q test_faults.py 2>/dev/null | tail -n 1) == '3 failed in'* ]] || fail "a test passes without its fault"
echo "kafka-faults: ok"
