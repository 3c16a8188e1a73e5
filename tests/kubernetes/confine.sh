#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
# usage: WORK=DIRECTORY confine.sh NAME COMMAND...
# Runs COMMAND as process 1 of new namespaces, in a new child of each current cgroup (version 1). The command can write only
# to $WORK and to its own /var, /run and /dev/shm. It has an empty network, unless SHARE_NETWORK is set.
# $WORK/NAME.pid holds the ID of a process in those namespaces. SIGTERM ends all processes and removes the cgroups.
set -euo pipefail
name=$1
controllers=(blkio cpu cpuacct cpuset devices freezer memory pids systemd)

create_cgroups() {
  local controller parent
  for controller in "${controllers[@]}"; do
    parent=/sys/fs/cgroup/$controller$(sed -En "s/^[0-9]+:(name=)?$controller://p" /proc/self/cgroup)
    cgroups+=("$(mktemp -d "$parent/lockstep-$name.XXXXXX")")
    [[ $controller == cpuset ]] || continue

    cat "$parent/cpuset.cpus" >"${cgroups[-1]}/cpuset.cpus"
    cat "$parent/cpuset.mems" >"${cgroups[-1]}/cpuset.mems"
  done
}

clean_up() {
  [[ -z $child ]] || kill -KILL "$child" 2>/dev/null || true

  # A cgroup is busy until the kernel has ended its last process.
  for _ in {1..300}; do
    find "${cgroups[@]}" -depth -type d -delete 2>/dev/null || true
    ls -d "${cgroups[@]}" 2>/dev/null | grep -q . || return 0
    sleep 0.1
  done
  echo "cannot remove the cgroups ${cgroups[*]}" >&2
}

enter_namespaces() {
  local cgroup network=(--net)
  for cgroup in "${cgroups[@]}"; do echo $BASHPID >"$cgroup/cgroup.procs"; done
  [[ -z ${SHARE_NETWORK:-} ]] || network=()

  echo $BASHPID >"$WORK/$name.pid"
  CONFINED=$name exec setpriv --pdeathsig KILL \
    unshare --cgroup --ipc --mount --pid --uts "${network[@]}" --fork --kill-child --mount-proc "$0" "$@"
}

mount_private_directories() {
  mount --bind "$WORK" "$WORK"
  mkdir -p "$WORK/$name"/var/{cache,lib,log,tmp}
  ln -sfn /run "$WORK/$name/var/run"
  mount --bind "$WORK/$name/var" /var
  mount -t tmpfs none /run
  mount -t tmpfs none /dev/shm
}

mount_kernel_directories() {
  local controller
  umount --lazy /sys
  mount -t sysfs none /sys
  mount -o remount,bind,ro /sys
  mount -t tmpfs none /sys/fs/cgroup
  for controller in "${controllers[@]}"; do
    mkdir "/sys/fs/cgroup/$controller"
    mount -t cgroup -o "${controller/systemd/none,name=systemd}" none "/sys/fs/cgroup/$controller"
  done

  mount --bind /proc/sys /proc/sys
  [[ -n ${SHARE_NETWORK:-} ]] || mount --bind /proc/sys/net /proc/sys/net
  mount -o remount,bind,ro /proc/sys
}

# A kubelet requires these settings of the whole host. It gets files with the values instead.
cover_kernel_settings() {
  local setting file
  for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    file=$(mktemp -p /run)
    echo "${setting#*=}" >"$file"
    mount --bind "$file" "/proc/sys/${setting%=*}"
  done
}

if [[ ${CONFINED:-} != "$name" ]]; then
  cgroups=() child=
  trap clean_up EXIT
  trap 'exit 143' TERM INT
  create_cgroups
  enter_namespaces "$@" &
  child=$!

  status=0
  wait $child || status=$?
  child=
  exit $status
fi

mount_private_directories
mount_kernel_directories
cover_kernel_settings
mount -o remount,bind,ro /
mount --make-rshared /
hostname "$name"
[[ -n ${SHARE_NETWORK:-} ]] || ip link set lo up

cd "$WORK"
TMPDIR=/var/tmp HOME=/var/tmp exec "${@:2}"
