#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
# Records a journal of floating-point state with BUILD's particles. Replays it with PROBE, a replay_probe for that
# actor, or else with other builds of the actor against the installed SDK. The hashes must match.
# usage: floats.sh BUILD [PROBE]
set -euo pipefail
here=$(dirname "$0")
source "$here/support.sh"
build=$(readlink -f "${1:?usage: floats.sh BUILD [PROBE]}")

particles=$build/tests/determinism/particles
start_node capture "$particles" --data "$work/data"
"$particles" bench --connect "$(address capture listen)" --count 5000 >/dev/null
stop_node "$node_pid"
expected=$("$particles" verify --data "$work/data" --json) || die "particles cannot replay its own journal"
grep -q 'does not fit in the integer' "$work/capture.log" || die "no conversion trapped"

if [[ $# == 2 ]]; then
  result=$("$2" "$work/data" 1 one)
  read -r _ _ root effects _ <<<"$result"
  [[ $expected == *"\"$root\""* && $expected == *"\"$effects\""* ]] || die "$2: got $result, expected $expected"
  echo "floating point is equal in $2"
  exit
fi

read -ra sdk < <(pkg-config --cflags --libs "$(find "$build/tests/programs/sdk" -name lockstep.pc)")
# clang would otherwise take the linker from the directory of g++, which may not search the system's libraries.
clang="clang++-22 $("$here/../../scripts/install/clang_options.sh") --ld-path=$(command -v ld)"
for compiler in 'g++ -O0' "$clang -O2"; do
  $compiler -std=c++23 -I"$build/tests/determinism" "$here/particles.cpp" "${sdk[@]}" -o "$work/other"
  "$work/other" verify --data "$work/data" >"$work/report" || die "$compiler: $(cat "$work/report")"
  echo "floating point is equal with $compiler"
done
