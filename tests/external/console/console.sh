# shellcheck shell=bash
# The web console in Chromium, against fresh nodes; before that, its types and its style. Screenshots are left in
# target/console. usage: .ci/check console [ARGUMENTS OF playwright test]
source tests/external/lib.sh
find_program
for program in chromium npm; do
  type -P $program >/dev/null || debian $program
done
CHROMIUM=$(type -P chromium)
export BINARY=$duramen CHROMIUM
cd tests/external/console
npm ci --silent
npm run --silent check
npx playwright test "$@"
echo "console: ok"
