# shellcheck shell=bash
# Wraps the program in npm packages, installs those in an empty project outside the checkout, and runs the tests of
# docs/build/packages.md and of the folder javascript there, without duramen in PATH. Needs Python 3.10 or later.
# usage: .ci/check npm [ARGUMENTS OF vitest]
source tests/external/lib.sh
find_program
node_tool
make_work_directory

deploy/packages/npm "$duramen" "linux-$(uname -m | sed s/aarch64/arm64/)" "$work/packages" >/dev/null
copy_project tests/external/packages/javascript "$work/project"
cd "$work/project"
awk '/^```js$/ { on = 1; next } on && /^```/ { exit } on' "$root/docs/build/packages.md" >manual.test.js
npm ci --silent --prefer-offline
npm install --silent --offline --save-dev "$work"/packages/duramen-[0-9]*.tgz
npm run --silent check

mkdir "$work/"{bin,tmp}
for program in node npm npx sh; do ln -s "$(type -P $program)" "$work/bin"; done
timeout 900 env -i PATH="$work/bin" HOME="$work" TMPDIR="$work/tmp" NO_COLOR=1 npm_config_update_notifier=false \
  PYTHON="$(python3 -c 'import sys; print(sys.executable)')" NPM_SCRIPT="$root/deploy/packages/npm" \
  node node_modules/vitest/vitest.mjs run "$@"
! compgen -G "$work/tmp/duramen-*" || fail "these directories of nodes remain"
echo "npm: ok"
