# shellcheck shell=bash
# Builds the wheel of clients/python, and runs the package's tests against that wheel, outside the checkout. They include
# the programs of docs/build/python.md. usage: .ci/check python [ARGUMENTS OF pytest]    PYTHON names another Python.
source tests/external/lib.sh
find_program
make_work_directory
# The package has no dependencies, so its tests get an environment with only the two tools that they run.
mapfile -t pins < <(grep -E '^(mypy|pytest)==' tests/external/requirements.txt)
python_environment "$work/env" --no-compile "${pins[@]}"
python_tools

pip wheel --quiet --no-index --no-build-isolation --wheel-dir "$work" ./clients/python
pip install --quiet --no-index --target "$work/installed" "$work"/duramen-*-py3-none-any.whl
cp -r clients/python/{tests,pyproject.toml} "$work"
cd "$work"
export PATH=$work/env/bin:$PATH PYTHONPATH=$work/installed
pytest -q tests --basetemp="$work/tmp" --duramen="$duramen" --manual="$root/docs/build/python.md" "$@"
echo "python: ok"
