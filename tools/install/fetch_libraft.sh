#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# usage: fetch_libraft.sh DIRECTORY
# Copies the archive named in subprojects/raft.wrap from this machine's Debian mirror to DIRECTORY, which is Meson's
# package cache. A build on Debian therefore needs no other server. If this script fails, Meson tries the wrap's URL.
set -eu
here=$(dirname "$0")
wrap() { sed -n "s/^$1 = //p" "$here/../../subprojects/raft.wrap"; }
archive=$(wrap source_filename)
[ ! -e "$1/$archive" ] || exit 0
mirror=$("$here/debian_mirror.sh")
mkdir -p "$1"
/usr/lib/apt/apt-helper -o Acquire::Retries=1 -o Acquire::http::Timeout=20 \
  download-file "${mirror}pool/main/r/raft/$archive" "$1/$archive.part" "SHA256:$(wrap source_hash)"
mv "$1/$archive.part" "$1/$archive"
