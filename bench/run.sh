#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
# ./dev bench: builds optimized benchmarks in build/bench and runs them sequentially.
set -euo pipefail
cd "$(dirname "$(readlink -f "$0")")/.."
PATH=$PWD/build/toolchain/bin:/usr/bin:/bin:/usr/sbin:/sbin:$PATH
export PYTHONPATH=$PWD/bench/support:$PWD/tests/harness

die() { printf 'dev bench: %s\n' "$*" >&2; exit 1; }

# A benchmark is bench/NAME/bench_NAME.cpp or bench/NAME/bench_NAME.py. A script lists its build targets in a
# "# builds: TARGET..." line. Underscores in NAME become dashes on the command line.
known() {
  local source folder
  for source in bench/*/bench_*.cpp bench/*/bench_*.py; do folder=$(basename "$(dirname "$source")"); echo "${folder//_/-}"; done | sort
}

asks_for_help() { [[ " $* " == *" --help "* || " $* " == *" -h "* ]]; }

usage() {
  cat <<TXT
usage: ./dev bench [NAME...] [-- OPTION...]
       ./dev bench --list
       ./dev bench cluster [--help | --hosts A,B,C] [OPTION...]
       ./dev bench instructions [--help | OPTION...]

Builds and runs the named benchmarks. The default is all of them:
  $(known | paste -sd' ')

Options after a name or after -- are passed to each benchmark:
  --seconds N   Time limit
  --mib N       Journal size (replay) or state size (backup)
  --messages N  Number of messages for the debugging commands (replay only)
  --actors N    Number of actors whose memory use is measured (actors only)
  --help        Describe the benchmark

A successful run replaces build/bench-results/NAME with its results (.csv), histograms (.hgrm) and plots (.svg).
A failed run leaves what it has written in build/bench-results/NAME.new.
On a shared machine, run "chrt -f 50 ./dev bench NAME" as root. Do not use chrt for a benchmark that starts
servers, because it starves the kernel threads that complete disk writes.
TXT
}

# supervised COMMAND...: runs COMMAND in the background, so that the signal traps can stop it. They always send
# SIGTERM, because background commands ignore SIGINT.
child=
supervised() {
  "$@" &
  child=$!
  wait "$child"
  child=
}
stop() {
  trap '' HUP INT TERM
  if [[ -n $child ]]; then
    kill -TERM "$child" || true
    wait "$child" || true
  fi
  exit $((128 + $1))
}
trap 'stop 1' HUP
trap 'stop 2' INT
trap 'stop 15' TERM

# keep_last_failure: restores the files of the last failed run if this one has written none, as after a usage error.
fresh=
keep_last_failure() {
  [[ ! -d $fresh ]] || rmdir --ignore-fail-on-non-empty "$fresh"
  [[ -n $fresh && -d $fresh.earlier ]] || return 0
  if [[ -d $fresh ]]; then rm -rf "$fresh.earlier"; else mv "$fresh.earlier" "$fresh"; fi
}
trap keep_last_failure EXIT

names=()
while [[ $# -gt 0 ]]; do
  [[ ${#names[@]} -eq 0 || $1 != -* || $1 == -- ]] || break
  case $1 in
    --help | -h) usage; exit ;;
    --list) known; exit ;;
    --) shift; break ;;
    -*) die "unknown option $1 (see ./dev bench --help)" ;;
    *) known | grep -qx -- "$1" || die "unknown benchmark $1; choose from: $(known | paste -sd' ')"; names+=("$1"); shift ;;
  esac
done
[[ ${#names[@]} -gt 0 ]] || mapfile -t names < <(known)

for name in "${names[@]}"; do
  folder=bench/${name//-/_} stem=bench_${name//-/_} results=build/bench-results/$name
  if [[ -f $folder/$stem.py ]]; then
    read -ra targets < <(sed -n 's/^# builds: //p' "$folder/$stem.py")
    run=(python3 -B "$folder/$stem.py" build/bench)
  else
    targets=("$folder/$stem")
    run=("build/bench/$folder/$stem")
  fi
  if asks_for_help "$@" && [[ -f $folder/$stem.py ]]; then
    "${run[@]}" --help
    continue
  fi

  supervised ninja -C build/bench "${targets[@]}" >&2
  printf '\n==> %s\n' "$name" >&2
  fresh=$results.new
  rm -rf "$fresh.earlier"
  [[ ! -d $fresh ]] || mv "$fresh" "$fresh.earlier"
  supervised "${run[@]}" --out "$fresh" "$@"
  # --help writes no results.
  [[ -n $(ls "$fresh" 2>/dev/null) ]] || { keep_last_failure; continue; }
  [[ ! -e $fresh/figures.csv ]] || python3 -B bench/support/report.py "$fresh"
  rm -rf "$results" "$fresh.earlier"
  mv "$fresh" "$results"
  printf 'results are in %s\n' "$results"
  [[ ! -e $results/report.html ]] || printf 'open %s\n' "$results/report.html"
done
