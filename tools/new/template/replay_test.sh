#!/bin/sh
# usage: replay_test.sh PROGRAM
# Records a run of `explore`. Replays it with another clock, heap, environment and so on.
set -eu
program=$(realpath "$1")
unset MALLOC_PERTURB_  # Meson sets it, and it is slow. --matrix fills the heap with garbage itself.
data=$(mktemp -d)
# Status 1 means that the saved run has a failure, which the `explore` test reports.
"$program" dev explore --runs 200 --seed 1 --out "$data" || [ $? = 1 ]
"$program" verify --checked --data "$data/1"
"$program" verify --matrix --data "$data/1"
rm -rf "$data"  # After a failure, the journal is kept for debugging.
