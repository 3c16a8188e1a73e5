#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# usage: fetch_libraft.sh SUBPROJECTS [--offline]
# Unpacks libraft from Debian's source archive into the directory SUBPROJECTS. Takes the archive from
# SUBPROJECTS/packagecache, or else from this machine's Debian mirror, so a build on Debian needs no other server.
# If this script fails, Meson uses the upstream archive of raft.wrap, which has the same sources but another hash.
set -eu
here=$(dirname "$0")
directory=raft-0.22.1
archive=raft_0.22.1.orig.tar.gz
hash=7e45b6f24f3671c9bfd5b146814493f87cb2e560712bd469c1f5969a4b94291a
build_files=$here/../../subprojects/packagefiles/raft

# Meson would keep the build files of an earlier checkout.
[ ! -e "$1/$directory" ] || exec cp -Ru "$build_files/." "$1/$directory"
cached=$1/packagecache/$archive
if [ ! -e "$cached" ]; then
  [ "${2:-}" != --offline ] || exit 1
  mirror=$("$here/debian_mirror.sh")
  mkdir -p "$1/packagecache"
  /usr/lib/apt/apt-helper -o Acquire::Retries=1 -o Acquire::http::Timeout=20 \
    download-file "${mirror}pool/main/r/raft/$archive" "$cached.part" "SHA256:$hash"
  mv "$cached.part" "$cached"
fi
echo "$hash  $cached" | sha256sum --check --quiet

work=$(mktemp -d "$1/packagecache/unpack.XXXXXX")
trap 'rm -rf "$work"' EXIT
tar -x --no-same-owner -f "$cached" -C "$work"
cp -R "$build_files/." "$work/$directory"
mv -T "$work/$directory" "$1/$directory"
