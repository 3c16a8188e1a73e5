# SPDX-License-Identifier: Apache-2.0
# Helpers for shell tests that run nodes. Source this file after `set -euo pipefail`.
# Nodes listen on ephemeral loopback ports and are killed when the script exits.

work=$(mktemp -d "${TMPDIR:-/tmp}/lockstep-XXXXXX")
nodes=()

cleanup() {
  local pid
  for pid in "${nodes[@]:-}"; do
    [[ -n $pid ]] && kill -KILL "$pid" 2>/dev/null && wait "$pid" 2>/dev/null || true
  done
  rm -rf "$work"
}
trap cleanup EXIT

die() { printf 'FAIL: %s\n' "$*" >&2; exit 1; }

# start_node NAME PROGRAM ARGUMENT...: starts `PROGRAM serve` and waits until it is ready. Sets node_pid.
start_node() {
  local name=$1 program=$2; shift 2
  rm -f "$work/$name.ready"
  "$program" serve --ready-file "$work/$name.ready" --listen 127.0.0.1:0 --admin 127.0.0.1:0 "$@" 2>"$work/$name.log" &
  node_pid=$!
  nodes+=("$node_pid")
  local tries=0
  while [[ ! -s $work/$name.ready ]]; do
    kill -0 "$node_pid" 2>/dev/null || { cat "$work/$name.log" >&2; die "node $name exited before it was ready"; }
    tries=$((tries + 1))
    [[ $tries -lt 1200 ]] || { cat "$work/$name.log" >&2; die "node $name was not ready within 60 s"; }
    sleep 0.05
  done
}

# address NAME listen|resp|admin: prints an address of a started node.
address() { sed -n "s/.*\"$2\": *\"\([^\"]*\)\".*/\1/p" "$work/$1.ready"; }

# stop_node PID: sends SIGTERM and requires a clean exit.
stop_node() {
  local status=0
  kill -TERM "$1"
  wait "$1" || status=$?
  [[ $status -eq 0 ]] || die "node exited with status $status after SIGTERM"
}
