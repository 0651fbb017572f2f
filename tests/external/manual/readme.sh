# shellcheck shell=bash disable=SC1003,SC1083,SC2016 # literal backslashes and backticks, and `exec {array[n]}`
# Checks the manual: README.md, ARCHITECTURE.md, CHANGELOG.md, CONTRIBUTING.md and all pages below docs/ and examples/.
# usage: .ci/check readme [PAGE…]
#
# 1. Each relative link leads to a file and heading that exist, and each source file that is named exists.
# 2. Each command of duramen that a page names exists, with its flags; so does each test that cargo is to run.
# 3. The commands of the pages in $typed_pages are typed into a terminal in a fresh directory, from the first line to
#    the last, and what they print is compared with what the page shows.
#
# The commands of all other pages are examples; <!-- examples --> at the end of a page says so.
#
# A command whose comment names Ctrl-C runs until its section ends. What always differs (times, rates,
# identities) is not compared. Where a block needs more than that, a comment before it says so, which
# readers do not see:
#   <!-- check: values differ -->   numbers, names of nodes and kinds of messages do
#   <!-- check: lines differ -->    only how the output begins is compared
#   <!-- check: soon -->            a command is typed again until it does what the page shows
#   <!-- check: example: WHY -->    it is not typed
#   <!-- check: takes at least N s -->
#   <!-- check: takes at most half as long -->   as the last block with the comment above
# Loopback only; ends all that it has started. README_SHOW=1 shows what commands print.
source tests/external/lib.sh
find_program

typed_pages=(
  README.md docs/start/getting-started.md docs/build/{clients,files,queue,schemas,keys}.md
  docs/operate/{production,backup,rotate-ca,teams,zones}.md docs/extras/proglog.md
)

# The pages make this environment. It is kept, and installed before the network is left.
python=$tools/readme-python
if [ -z "${README_LOOPBACK:-}" ]; then
  python_environment "$python" grpcio-tools
  need_program kcat
fi

# The ports are those of the pages. Where the machine permits, the loopback is one of its own.
if [ -z "${README_LOOPBACK:-}" ] && type -P ip unshare >/dev/null; then
  for flags in -n -rn; do
    if unshare $flags ip link set lo up 2>/dev/null; then
      CHECK_PROGRAM=$duramen README_LOOPBACK=own exec unshare $flags bash "$0" "$@"
    fi
  done
fi
[ "${README_LOOPBACK:-}" != own ] || ip link set lo up

work=$(mktemp -d)
path=$PATH
export SHELL=/bin/bash HOME=$work TERM=xterm
fresh() { # a checkout after its build
  local clone
  unset_duramen_variables
  clone=$(mktemp -d "$work/XXXX")
  mkdir -p "$clone/target/release"
  ln -s "$root/config" "$root/proto" "$clone"
  ln -s "$duramen" "$clone/target/release/duramen"
  export PATH="$clone/target/release:$path"
  cd "$clone"
}

# What was started here works in this directory: nothing else does.
leave() {
  local process
  for process in /proc/[0-9]*; do
    case $(readlink "$process/cwd" 2>/dev/null) in
      "$work"*) [ "${process#/proc/}" = $$ ] || kill -9 "${process#/proc/}" 2>/dev/null || true ;;
    esac
  done
  cd / && rm -rf "$work"
}
trap leave EXIT

place="README.md"
fail() { printf 'readme: %s: %s\n' "$place" "$1" >&2; exit 1; }

# --- what is compared ---

says() { grep -q . "$1"; }

