# shellcheck shell=bash
# A short life of the real binary, as a user would lead it: start, write, read, ask, bad input, stop,
# start again.
source tests/external/lib.sh
find_program
make_work_directory
cd "$work"
# Reads to the end: a writer whose pipe is closed early fails.
has() { local text; text=$(cat); grep -q "$1" <<<"$text"; }

start_node data
[ -n "$http" ] || fail "ports.json lacks the address for HTTP: $(cat data/ports.json)"
seq 1 20000 > lines
"$duramen" produce log -f lines --rpc-addr "$rpc"
"$duramen" consume log --format raw --rpc-addr "$rpc" > back
cmp lines back || fail "what was read is not what was written"
curl -sf "http://$http/" -d '{"record":{"value":"TGV0J3MgR28gIzEK"}}' | has '"offset":20000' || fail "POST /"
curl -sf -X GET "http://$http/" -d '{"offset":20000}' | has TGV0J3MgR28gIzEK || fail "GET /"
curl -sf "http://$http/livez" >/dev/null || fail "/livez"
curl -sf "http://$http/readyz" >/dev/null || fail "/readyz"
[ "$(curl -s -o /dev/null -w '%{http_code}' "http://$http/" -d 'nonsense')" = 400 ] || fail "bad input"
"$duramen" describe log --json --rpc-addr "$rpc" | has '"high_watermark": *20001' || fail "describe"
"$duramen" ps --json --rpc-addr "$rpc" | has '"path":"node/partitions/log/0/raft"' || fail "ps"
"$duramen" explain node --json --rpc-addr "$rpc" | has '"reason":"' || fail "explain"
"$duramen" log set 'info,*/Append:trace' --rpc-addr "$rpc" >/dev/null || fail "log set"
echo one more | "$duramen" produce log --rpc-addr "$rpc"
for _ in $(seq 100); do grep -q '"message":"Append"' node.log && break; sleep 0.05; done
grep -q '"message":"Append"' node.log || fail "a message is not logged at level trace"
curl -sf "http://$http/metrics" | has '^duramen_flush_duration_seconds_count{.*} [1-9]' || fail "metrics"
curl -sf "http://$http/observe/tree" | has 'node/frontends/grpc' || fail "/observe/tree"
"$duramen" crash list --json --data-dir data | has '"reports":\[\]' || fail "nothing has crashed"
if "$duramen" explain partition no/9 --rpc-addr "$rpc" 2>unknown; then fail "an unknown partition"; fi
grep -q '^error:' unknown || fail "an unknown partition is not explained: $(cat unknown)"
if "$duramen" serve --data-dir data --rpc-addr 127.0.0.1:0 --http-addr 127.0.0.1:0 --gossip-addr 127.0.0.1:0 2>second; then
  fail "a second node took a locked directory"
fi
grep -q '^error:' second || fail "a locked directory is not explained: $(cat second)"
kill -9 "$node"; wait "$node" 2>/dev/null || true
start_node data
"$duramen" consume log -n 20000 --format raw --rpc-addr "$rpc" | cmp lines - || fail "lost after kill -9"
stop_node
"$duramen" segment verify data/partitions/log/0 || fail "segment verify"
start_node data
stop_node
echo "smoke: ok"
