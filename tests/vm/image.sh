#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
# usage: image.sh DIRECTORY MIRROR PACKAGE...
# Creates the kernels of Debian 12 and 13, and a root file system with systemd and the packages. The root file system has
# the host's Debian release, so that it can run the host's programs. Must run as root. Keeps files that are up to date.
set -euo pipefail
output=$1 mirror=$2
shift 2
# shellcheck source=/dev/null
suite=$(. /etc/os-release && echo "$VERSION_CODENAME")
identity="$(sha256sum <"$0") $suite $*"
[[ $(cat "$output/identity" 2>/dev/null) != "$identity" ]] || exit 0
work=$(mktemp -d /var/tmp/lockstep-vm.XXXXXX)
trap 'rm -rf --one-file-system "$work"' EXIT
chmod 755 "$work"  # apt downloads as its own user.

bootstrap() {
  mmdebstrap --quiet --dpkgopt=force-unsafe-io \
    --aptopt="Acquire::Languages none; $(apt-config dump Acquire::http Acquire::https)" "$@" "$mirror"
}

# The cloud kernels have NVMe and ext4 built in, so they need no initramfs.
for release in bookworm:6.1 trixie:6.12; do
  bootstrap --variant=extract --include=linux-image-cloud-amd64 "${release%:*}" "$work/kernel"
  install -m 644 "$work"/kernel/boot/vmlinuz-"${release#*:}".* "$output/vmlinuz-${release#*:}"
  rm -rf "$work/kernel"
done

root=$work/root
bootstrap --variant=apt --include="$*" "$suite" "$root"
echo '127.0.0.1 localhost vm' >"$root/etc/hosts"
echo vm >"$root/etc/hostname"
: >"$root/etc/resolv.conf"
chroot "$root" systemctl --quiet mask ldconfig tmp.mount timers.target
rm -f "$output/root.img"
mkfs.ext4 -q -d "$root" -E lazy_itable_init=0 "$output/root.img" 16G
echo "$identity" >"$output/identity"
