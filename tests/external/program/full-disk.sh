# shellcheck shell=bash
# Fills a small file system for each node, and frees it with the steps of the runbook "A disk is full".
# usage: .ci/check full-disk [PARTITIONS [CASE…]]    Needs Linux with user namespaces, and 2 GB of memory.
# A case is NODES:STEP, followed by any of :restart (kill all nodes first), :other (another program takes the last
# block) and :tls (TLS and access control). STEP is size, age or delete.
source tests/external/lib.sh
find_program
partitions=${1:-1000}
cases=("${@:2}")
[ "${#cases[@]}" -gt 0 ] || cases=(
  1:size 1:size:restart 1:age:restart:other:tls 1:delete:restart:other
  3:size 3:size:restart 3:age:restart:other:tls 3:delete:restart:other:tls
)
if [ -z "${FULL_DISK_CASE:-}" ]; then
  for case in "${cases[@]}"; do
    CHECK_PROGRAM=$duramen FULL_DISK_CASE=$case unshare --map-root-user --net --mount bash "$0" "$partitions"
  done
  echo "full-disk: ok"
  exit
fi

case=$FULL_DISK_CASE
IFS=: read -r nodes step _ <<<"$case"
readonly DISK_MIB=$((44 + partitions / 32)) RESERVE_KIB=16384 WAIT_SECONDS=600
unset_duramen_variables
ip link set lo up
work=$(mktemp -d)
cd "$work"
pids=()

kill_nodes() {
  [ "${#pids[@]}" = 0 ] || kill -9 "${pids[@]}" || true
  wait
  pids=()
} 2>/dev/null

remove_disks() {
  kill_nodes
  cd /
  umount -q "$work"/disk? || true
  rm -rf "$work"
}
trap remove_disks EXIT

fail() {
  tail -n 20 n?.log last.out >&2 || true
  df -k disk? >&2
  echo "full-disk: $case: $1" >&2
  exit 1
}

has() { [[ $case: == *:$1:* ]]; }
free_kib() { df -k --output=avail "disk$1" | tail -n 1 | tr -d ' '; }

client() {
  local flags=(--addr "$addresses")
  if has tls; then flags+=(--tls-dir duramen-cluster/admin); fi
  "$duramen" "$@" "${flags[@]}"
}

# Repeats a command until it succeeds.
await() {
  local what=$1 deadline=$((SECONDS + WAIT_SECONDS))
  shift
  until "$@" >last.out 2>&1; do
    [ "$SECONDS" -lt "$deadline" ] || fail "not within $WAIT_SECONDS s: $what"
    sleep 1
  done
}

start_nodes() {
  local n flags
  for n in $(seq "$nodes"); do
    flags=(--data-dir "disk$n/data")
    if has tls; then
      flags+=(--config "duramen-cluster/n$n/node.toml")
    else
      flags+=(--node-name "n$n" --rpc-addr "127.0.0.$n:8400" --http-addr "127.0.0.$n:8080")
      flags+=(--kafka-addr "127.0.0.$n:9092" --gossip-addr "127.0.0.$n:8401")
      [ "$n" = 1 ] || flags+=(--join 127.0.0.1:8401)
    fi
    "$duramen" serve "${flags[@]}" >>"n$n.log" 2>&1 </dev/null &
    pids+=($!)
  done
}

# Succeeds once a majority of the disks is at the reserve. The others then get no more records.
fill() {
  local n full=0
  head -n $((DISK_MIB * 256)) < <(yes "$(printf '%04000d' 0)") |
    client produce events --partition any --batch 4 --deadline 15s || true
  for n in $(seq "$nodes"); do
    [ "$(free_kib "$n")" -gt $((RESERVE_KIB + 1024)) ] || full=$((full + 1))
  done
  [ $((2 * full)) -gt "$nodes" ]
}

take_last_block() {
  local n
  for n in $(seq "$nodes"); do cat /dev/zero >>"disk$n/other" 2>/dev/null || true; done
}

# Succeeds once the segments of the topic take less than 10 KiB for each partition, on every disk.
is_freed() {
  local n
  for n in $(seq "$nodes"); do
    find "disk$n/data/partitions" -path '*/events/*.store' -printf '%k\n' |
      awk -v most=$((10 * partitions)) '{ sum += $1 } END { exit sum >= most }' || return 1
  done
}

members=()
for n in $(seq "$nodes"); do
  mkdir "disk$n"
  mount -t tmpfs -o "size=${DISK_MIB}m,mode=700" disk "disk$n"
  members+=("n$n=127.0.0.$n")
done
addresses=$(seq -s , -f 127.0.0.%g:8400 "$nodes")
if has tls; then "$duramen" cluster init "${members[@]}" >last.out 2>&1 || fail "cluster init"; fi
start_nodes
await "the cluster forms" client cluster health --nodes "$nodes"
client topic create events --partitions "$partitions" >last.out 2>&1 || echo "the topic's leaders are late"
await "the topic has its leaders" client cluster health --nodes "$nodes"
await "the disks are full" fill
for n in $(seq "$nodes"); do
  [ "$(free_kib "$n")" -ge $((RESERVE_KIB / 2)) ] || fail "records have overrun the reserve"
done
free_when_full=$(free_kib 1)

if has other; then take_last_block; fi
if has restart; then
  kill_nodes
  if has other; then take_last_block; fi
  start_nodes
  await "the cluster responds" client topic list
fi

began=$SECONDS topic=events
case $step in
  size)
    await "the size is lowered" client topic alter events --set retention_bytes=1KiB --yes
    await "the segments are closed" client topic alter events --set segment_age_max=1s
    undo=(--set segment_age_max= --set retention_bytes=1GiB)
    ;;
  age)
    await "the age is lowered" client topic alter events --set retention_age=1s --yes
    undo=(--set retention_age=)
    ;;
  delete)
    client topic delete events --yes >last.out 2>&1 || fail "topic delete"
    topic=log undo=()
    ;;
  *) fail "there is no step $step" ;;
esac
await "the records are gone" is_freed
[ "${#undo[@]}" = 0 ] || await "the settings are restored" client topic alter events "${undo[@]}"
await "records are stored again" client produce "$topic" again
took=$((SECONDS - began))
await "the cluster is healthy" client cluster health --nodes "$nodes"
echo "$case: $partitions partitions, full with $free_when_full KiB free, $(free_kib 1) KiB free after $took s"
