#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
# Finds libraft 0.22 or newer for Meson, and prints the directory to put on PKG_CONFIG_PATH; nothing where the package
# libraft-dev serves. Debian 12 has 0.15.0 only, which loses acknowledged writes: there Debian 13's source package is taken
# from the mirror this machine already uses, checked by apt's own signatures, built once, and kept outside the repository
# in ${XDG_CACHE_HOME:-~/.cache}/lockstep/libraft-VERSION. Needs no root; `packages` prints the group of packages.list that
# has to be installed first, if any.
# usage: libraft.sh | libraft.sh packages
set -euo pipefail
export LC_ALL=C.UTF-8
oldest=0.22 suite=trixie
cache=${XDG_CACHE_HOME:-$HOME/.cache}/lockstep
keyring=/usr/share/keyrings/debian-archive-keyring.gpg

die() { printf 'libraft: %s\n' "$*" >&2; exit 1; }

# Found already: nothing to install, nothing to ask apt.
built=$(find "$cache" -path '*/libraft-*/lib/libraft.a' -printf '%h/pkgconfig\n' 2>/dev/null | sort -V | tail -n 1 || true)
if [[ -n $built ]]; then
  [[ ${1:-} == packages ]] || echo "$built"
  exit
fi

candidate=$(apt-cache policy libraft-dev 2>/dev/null | awk '/Candidate:/{print $2}')
packaged() { [[ -n $candidate && $candidate != '(none)' ]] && dpkg --compare-versions "$candidate" ge $oldest; }
if [[ ${1:-} == packages ]]; then
  if packaged; then echo cluster-package; else echo cluster; fi
  exit
fi
if packaged; then exit; fi

# shellcheck disable=SC1091
codename=$(. /etc/os-release && echo "${VERSION_CODENAME:-}")
mirror=$(apt-get indextargets --format '$(RELEASE) $(COMPONENT) $(REPO_URI)' 'Created-By: Packages' 2>/dev/null |
  awk -v release="$codename" '$1 == release && $2 == "main" {print $3; exit}')
[[ -n $mirror ]] || die "no apt source for '$codename main' to take Debian's source package from"
[[ -r $keyring ]] || die "$keyring is missing; install debian-archive-keyring"

mkdir -p "$cache"
work=$(mktemp -d "$cache/building.XXXXXX")
trap 'rm -rf "$work"' EXIT
mkdir -p "$work"/{lists/partial,cache/archives/partial,sources.list.d,source,root}
cat > "$work/sources.list.d/source.sources" <<TXT
Types: deb-src
URIs: $mirror
Suites: $suite
Components: main
Signed-By: $keyring
TXT
apt_get() {
  # A mirror that does not answer is given up soon: without it the cluster is left out, and the rest is built.
  apt-get -q -o Acquire::Retries=1 -o Acquire::http::Timeout=20 -o Acquire::https::Timeout=20 \
    -o Dir::Etc::SourceList=/dev/null -o Dir::Etc::SourceParts="$work/sources.list.d" \
    -o Dir::State::Lists="$work/lists" -o Dir::Cache="$work/cache" -o APT::Sandbox::User= "$@"
}
{
  apt_get update
  (cd "$work/source" && apt_get source --download-only raft)
} >"$work/log" 2>&1 || { cat "$work/log" >&2; die "apt could not fetch the source package raft of $suite; its own words are above"; }

description=$(find "$work/source" -name 'raft_*.dsc')
version=$(awk '/^Version:/{print $2; exit}' "$description")
dpkg --compare-versions "$version" ge $oldest || die "$suite has libraft $version, older than $oldest"
prefix=$cache/libraft-$version
echo "building libraft $version, once, into $prefix" >&2
# apt has checked the files against the signed index. dpkg-source would look for the uploader's key too.
{
  dpkg-source --no-check -x "$description" "$work/source/raft"
  cd "$work/source/raft"
  autoreconf -i
  # Static: a program then runs on machines, and for users, that have nothing of this.
  ./configure --prefix="$prefix" --disable-shared --with-pic --disable-uv --disable-lz4 --disable-v0 --disable-fixture \
    CFLAGS='-O2 -g -fno-strict-aliasing'
  make -j"$(nproc)"
  make install DESTDIR="$work/root"
} >>"$work/log" 2>&1 || { tail -n 60 "$work/log" >&2; die "libraft $version could not be built"; }
[[ -e $prefix/lib/libraft.a ]] || rm -rf "$prefix"
mv -T "$work/root$prefix" "$prefix" 2>/dev/null || [[ -e $prefix/lib/libraft.a ]] || die "could not move the build to $prefix"
echo "$prefix/lib/pkgconfig"
