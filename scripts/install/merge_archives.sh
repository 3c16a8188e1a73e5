#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# usage: merge_archives.sh OUTPUT ARCHIVE...
# Merges static libraries into one. Meson's link_whole would do this, but Meson 1.0.1 miscounts the objects of a unity
# build that has generated headers.
set -eu
output=$1
shift
{ echo "create $output"; printf 'addlib %s\n' "$@"; echo save; } | ar -M

# The linker keeps one copy of each inline function. An application with another version of a header-only library would
# therefore run a mixture of both. Rename the symbols of Boost, CLI11, JSON and toml++, which no public header uses.
nm --quiet --defined-only "$output" |
  awk '$3 ~ /^_Z.*(5boost|3CLI|8nlohmann|4toml)/ && !seen[$3]++ {print $3, $3 ".lockstep"}' >"$output.symbols"
objcopy --redefine-syms="$output.symbols" "$output"
rm "$output.symbols"
