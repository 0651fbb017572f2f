# shellcheck shell=bash
# Runs a command in a sandbox that can hold Podman, systemd and a kubelet. The sandbox has its own namespaces, /etc, /run
# and /var/lib, and cgroups below the caller's. It reaches no network, and cannot change the kernel's settings.
# Needs root and cgroups of version 1. usage: bash sandbox.sh COMMAND…
set -euo pipefail

create_cgroups() {
  local controller path group file
  while IFS=: read -r _ controller path; do
    controller=${controller#name=}
    group=/sys/fs/cgroup/${controller:-unified}${path%/}/duramen-sandbox-$$
    mkdir "$group"
    cgroups+=("$group")
    if [ "$controller" = cpuset ]; then
      for file in cpuset.{cpus,mems}; do cat "$group/../$file" >"$group/$file"; done
    fi
  done </proc/self/cgroup
}

clean_up() {
  local group
  if [ -n "$sandbox" ] && kill -KILL "$sandbox" 2>/dev/null; then wait "$sandbox" || true; fi
  for group in "${cgroups[@]}"; do
    # A cgroup stays busy for a moment after its last process was killed.
    for _ in {1..30}; do
      find "$group" -depth -type d -delete 2>/dev/null && break
      sleep 1
    done
  done
  rm -rf --one-file-system "$state"
}

mount_kernel_files() {
  local controller name directory
  umount -R /sys/fs/cgroup
  mount -t sysfs -o ro sysfs /sys
  mount -t tmpfs tmpfs /sys/fs/cgroup
  while IFS=: read -r _ controller _; do
    name=${controller#name=}
    directory=/sys/fs/cgroup/${name:-unified}
    mkdir "$directory"
    case $controller in
      '') mount -t cgroup2 none "$directory" ;;
      name=*) mount -t cgroup -o "none,$controller" none "$directory" ;;
      *) mount -t cgroup -o "$controller" none "$directory" ;;
    esac
  done </proc/self/cgroup
  # Only the settings of the sandbox's own network stay writable.
  mount --bind /proc/sys/net /proc/sys/net
  mount --rbind /proc/sys /proc/sys
  mount -o remount,bind,ro /proc/sys
  # The kubelet would query a metadata service if these files named a cloud provider.
  for directory in /sys/class/dmi /sys/devices/virtual/dmi; do
    [ ! -d $directory ] || mount -t tmpfs tmpfs $directory
  done
}

mount_private_directories() {
  mkdir lib log etc overlay home
  mount -t tmpfs tmpfs /run
  mount -t tmpfs tmpfs /dev/shm
  mount --bind lib /var/lib
  mount --bind log /var/log
  mount -t overlay overlay -o "lowerdir=/etc,upperdir=$PWD/etc,workdir=$PWD/overlay" /etc
  mount --make-rshared /
}

# Kubernetes needs a default route. This one leads nowhere.
create_network() {
  hostname sandbox
  rm -f /etc/resolv.conf /etc/hosts
  echo 'nameserver 10.200.0.1' >/etc/resolv.conf
  printf '127.0.0.1 localhost\n10.200.0.1 sandbox\n' >/etc/hosts
  ip link add uplink type veth peer name nowhere
  ip address add 10.200.0.1/24 dev uplink
  for link in lo uplink nowhere; do ip link set $link up; done
  ip route add default dev uplink
}

if [ "$1" = --inside ] && [ $$ = 1 ]; then
  mount_kernel_files
  mount_private_directories
  create_network
  exec env -i -C home HOME="$PWD/home" PATH="$PATH" PYTHONPATH="${0%/*}" PYTHONUNBUFFERED=1 PYTHONDONTWRITEBYTECODE=1 \
    catatonit -- "${@:2}"
fi

[ ! -e /sys/fs/cgroup/cgroup.controllers ] || { echo "sandbox: this check needs cgroups of version 1" >&2; exit 1; }
script=$(realpath "$0")
state=$(mktemp -d)
cgroups=()
sandbox=
trap clean_up EXIT
create_cgroups
(
  for group in "${cgroups[@]}"; do echo $BASHPID >"$group/cgroup.procs"; done
  cd "$state"
  exec unshare --net --mount --uts --ipc --cgroup --pid --fork --kill-child --mount-proc bash "$script" --inside "$@"
) &
sandbox=$!
wait $sandbox
