# shellcheck shell=bash
# Backups and tiering against an S3 server, SeaweedFS on loopback: backs up a running node, deletes, verifies, restores and
# compares, and reads a tiered topic by kcat and by duramen.
# Installs SeaweedFS with micromamba unless WEED names it.
source tests/external/lib.sh
find_program
if [ -z "${SEAWEED_PID:-}" ]; then
  need_program kcat
  CHECK_PROGRAM=$duramen exec python3 tests/external/store/seaweed.py bash "$0"
fi

make_work_directory
cd "$work"
NODE_START_SECONDS_MAX=90
url=s3://duramen/backups

until_true() { # WHAT COMMAND…
  local deadline=$((SECONDS + 90))
  until "${@:2}"; do
    kill -0 "$node" 2>/dev/null || fail "the node ended while waiting for $1"
    [ $SECONDS -lt $deadline ] || fail "waited in vain for $1"
    sleep 0.1
  done
}
start() { DURAMEN_STORE_URL=s3://duramen/tiered start_node "$1"; }
ask() { timeout 90 "$duramen" "$@" --addr "$rpc"; }
exits() { local code=0; "${@:2}" >said 2>&1 || code=$?; [ $code = "$1" ] || fail "${*:2}: exit code $code: $(cat said)"; }
s3() { # PATH [FLAGS OF CURL…]
  curl -sf --noproxy '*' --aws-sigv4 aws:amz:us-east-1:s3 -u "$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY" \
    -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' "${@:2}" "$AWS_ENDPOINT_URL/duramen$1"
}
listed() { s3 "?prefix=$1" | grep -oP "(?<=<$2>)[^<]+"; } # PREFIX ELEMENT
stored_bytes() { listed "$1" Size | awk '{ sum += $1 } END { print sum + 0 }'; }
# Segments are named after their first offsets, and the topic's 4,000 records are the only ones so far.
is_tiered() { [ -n "$(find old -name '00000000000000003???.*')" ] && [ -z "$(find old -name '0000000000000000[12]???.*')" ]; }
reads_events() {
  ask consume events | cmp - events || fail "duramen consume reads other records of the tiered topic"
  timeout 90 kcat -b "$kafka" -C -t events -o beginning -e -q | cmp - events || fail "kcat reads other records of the tiered topic"
}

# The backup of these lines is a large upload.
head -c 9000000 /dev/urandom | base64 -w 1000 >lines
head -c 3000000 /dev/urandom | base64 -w 1000 >events
start old
ask topic create events --set segment_bytes_max=256KiB --set local_retention_bytes=400KiB >/dev/null
timeout 90 kcat -b "$kafka" -P -t events -X batch.size=65536 -l events
until_true "the release of tiered records" is_tiered
reads_events
ask topic create orders >/dev/null
ask produce orders <lines
ask consume orders --group billing >/dev/null

ask backup create $url
first=$(stored_bytes backups)
seq 100 | tee new | ask produce orders
ask backup create $url --keep 2
added=$(($(stored_bytes backups) - first))
[ $((added * 20)) -lt "$first" ] || fail "the second backup added $added bytes to $first"
ask backup create $url --full --keep 1
[ $(($(stored_bytes backups) * 2)) -lt $((first * 3)) ] || fail "the files of deleted backups stay"
ask consume orders --format json >before
stop_node

"$duramen" backup verify $url --all
exits 78 env -u AWS_ACCESS_KEY_ID -u AWS_SECRET_ACCESS_KEY "$duramen" backup list $url
exits 77 env AWS_SECRET_ACCESS_KEY=wrong "$duramen" backup list $url
"$duramen" restore $url --data-dir restored
start restored
ask consume orders --format json | cmp - before || fail "the restored records differ"
ask consume orders --group billing | cmp - new || fail "the group does not continue at its position"
reads_events
stop_node

object=$(listed backups Key | grep '\.cold$' | tail -n 1)
s3 "/$object" -X DELETE
exits 74 "$duramen" backup verify $url --all
grep -qF "${object##*/}" said || fail "the missing object is not named: $(cat said)"
! grep -qF "$AWS_SECRET_ACCESS_KEY" node.log || fail "the secret key is in the log"
echo "backup: ok"
