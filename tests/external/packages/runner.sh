# shellcheck shell=bash
# The functions that maven.sh and go.sh share. It also makes their temporary directory, $work.
source tests/external/lib.sh

manual() { # HEADING KIND: prints the blocks of that kind in that section of docs/build/packages.md
  awk -v heading="## $1" -v fence="\`\`\`$2" '
    /^## / { inside = $0 == heading }
    $0 == "```" { on = 0 }
    on { print; found = 1 }
    inside && $0 == fence { on = 1 }
    END { exit !found }' "$root/docs/build/packages.md" || fail "docs/build/packages.md has no block of $2 under $1"
}

await() { # WHAT COMMAND…
  local deadline=$((SECONDS + 180))
  until "${@:2}"; do
    ((SECONDS < deadline)) || fail "waited in vain until $1"
    sleep 0.1
  done
}

# The processes that have inherited the tests' TMPDIR, and what they have put there.
processes() { grep -lsxzF "TMPDIR=$work/tmp" /proc/[0-9]*/environ | cut -d / -f 3 || true; }
directories() { find "$work/tmp" -mindepth 1 -maxdepth 1 -name 'duramen-*'; }
nothing_remains() { [ -z "$(processes)$(directories)" ]; }

is_holding() { # RUNNER
  kill -0 "$1" 2>/dev/null || fail "the runner has ended: $(cat "$work/runner.log")"
  [ -s "$work/holding" ]
}

# COMMAND runs a test that starts three nodes, writes its process id to the file $HOLDING, and never ends.
leaves_nothing() { # process|group COMMAND…
  local runner pid programs=0
  rm -f "$work/holding"
  HOLDING=$work/holding TMPDIR=$work/tmp setsid "${@:2}" >"$work/runner.log" 2>&1 &
  runner=$!
  disown
  await "the test holds its nodes" is_holding "$runner"
  for pid in $(processes); do
    [[ $(readlink "/proc/$pid/exe") != */duramen ]] || programs=$((programs + 1))
  done
  ((programs == 4)) || fail "expected three nodes and their parent, and found $programs processes"
  [ -n "$(directories)" ] || fail "the nodes have no directory in $work/tmp"
  if [ "$1" = group ]; then kill -9 -- "-$runner"; else kill -9 "$(cat "$work/holding")"; fi
  await "nothing remains after kill -9 of the $1" nothing_remains
  echo "nothing remains after kill -9 of the test's $1"
}

kill_leftovers() {
  processes | xargs -r kill -9 2>/dev/null || true
}

make_work_directory
trap 'kill_leftovers; clean_up' EXIT
