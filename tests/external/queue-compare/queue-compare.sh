# shellcheck shell=bash
# The work queue's speed beside RabbitMQ, NATS and Redis, which all sync before they confirm a message: see main.go.
# Run it on a quiet machine. Needs Go. Servers that are in PATH are used; the others are installed.
# usage: .ci/check queue-compare [ROUNDS]
source tests/external/lib.sh
find_program
build_bench
export GOBIN=$tools/queue-compare
# Debian's /usr/sbin/rabbitmq-server only runs the system's own broker.
export PATH=/usr/lib/rabbitmq/bin:$PATH:$GOBIN
need_program rabbitmq-server
need_program redis-server
type -P nats-server >/dev/null || go install github.com/nats-io/nats-server/v2@v2.15.2
(cd tests/external/queue-compare && gofmt -d . && go vet . && go install .)
cd target
"$GOBIN/queue-compare" -bench "$bench" -duramen "$duramen" -rounds "${1:-3}"
