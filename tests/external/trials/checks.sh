# shellcheck shell=bash
# Runs the Python programs of this folder. The first argument names the function.
source tests/external/lib.sh
trials=tests/external/trials
# The programs start their nodes with nodes.py of that folder.
export PYTHONPATH=tests/external/kafka-clients PYTHONUNBUFFERED=1

# A quiet time raises no alert; a frozen follower, a flood and a slow disk raise one each. Takes five minutes more than
# the quiet time. Other writers to the disk of TMPDIR, such as a build, raise true alerts and so fail it.
check_alerts() { # [QUIET-SECONDS]
  need_program kcat
  need_program strace
  python3 $trials/alerts.py "$duramen" "${1:-3600}"
}

# Backups of three nodes under load while the commands are killed; then their size, memory and speed. Needs 12 GB of disk.
check_backups() { # [MEGABYTES [KILLS]]
  python_tools
  python $trials/backups.py "$duramen" "${1:-2000}" "${2:-30}"
}

# 16 producers write to a compacted topic while its node is killed: once with ten records for each key, once with one.
# Needs Linux and 2 GB of disk.
check_compaction() { # [RECORDS [KILLS [SEED]]]
  python_tools
  python $trials/compaction.py "$duramen" "${1:-10000000}" "${2:-30}" "${3:-$RANDOM}"
}

# Builds the load program, and sets $load to its path.
build_load() {
  load=$tools/kafka-clients/go/load
  go_tool
  go -C tests/external/kafka-clients/go build -o "$load" ./load
}

baseline_release=f19a2a9d
baseline=${COSTS_BASELINE:-$root/target/released/$baseline_release/target/release/duramen}

build_baseline() {
  [ -n "${COSTS_BASELINE:-}" ] || build_release $baseline_release
}

# Counts and ratios that predict the speed on production hardware; `--help` lists the rows. The row `cores` compares
# with the program that COSTS_BASELINE names, by default a build of the last release that replicated on one thread.
# Takes six minutes, and needs Linux, 3 GB in /dev/shm, and permission to use tracepoints.
check_costs() { # [ROW…]
  if [[ " ${*:-cores} " == *" cores "* ]]; then
    build_baseline
  fi
  build_load
  need_program perf linux-perf
  unset_duramen_variables
  PYTHONPATH=$PYTHONPATH:$trials python3 -m costs "$duramen" "$load" "$baseline" "$@"
}

# The cost of everyday operations at one size and at ten times that size; `--help` lists what grows. Takes ten minutes,
# and needs Linux. Run it on a quiet machine.
check_scaling() { # [DIMENSION…]
  python_tools
  unset_duramen_variables
  PYTHONPATH=$PYTHONPATH:$trials python -m scaling "$duramen" "$@"
}

# On four nodes with TLS: the manual's example under Kafka Streams, the time to apply large manifests, and finding and
# slowing one client among 500 connections. Takes five minutes, and needs Java with Maven. Run it on a quiet machine.
check_teams() {
  python_tools
  unset_duramen_variables
  python $trials/teams.py "$duramen" "$tools/kafka-apps"
}

# Compares the failover time of busy, rarely written and idle partitions with an earlier build. Takes six minutes,
# and needs permission to ptrace its own nodes.
check_failover() { # BEFORE [--rounds N] [--faults NAME...]
  python_tools
  unset_duramen_variables
  python $trials/failover.py "$duramen" "$@"
}

# Measures what idle partitions cost three nodes, and how fast they fail over. `--help` lists the arguments.
check_idle() {
  python3 $trials/idle.py "$duramen" "$@"
}

# Runs examples/models with the real model: killed three times inside a transaction, it processes every ticket exactly
# once, and queries in other words find their tickets. Needs Python 3.11, and downloads 90 MB from the Hugging Face Hub.
check_models() {
  local python=$root/target/models/bin/python
  examples/models/run classify --help >/dev/null # installs the libraries, whose types mypy then sees
  (python_tools; cd examples/models; mypy --python-executable "$python" .)
  "$python" $trials/models.py "$duramen"
}

