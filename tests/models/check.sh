#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
# Checks verdicts.pml exhaustively. Also checks that it fails without each safeguard. Needs the Debian package `spin`.
set -euo pipefail
command -v spin >/dev/null || { echo "spin is not installed; run: sudo apt-get install spin" >&2; exit 2; }

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cp "$(dirname "$0")/verdicts.pml" "$work"
cd "$work"

# usage: expect ERRORS [SWITCH]...
expect() {
  spin "${@:2}" -a verdicts.pml >/dev/null
  cc -O1 -w -DSAFETY -DNOREDUCE -o pan pan.c
  ./pan -E -w26 -m100000 >result || true

  echo "${*:2}: $(grep -o 'errors: [0-9]*' result), $(grep -o '[0-9.e+]* states, stored' result)"
  if grep -q 'max search depth too small' result || ! grep -q "errors: $1\$" result; then
    echo "expected $1 errors from a complete search" >&2
    exit 1
  fi
}

expect 0 -DPRESENT
expect 0 -DABSENT
for switch in NEVER_SKIPS COUNTS_OLD_REPORTS MAJORITY_SUFFICES ACTS_BEFORE_COMMIT KEEPS_EVIDENCE WAITS_IN_MEMORY; do
  expect 1 "-D$switch"
done
for switch in NEVER_SKIPS FORGETS_CONTACT SENDS_NO_SKIPS ABSENTEE_EXECUTES; do
  expect 1 -DABSENT "-D$switch"
done
