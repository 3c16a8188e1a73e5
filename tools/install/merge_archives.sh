#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# usage: merge_archives.sh OUTPUT ARCHIVE...
# Merges static libraries into one. Meson's link_whole would do this, but Meson 1.0.1 miscounts the objects of a unity
# build that has generated headers.
output=$1
shift
{ echo "create $output"; printf 'addlib %s\n' "$@"; echo save; } | ar -M
