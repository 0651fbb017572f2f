# shellcheck shell=bash
# The schema registry's clients for Python, Go and JavaScript, against three nodes with TLS and passwords. Also checks
# the registry's verdicts with fastavro, times lookups, and has every client read the nested Protobuf messages that every
# other one writes. Needs Go and Node.js.
source tests/external/lib.sh
here=$root/tests/external/schema-clients
installed=$tools/schema-clients
find_program
python_tools

cd "$here/go"
unformatted=$(gofmt -l .)
[ -z "$unformatted" ] || fail "run gofmt -w $unformatted"
go vet ./...
go build -o "$installed/franz" .
go build -o "$installed/franz-indexes" ./indexes
cd "$root"
install_javascript "$here/js" "$installed/js"

PYTHONPATH=$root/tests/external/kafka-clients python "$here/trial.py" "$duramen" "$installed"
