#!/bin/sh
# usage: replay_test.sh PROGRAM
# Records a run of `explore`. Replays it with another clock, heap, environment and so on.
set -eu
program=$(realpath "$1")
unset MALLOC_PERTURB_  # Meson sets it, and it is slow. --matrix fills the heap with garbage itself.
data=$(mktemp -d)
status=0
"$program" dev explore --runs 200 --seed 1 --out "$data" || status=$?
case $status in
  0) options= ;;
  1) # The `explore` test reports this failure. Its shrunk run may be too short for a snapshot.
    options='--skip restore'
    echo "replaying only the run that fails; fix that failure for a full check" ;;
  *) exit $status ;;
esac
"$program" verify --checked --data "$data/1"
"$program" verify --matrix $options --data "$data/1"
rm -rf "$data"  # After a failure, the journal is kept for debugging.
