#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# usage: install_headers.sh INCLUDEDIR BASE DIRECTORY...
# Run by `meson install`. Installs lockstep/**/*.hpp from each BASE/DIRECTORY.
set -eu
case $1 in
  /*) target=${DESTDIR:-}$1 ;;
  *) target=$MESON_INSTALL_DESTDIR_PREFIX/$1 ;;
esac
base=$2
shift 2
for directory; do
  cd "$base/$directory"
  find lockstep -name '*.hpp' | xargs -I {} install -D -C -m 644 {} "$target/{}"
done
