# shellcheck shell=bash
# The linters and type checkers that need no program. The first argument names the function. Test clients in Go, Java and
# JavaScript are linted by the check that installs their dependencies.
source tests/external/lib.sh

lint_shell() {
  local scripts
  conda linters actionlint=1.7.12 shellcheck=0.11.0
  mapfile -t scripts < <(find tests/external -name node_modules -prune -o -name '*.sh' -print)
  shellcheck -x .ci/* "${scripts[@]}" \
    deploy/ci/rollout deploy/container/kafka/run deploy/packages/all deploy/terraform/aws/install
  actionlint deploy/ci/github-actions.yml deploy/ci/github-packages.yml
}

# Runs ruff with the settings of the folder.
ruff_in() { # FOLDER
  (cd "$1" && ruff check -q && ruff format -q --check) || fail "ruff rejects $1"
}

# Runs ruff and mypy with the settings of the folder.
ruff_and_mypy_in() { # FOLDER [ARGUMENT-OF-MYPY…]
  ruff_in "$1"
  (cd "$1" && mypy --no-error-summary "${@:2}") || fail "mypy rejects $1"
}

lint_python() {
  local folder
  python_tools
  for folder in tests/external/{containers,deploy,kafka-faults,manual,mcp,schema-clients,store,trials} \
    examples/models tools/site; do
    ruff_and_mypy_in "$folder" .
  done
  ruff_and_mypy_in tests/external/kafka-clients . ../../fixtures/clients.py
  ruff check -q --config tests/external/kafka-clients/pyproject.toml tests/fixtures/clients.py
  ruff_and_mypy_in clients/python
  ruff_and_mypy_in deploy/packages --strict --cache-dir "$root/target/mypy" --scripts-are-modules common.py wheel npm
  # These import code that is generated or installed first, so the checks `plugins` and `wheel` run mypy on them.
  ruff_in examples/plugins
  ruff_in tests/external/packages/python
}

lint_javascript() {
  node_tool
  make_work_directory
  install_javascript clients/javascript "$work" --prefer-offline
}

# The compiler's linter also checks the Javadoc. Warnings are errors.
lint_java() {
  maven_tool
  make_work_directory
  if grep -rnE --include='*.java' '^.{121}|[[:space:]]$' clients/java/src tests/external/packages/java; then
    fail "these lines have more than 120 characters, or end in a space"
  fi
  cp -R clients/java/{pom.xml,src} "$work"
  mvn -q -B -f "$work/pom.xml" compile
}

lint_go() {
  local unformatted
  go_tool
  unformatted=$(gofmt -l clients/go tests/external/packages/go)
  [ -z "$unformatted" ] || fail "run gofmt -w $unformatted"
  # With an empty cache, most of the time goes into compiling the standard library.
  CGO_ENABLED=0 GOGC=400 go -C clients/go vet -gcflags='all=-N -l -dwarf=false' .
}

"$@"
echo "$CHECK_NAME: ok"
