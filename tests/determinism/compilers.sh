#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
# Captures a journal from a live node and replays it with different compilers, optimisation levels, executor counts
# and thread layouts. The state, chain and effects hashes must match.
# usage: compilers.sh NODE_BUILD PROBE_BUILD...
set -euo pipefail
source "$(dirname "$0")/support.sh"
[[ $# -ge 2 ]] || die "usage: compilers.sh NODE_BUILD BUILD..."

bank=$1/examples/bank/bank; shift
start_node capture "$bank" --data "$work/data"
node=$node_pid
"$bank" bench --connect "$(address capture listen)" --count 60000 >/dev/null
stop_node "$node"
"$bank" verify --data "$work/data" >/dev/null || die "the capturing build cannot replay its own journal"

expected=
for build in "$@"; do
  for executors in 1 2 4; do
    for layout in one dedicated; do
      bits=$("$build/tests/determinism/replay_probe" "$work/data" "$executors" "$layout")
      expected=${expected:-$bits}
      [[ $bits == "$expected" ]] || die "$build, $executors executors, $layout: got $bits, expected $expected"
    done
  done
done
printf 'equal in %d builds: %s\n' "$#" "$expected"
