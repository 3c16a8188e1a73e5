#!/bin/sh
# usage: replay_test.sh PROGRAM
# Records the requests of `bench` on a real node. Replays them with another clock, heap, environment and so on.
set -eu
program=$(realpath "$1")
export program
export LOCKSTEP_JOURNAL_SEGMENT_BYTES=16777216  # Each replay reads the whole segment.
unset MALLOC_PERTURB_  # Meson sets it, and it is slow. --matrix fills the heap with garbage itself.
data=$(mktemp -d)
"$program" dev --data "$data" --free-ports --exec '"$program" bench --connect "$DEV_CONNECT" --count 200'
"$program" verify --checked --data "$data/node1"
"$program" verify --matrix --data "$data/node1"
rm -rf "$data"  # After a failure, the journal is kept for debugging.
