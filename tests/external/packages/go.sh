# shellcheck shell=bash
# Installs clients/go in a project outside the checkout as docs/build/packages.md says. There the page's test and the
# tests of the folder go pass with franz-go, and kill -9 of the test runner leaves no node and no directory.
# usage: .ci/check go [ARGUMENTS OF go test]
source tests/external/packages/runner.sh
find_program
go_tool
export CGO_ENABLED=0

go -C clients/go vet .
GOOS=darwin GOARCH=arm64 go -C clients/go vet .

mkdir -p "$work"/{bin,tmp,duramen/clients}
cp "$duramen" "$work/bin/duramen"
cp -R clients/go "$work/duramen/clients"
cp -R tests/external/packages/go "$work/project"
cd "$work/project"
export PATH=$work/bin:$PATH
manual Go go >orders_test.go
manual Go sh >"$work/install"
go mod edit -droprequire duramen/duramentest -dropreplace duramen/duramentest
bash -e "$work/install"
rm -r "$work/duramen"
go vet .

TMPDIR=$work/tmp go test -count=1 -timeout=5m -v "$@" .
[ -z "$(directories)" ] || fail "the tests have left $(directories)"
for victim in process group; do leaves_nothing "$victim" go test -count=1 -run TestHoldsNodesUntilKilled .; done
echo "go: ok"
