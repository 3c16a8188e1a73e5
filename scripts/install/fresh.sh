#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
# usage: fresh.sh SUITE MIRROR NPM_REGISTRY MICROMAMBA COMMAND... < SOURCES.tar
# Implements ./dev fresh. Must run as root. An empty NPM_REGISTRY selects npm's default.
set -euo pipefail
suite=$1 mirror=$2 registry=$3 micromamba=$4

# The script runs itself again in new mount and PID namespaces. All mounts and processes end with those namespaces,
# so the chroot is a plain directory by the time it is deleted.
if [[ -z ${LOCKSTEP_CHROOT:-} ]]; then
  LOCKSTEP_CHROOT=$(mktemp -d "/var/tmp/lockstep-$suite.XXXXXX")
  export LOCKSTEP_CHROOT
  trap 'rm -rf --one-file-system "$LOCKSTEP_CHROOT"' EXIT
  unshare --mount --pid --kill-child --mount-proc "$0" "$@"
  exit
fi
shift 4
trap 'exit 130' INT TERM

# The parent directory has mode 0700, which keeps other users away from the passwordless sudo inside.
root=$LOCKSTEP_CHROOT/root log=$LOCKSTEP_CHROOT/debootstrap.log
if ! debootstrap --variant=minbase --include=sudo "$suite" "$root" "$mirror" </dev/null >"$log" 2>&1; then
  tail -n 20 "$log" >&2
  echo "dev: debootstrap cannot install '$suite' from $mirror; check the suite name and the mirror" >&2
  exit 1
fi
cp /etc/hosts "$root/etc/"
install "$micromamba" "$root/usr/bin/micromamba"
apt-config dump Acquire::http Acquire::https >"$root/etc/apt/apt.conf.d/99host"
# An installed system also has the security archive. Debian 12 has LLVM 22 only there.
security=${mirror%/}-security
if /usr/lib/apt/apt-helper download-file "$security/dists/$suite-security/InRelease" "$LOCKSTEP_CHROOT/InRelease" &>/dev/null; then
  echo "deb $security $suite-security main" >>"$root/etc/apt/sources.list"
else
  echo "dev: $security has no security archive for $suite, so the chroot may lack clang 22" >&2
fi
echo force-unsafe-io >"$root/etc/dpkg/dpkg.cfg.d/disposable"
mount --bind "$root" "$root"
mount -t proc proc "$root/proc"
mount --rbind /sys "$root/sys"
mount --rbind /dev "$root/dev"

chroot "$root" useradd --create-home user
echo 'user ALL=(ALL) NOPASSWD: ALL' >"$root/etc/sudoers.d/user"
as_user() { chroot --userspec=user:user "$root" env -i HOME=/home/user USER=user PATH=/usr/bin:/bin "$@"; }
[[ -z $registry ]] || echo "registry=$registry" >>"$root/home/user/.npmrc"
if [[ -f /etc/ssl/certs/ca-certificates.crt ]]; then
  cp /etc/ssl/certs/ca-certificates.crt "$root/etc/host-authorities.crt"
  echo cafile=/etc/host-authorities.crt >>"$root/home/user/.npmrc"
  echo 'ssl_verify: /etc/host-authorities.crt' >"$root/home/user/.mambarc"
fi
as_user mkdir /home/user/lockstep
as_user tar -x -C /home/user/lockstep
as_user env -C /home/user/lockstep "$@" </dev/null
