#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
# Long-running fault injection against simulated and real disks, nodes and clusters.
# Each failure prints a reproduction command.
# usage: torture.sh BUILD [--short]     called by ./dev torture
set -uo pipefail
build=$1 length=${2:---long}
case $length in
  --short) form=--short seeds=16 kills=4 cuts=6 rounds=5 seconds=30 campaigns=50 ;;
  --long) form='' seeds=2000 kills=200 cuts=60 rounds=50 seconds=7200 campaigns=5000 ;;
  *) echo "torture: unknown option $length" >&2; exit 2 ;;
esac
here=$(dirname "$(readlink -f "$0")")
passed=0 failed=0 skipped=0

# attempt TEXT COMMAND...
attempt() {
  local text=$1 started=$SECONDS status=0; shift
  echo "### $text"
  "$@" || status=$?
  case $status in
    0) passed=$((passed + 1)); echo "  ok    $text, $((SECONDS - started)) s" ;;
    77) skipped=$((skipped + 1)); echo "  skip  $text" ;;
    *) failed=$((failed + 1)); echo "  FAIL  $text; reproduce with: $*" ;;
  esac
}


attempt "simulated disk faults" "$here"/faults/torture.sh $form "$build"
attempt "node simulation, $seeds seeds" env LOCKSTEP_SEEDS=$seeds "$build"/tests/simulation/simulation_test --minimal \
  -sf='*/kv_simulation_test.cpp,*/session_simulation_test.cpp'
attempt "Raft simulation, $seeds seeds per fault profile" env LOCKSTEP_SEEDS=$seeds "$build"/tests/consensus_test --minimal \
  -sf=cluster/consensus/simulation_test.cpp
attempt "cluster simulation with membership changes and clean shutdowns, seeds 1 to $campaigns" \
  "$here"/simulation/torture.sh "$build" 0 1 $campaigns
attempt "upgrade simulation, $seeds seeds" env LOCKSTEP_SEEDS=$seeds "$build"/tests/simulation/simulation_test --minimal \
  -tc='an upgrade survives*'
attempt "backup simulation, $seeds seeds" env LOCKSTEP_SEEDS=$seeds "$build"/tests/simulation/simulation_test --minimal \
  -tc='a backup survives*'
attempt "combined simulation, $seeds seeds" env LOCKSTEP_SEEDS=$seeds "$build"/tests/simulation/simulation_test --minimal \
  -tc='the guarantees hold*'
attempt "crash simulation, $seeds seeds" env LOCKSTEP_SEEDS=$seeds "$build"/tests/simulation/simulation_test --minimal \
  -tc='no result that a client saw*'
attempt "cluster simulation, $seconds s" "$here"/simulation/torture.sh "$build" $seconds
attempt "power cuts of a majority with durability write, $seeds seeds" env LOCKSTEP_SEEDS=$seeds \
  "$build"/tests/simulation/simulation_test --minimal -tc='after a power cut of a majority*'
for durability in fsync write; do
  for example in bank kv; do
    attempt "$rounds rounds of kills, stops and partitions of three members, $example, durability $durability" \
      python3 "$here"/campaigns/cluster_rounds.py --build "$build" --example $example --rounds $rounds --durability $durability
  done
done
pytest=(env "TEST_BUILD=$build" python3 -m pytest)
attempt "kill -9 under load, $kills times" "${pytest[@]}" "$here"/end_to_end/storage/kv_crash_test.py --rounds $kills
attempt "file system power cut under load, $cuts times" "${pytest[@]}" "$here"/end_to_end/storage/power_cut_test.py --rounds $cuts
attempt "the client libraries through $rounds leader kills" "${pytest[@]}" "$here"/end_to_end/clients/client_scenario_test.py --rounds $rounds
attempt "a full disk" "${pytest[@]}" "$here"/end_to_end/storage/full_disk_test.py
if [[ $length == --long ]]; then
  attempt "explore finds all planted bugs" "${pytest[@]}" "$here"/explore/explore_test.py -k planted --rounds $rounds
  for durability in fsync write; do
    attempt "30-minute soak of three members, durability $durability" \
      env "TMPDIR=${TMPDIR:-/var/tmp}" python3 "$here"/campaigns/cluster_soak.py --build "$build" --durability $durability
  done
fi
attempt "equal hashes on x86-64 and aarch64" "$here"/determinism/aarch64.sh "$build"
printf '\n%d passed, %d failed%s\n' $passed $failed "$([[ $skipped -eq 0 ]] || echo ", $skipped skipped")"
[[ $failed -eq 0 ]]