plain() { sed -e '$a\' | sed -E 's/\r//g; s/\x1b\[[0-9;?]*[a-zA-Z]//g; s/\^C//g; s/[ \t]+/ /g; s/ $//; /^$/d'; }
usual() {
  plain | sed -E '
    s/[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}/UUID/g
    s/\b[0-9a-f]{8}-[0-9]+-([0-9]+-[0-9]+)\b/VERSION-\1/g
    s/\b[0-9]+-[0-9a-v]{20}\b/MESSAGE-ID/g
    s/[0-9]{4}-[0-9]{2}-[0-9]{2}T[0-9:.]+Z/TIME/g
    s/\b1[0-9]{12}\b/MILLISECONDS/g
    s/[0-9.]+ records\/s, [0-9.]+ [KMG]?i?B\/s/RATE/g
    s/[0-9.]+ ?(ns|µs|us|ms|s)\b/DURATION/g
    s/duramen [0-9]+\.[0-9]+\.[0-9]+/duramen VERSION/g
    s#/[^ ]*/duramen-cluster#duramen-cluster#
    s/target\/release\/duramen/duramen/g'
}
# Values of a table and of a sentence: numbers with their units, n1, -, and messages such as Append.
values() {
  usual | sed -E '
    s/\b(DURATION|MILLISECONDS|n?[0-9][0-9.]*( [KMG]?i?B)?)\b/#/g
    s/(^| )-( |$)/\1#\2/g; s/(^| )-( |$)/\1#\2/g
    s/ [A-Z][a-z]+[A-Za-z]* (for )?#/ #/g; s/#([ ,]*#)+/#/g'
}
# Whether the output is as expected, where a line of three dots stands for any lines.
matches() { # EXPECTED ACTUAL
  local expected=$'\n'$1$'\n' rest=$'\n'$2$'\n' part
  [[ $expected == *$'\n...\n'* ]] || { [ "$expected" = "$rest" ]; return; }
  part=${expected%%...$'\n'*}
  [[ $rest == "$part"* ]] || return 1
  while [[ $expected == *$'\n...\n'* ]]; do
    part=${expected%%$'\n...\n'*}$'\n' expected=$'\n'${expected#*$'\n...\n'}
    [[ $rest == *"$part"* ]] || return 1
    rest=$'\n'${rest#*"$part"}
  done
  [[ $expected == $'\n\n' || $rest == *"$expected" ]]
}
compare() { # COMMAND EXPECTED-FILE OUTPUT-FILE
  local by=usual
  case $mode in
    "values differ") by=values ;;
    "lines differ")
      grep -q . "$3" || fail "\`$1\` prints nothing"
      [ "$(plain <"$2" | head -n 1 | cut -d ' ' -f 1 | usual)" = "$(plain <"$3" | head -n 1 | cut -d ' ' -f 1 | usual)" ] ||
        fail "\`$1\` begins otherwise: $(head -n 3 "$3")"
      return ;;
  esac
  matches "$($by <"$2")" "$($by <"$3")" && return
  diff <($by <"$2") <($by <"$3") >differs ||
    fail "\`$1\` prints something else (< page, > here):
$(cat differs)
--- as it came
$(cat "$3")"
}

# --- terminals ---

terminal() { env --default-signal=INT,QUIT script -qefc "{ $1"$'\n'"} 2>$2.err" /dev/null; }

typed() { # COMMAND EXPECTED-FILE
  local code wanted=0 tries=1
  ! grep -q '^error:' "$2" || wanted=1
  # Whoever looks for what comes soon looks again.
  [[ $1 != "duramen node list" && $mode != soon ]] || tries=20
  for ((; tries > 0; tries--)); do
    code=0
    timeout -k 5 60 bash -c "$(declare -f terminal); terminal \"\$1\" now" - "$1" </dev/null >now.out || code=$?
    cat now.err >>now.out
    if [ $tries != 1 ] && [ $((code != 0)) = $wanted ]; then
      if ! says "$2" || matches "$(values <"$2")" "$(values <now.out)"; then break; fi
    fi
    [ $tries = 1 ] || sleep 0.5
  done
  [ -z "${README_SHOW:-}" ] || cat now.out
  [ $((code != 0)) = $wanted ] || fail "\`$1\` ends with $code: $(cat now.out)"
  ! says "$2" || compare "$1" "$2" now.out
}

running=() # numbers of terminals in which something runs
begun=0 process=() keys=() ran=() modes=()
begin() { # COMMAND EXPECTED-FILE
  local n=$((++begun)) patience=10
  mkfifo "$n.keys"
  exec {keys[n]}<>"$n.keys"
  cp "$2" "$n.expected"; ran[n]=$1 modes[n]=$mode
  terminal "$1" "$n" <"$n.keys" >"$n.out" & process[n]=$!
  disown
  running+=("$n")
  # A new node is given the time to say what it has to say.
  case $1 in *serve*|*run*|*"queue work"*|duramen) patience=300 ;; esac
  for _ in $(seq $patience); do
    if [ -s "$n.out" ]; then
      says "$2" && ! matches "$(values <"$2")" "$(values <"$n.out")" || return 0
    fi
    kill -0 "${process[n]}" 2>/dev/null || fail "\`$1\` has ended: $(tail -n 5 "$n.err")"
    sleep 0.1
  done
  [ $patience = 10 ] || fail "\`$1\` does not say what it should: $(tail -n 5 "$n.out" "$n.err")"
}
finish() { # Ctrl-C in all terminals but the first so many
  local n mode
  for n in "${running[@]:${1:-0}}"; do
    printf '\003' >&"${keys[n]}"
    for _ in $(seq 200); do kill -0 "${process[n]}" 2>/dev/null || break; sleep 0.1; done
    ! kill -0 "${process[n]}" 2>/dev/null || fail "\`${ran[n]}\` goes on after Ctrl-C"
    exec {keys[n]}>&-
    cat "$n.err" >>"$n.out"
    mode=${modes[n]}
    ! says "$n.expected" || compare "${ran[n]}" "$n.expected" "$n.out"
  done
  running=("${running[@]:0:${1:-0}}")
}

