#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
# Runs the random-fault cluster simulation for SECONDS, starting at FIRST_SEED (default: random). One process uses
# durability `fsync` and the other `write`.
# Prints progress every minute and a reproduction command for each failing seed.
# usage: torture.sh BUILD SECONDS [FIRST_SEED [SEEDS]]     SECONDS may be 0 to run exactly SEEDS seeds
set -uo pipefail
build=$1 seconds=$2 first=${3:-$(od -An -N4 -tu4 /dev/urandom | tr -d ' ')}
each=$((${4:-2000000000} / 2))
program=$build/tests/simulation/simulation_test
echo "starting at seed $first"
pids=()
trap 'kill "${pids[@]}" 2>/dev/null; exit 130' INT TERM
cases=('random faults*' 'durability write loses*')
for half in 0 1; do
  # Discard the verbose node logs. Failures are reported on stdout.
  LOCKSTEP_SECONDS=$seconds LOCKSTEP_SEEDS=$each LOCKSTEP_FIRST_SEED=$((first + half * each)) \
    "$program" -tc="${cases[half]}" 2>/dev/null | sed -u "s/^/$half: /" &
  pids+=($!)
done
status=0
for pid in "${pids[@]}"; do wait "$pid" || status=1; done
exit $status
