#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
# Runs a compiler through ccache, with settings that let all checkouts share the cached objects.
# Objects with debug information are not shared, because gdb and `lint` read the sources at the paths stored in them.
# usage: ccache.sh COMPILER ARGUMENT...
set -euo pipefail

# A precompiled header differs in every build, and clang stores absolute paths in it. Each build tree therefore compiles
# its own, and ccache identifies it by HEADER.sum, a checksum of the preprocessed text.
if [[ ${!#} == *.hpp && $* =~ \ -o\ ([^ ]+\.[gp]ch)\  ]]; then
  output=${BASH_REMATCH[1]}
  "${@/#"$output"/-}" -E -P -dD -w | sha256sum >"$output.sum"
  exec "$@"
fi

export CCACHE_BASEDIR=${0%/tools/install/*} CCACHE_PCH_EXTSUM=1 CCACHE_SLOPPINESS=pch_defines,time_macros
exec ccache "$@"