# --- all pages: links and examples ---

prose() { awk '/^ *```/ { code = !code; next } !code' "$1"; }

declare -A anchors
anchors_of() { # FILE: sets $found to its headings, a line each, as GitHub names them
  [ -n "${anchors[$1]:-}" ] || anchors[$1]=$'\n'$(prose "$1" | sed -nE 's/^#+ +//p' | sed -E 's/\]\([^)]*\)//g' |
    tr '[:upper:]' '[:lower:]' | sed -E 's/[^a-z0-9 _-]//g; s/ /-/g')$'\n'
  found=${anchors[$1]}
}
links() { # FILE: what it refers to exists
  local link file found
  place=$1
  while IFS= read -r link; do
    [[ $link != *:* ]] || continue
    file=${link%%#*}
    if [ -n "$file" ]; then file=$(dirname "$1")/$file; else file=$1; fi
    [ -e "$file" ] || fail "the link $link leads nowhere"
    [[ $link == *#* ]] || continue
    anchors_of "$file"
    [[ $found == *$'\n'"${link#*#}"$'\n'* ]] || fail "the link $link names no heading"
  done < <(prose "$1" | grep -oE '\]\([^) ]+\)' | sed 's/^](//; s/)$//')
  while IFS= read -r file; do
    [ -e "$file" ] || is_source "$file" || fail "there is no source file $file"
  done < <(prose "$1" | grep -oE '`[a-z_/]+/[a-z_]+\.rs`' | tr -d '`')
}

is_source() { # PATH: below src/, or below that of a crate, with or without the crate's name before it
  [ -e "src/$1" ] || [ -e "crates/${1%%/*}/src/${1#*/}" ] || compgen -G "crates/*/src/$1" >/dev/null
}

declare -A helps
help_of() { # WORDS…: sets $help
  [ -n "${helps["duramen $*"]:-}" ] || helps["duramen $*"]=$'\n'$("$duramen" "$@" --help)$'\n'
  help=${helps["duramen $*"]}
}
exists() { # COMMAND: the program knows it and its flags
  local words='' all word help
  read -ra all <<<"${1#duramen}"
  help_of
  for word in "${all[@]}"; do
    # A command that has commands below it takes no other words but values, such as a load of `duramen bench`.
    [[ $word =~ ^[a-z][a-z-]*$ && ( -z $words || $help == *$'\nCommands:\n'* ) && $help != *"- $word: "* ]] || break
    [[ $help == *$'\n  '"$word "* ]] || fail "\`duramen$words\` knows no $word"
    words+=" $word"
    # shellcheck disable=SC2086 # each word is an argument
    help_of $words
  done
  # Without a command it takes the flags of `serve`.
  [ -n "$words" ] || { word=$help; help_of serve; help+=$word; }
  for word in "${all[@]}"; do
    word=${word%%=*}
    [[ $word != --[a-z]* || $help =~ ${word}[^a-z-] ]] || fail "\`duramen$words\` knows no $word"
  done
}
examples() { # FILE: its commands exist, in blocks and in sentences
  local number command
  while read -r number command; do
    place="$1:$number"
    if [[ $command == duramen* ]]; then exists "$command"
    elif [[ $command =~ --(test|bench)\ ([a-z_]+) ]]; then
      command=${BASH_REMATCH[2]}
      [ -e "tests/$command" ] || [ -e "benches/$command.rs" ] || fail "there is no $command to run"
    fi
  done < <(awk '
    function tell(text,    parts, n, i) {
      sub(/ +# .*/, "", text)
      n = split(text, parts, /[|&;()<>]+/)
      for (i = 1; i <= n; i++) {
        sub(/^ *([A-Z_]+=[^ ]* +)*(target\/release\/)?/, "", parts[i])
        if (parts[i] ~ /^(duramen|cargo)( |$)/) print NR, parts[i]
      }
    }
    /^ *```/ { kind = kind == "" ? $0 "-" : ""; next }
    kind != "" {
      if (!begun && kind !~ /```sh/ && !sub(/^ *\$ /, "")) next
      text = text $0
      begun = sub(/\\$/, "", text)
      if (!begun) { tell(text); text = "" }
      next
    }
    {
      while (match($0, /`(duramen|cargo)( [^`]*)?`/)) {
        tell(substr($0, RSTART + 1, RLENGTH - 2))
        $0 = substr($0, RSTART + RLENGTH)
      }
    }' "$1")
}

# --- pages that are typed ---

one() { # COMMAND EXPECTED-FILE
  local command=$1 comment=
  [[ $command != *"  # "* ]] || comment=${command##*"  # "}
  command=$(sed -E 's/ +# .*//' <<<"$command")
  echo "  $command"
  [[ $comment != *instead* ]] || finish
  case $command in
    # They are for the shell itself.
    export\ * | unset\ *) eval "$command" ;;
    # The program is built already; the tests have a step of their own.
    "cargo run --release") begin duramen "$2" ;;
    "cargo test") grep -qE '^run( .*)? tests( |$)' "$root/.ci/run" || fail ".ci/run lacks the check \`tests\`" ;;
    # They are installed already.
    *"pip install"*) ln -s "$python" python ;;
    *) if [[ $comment == *Ctrl-C* ]]; then begin "$command" "$2"; else typed "$command" "$2"; fi ;;
  esac
}

timed() { # MILLISECONDS: a block took as long as its comment says
  case $mode in
    "takes at least "*" s")
      slow_ms=$1
      [ "$1" -ge $((${mode//[^0-9]/} * 1000)) ] || fail "this $mode, but took $1 ms" ;;
    "takes at most half as long")
      [ $(($1 * 2)) -le "${slow_ms:-0}" ] || fail "this $mode as ${slow_ms:-0} ms, but took $1 ms" ;;
    takes*) fail "there is no comment \"$mode\"" ;;
    *) return 0 ;;
  esac
  echo "    $1 ms"
}

block() { # KIND FILE
  local line command='' place=$place began_ms
  began_ms=$(date +%s%3N)
  [[ $mode != example* ]] || return 0
  : >expected
  case $1 in
    console)
      while IFS= read -r line; do
        if [[ $line == '$ '* ]]; then
          [ -z "$command" ] || one "$command" expected
          command=${line#'$ '}
          : >expected
        elif [[ $command == *'\' ]]; then command=${command%'\'}$line
        else echo "$line" >>expected; fi
      done <"$2"
      one "$command" expected ;;
    sh) while IFS= read -r line; do one "$line" expected; done <"$2" ;;
    # A program or a manifest, to be saved under the name in its first line.
    python | yaml)
      line=$(sed -n '1s/^# //p' "$2")
      [[ $1 = python || $line == *.yaml ]] || return 0
      mkdir -p "$(dirname "$line")" && cp "$2" "$line" ;;
  esac
  timed $(($(date +%s%3N) - began_ms))
}

walk() { # FILE: types its commands
  local line number=0 kind='' stays=no
  fresh
  while IFS= read -r line <&9; do
    number=$((number + 1))
    case $line in
      '```') [ -n "$kind" ] || fail "a block needs a kind, such as console"
        block "$kind" "$work/block"; kind='' mode='' ;;
      '```'*) kind=${line#'```'} place="$1:$number"; : >"$work/block" ;;
      *) if [ -n "$kind" ]; then echo "$line" >>"$work/block"
        elif [[ $line =~ ^'<!-- check: '(.*)' -->'$ ]]; then mode=${BASH_REMATCH[1]}
        elif [[ $line == '## '* ]]; then
          echo "$line"
          # What was started before the first heading stays until something takes its place.
          [ "$stays" != no ] || stays=${#running[@]}
          finish "$stays"
        fi ;;
    esac
  done 9<"$root/$1"
  finish
}

cd "$root"
pages=$*
pages=${pages:-$(ls README.md ARCHITECTURE.md CHANGELOG.md CONTRIBUTING.md docs/{,*/,dev/*/}*.md examples/{,*/}README.md)}
for file in $pages; do links "$file"; examples "$file"; done
mode=''
for file in "${typed_pages[@]}"; do
  [[ " ${pages//$'\n'/ } " != *" $file "* ]] || walk "$file"
done
echo "readme: ok"