# Three nodes with 256 MiB, half a CPU and 1,024 files each get more than they can take. None may be killed or lose
# anything, and they must recover within a minute. Needs root for cgroups (see cgroups.py), and 10 GB of disk.
check_overload() { # [SECONDS]
  unset_duramen_variables
  python3 $trials/overload.py "$duramen" "${1:-300}"
}

# Installs the sample plugins as their users do, and runs them behind gRPC, HTTP and a Kafka client.
check_plugins() {
  local curtime=target/debug/examples/curtime installed
  # `cargo test` builds the sample in Rust too.
  [ -x $curtime ] || cargo build --locked --example curtime
  examples/plugins/install
  python_tools
  # The installation has the code that is generated from plugin.proto.
  installed=$(target/plugins/bin/python -c 'import sysconfig; print(sysconfig.get_path("purelib"))')
  (cd examples/plugins && PYTHONPATH=$installed mypy .)
  python $trials/plugins.py "$duramen" $curtime
}

# Debian's Prometheus with deploy/prometheus/rules.yaml fires for a lost majority, a full disk, stopped backups, a
# node that keeps restarting and a cluster that is down. Takes seven minutes, and needs root.
check_prometheus() {
  debian iproute2
  prometheus_tools
  export DURAMEN_ALERTS_BACKUP_AGE_MAX=40s
  isolated sh -c 'mkdir /run/disk && mount -t tmpfs -o size=1g disk /run/disk && exec "$@"' sh \
    python3 $trials/prometheus.py "$duramen" /run/disk
}

# All three machines of a cluster with TLS, access control and a tiered topic are replaced unattended, under a producer.
# Needs Linux's loopback addresses.
check_replacement() {
  timeout 900 python3 $trials/replacement.py "$duramen"
}

# Device bytes and throughput on a volume with little bandwidth, and syncs on a slow one, beside the baseline of
# check_costs. Takes two minutes, and needs root, FUSE and loop devices. Run it on a quiet machine.
check_slow_disks() {
  debian e2fsprogs fuse3 libnbd-bin nbdkit strace xfsprogs
  build_baseline
  build_load
  unset_duramen_variables
  python3 $trials/slow_disks.py "$duramen" "$load" "$baseline"
}

# While a topic is copied over 100 Mbit/s links, a producer on another topic stays fast, and the copy uses at least half
# of the link. Takes five minutes, and needs root and 4 GB of disk.
check_slow_links() { # [MEGABYTES]
  debian iproute2
  python_tools
  unset_duramen_variables
  isolated python $trials/slow_links.py "$duramen" "${1:-500}"
}

# What frequent backups cost a producer and transactions, and how soon a standby serves. Needs 4 GB of disk.
check_standby() {
  python_tools
  python $trials/standby.py "$duramen"
}

# Nine nodes under a tight CPU quota keep acknowledging records, restart nothing, and recover. Needs root, for cgroups.
# `--help` lists the arguments.
check_starved() {
  debian procps
  python_tools
  python $trials/starved.py "$duramen" "$@"
}

# A node with 1,000 busy partitions has at most 48 threads, and none of four shards takes more than 40 % of their time.
check_threads() { # [SECONDS-FOR-EACH-LOAD]
  python3 $trials/threads.py "$duramen" "${1:-10}"
}

# Three nodes and SeaweedFS: a tiered topic is read through a failover and an outage, and a node is replaced.
# Needs 5 GB of disk.
check_tiering() { # [MEGABYTES [SECONDS-OF-THE-OUTAGE]]
  need_program kcat
  tests/external/store/seaweed.py timeout 1800 python3 $trials/tiering.py "$duramen" "${1:-1000}" "${2:-45}"
}

faketime_library() { compgen -G '/usr/lib/*/faketime/libfaketimeMT.so.1'; }

# Memory and the time to restart after 10,000 and after 100,000 transactions that were aborted, and whose ids expired.
# Takes 13 minutes, of which it waits ten for the expiry.
check_transaction_growth() {
  faketime_library >/dev/null || apt_install libfaketime
  python3 $trials/transaction_growth.py "$duramen" "$(faketime_library)"
}

find_program
"$@"
