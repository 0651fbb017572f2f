# shellcheck shell=bash
# Wraps the program in a wheel, installs that in an empty environment outside the checkout, and runs the tests of
# README.md, docs/build/packages.md and the folder python there, with nothing in PATH.
# usage: .ci/check wheel [ARGUMENTS OF pytest]    PYTHON names another Python.
source tests/external/lib.sh
tests=$root/tests/external/packages/python
find_program
make_work_directory
python_environment "$work/env" -r "$tests/requirements.txt"
python_tools
uv=$(type -P uv)

python deploy/packages/wheel "$duramen" "linux-$(uname -m | sed s/aarch64/arm64/)" "$work/packages" >/dev/null
mkdir "$work/"{tmp,readme,tests}
cp "$tests"/*.{py,toml} "$work/tests"
first_block() { awk '/^```python$/ { on = 1; next } on && /^```/ { exit } on' "$1"; }
first_block README.md >"$work/readme/test_readme.py"
first_block docs/build/packages.md >"$work/tests/test_manual.py"
alone() {
  timeout 600 env -i PATH=/nowhere HOME="$work" TMPDIR="$work/tmp" PIP_DISABLE_PIP_VERSION_CHECK=1 \
    WHEEL_SCRIPT="$root/deploy/packages/wheel" UV="$uv" PACKAGES="$work/packages" "$work/env/bin/$1" "${@:2}"
}

cd "$work/readme"
began=$(date +%s%3N)
alone pip install --quiet --no-index "$work"/packages/duramen_bin-*.whl
installed=$(date +%s%3N)
alone pytest -q --disable-warnings
passed=$(date +%s%3N)
seconds() { printf '%d.%d s' $(($1 / 1000)) $(($1 % 1000 / 100)); }
echo "from pip install to the README's passed test: $(seconds $((passed - began))), of which pip $(seconds $((installed - began)))"

cd "$work/tests"
alone pytest -q "$@"
! compgen -G "$work/tmp/duramen-*" || fail "these directories of nodes remain"

# With the types of the installed wheel, as its users get them.
mypy --strict --cache-dir "$tools/mypy" --python-executable "$work/env/bin/python" .
echo "wheel: ok"
