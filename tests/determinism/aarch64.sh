#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
# Cross-compiles replay_probe for aarch64, runs it under qemu-user and compares its hashes with those of a native node.
# The probe needs only the cross compiler's libraries: fmt, xxHash and FlatBuffers are used as headers only.
# usage: aarch64.sh BUILD
set -euo pipefail
shopt -s extglob globstar
build=$(readlink -f "${1:?usage: aarch64.sh BUILD}")
cd "$(dirname "$(readlink -f "$0")")/../.."
[[ $(uname -m) == x86_64 ]] || { echo "skipped: the host is not x86-64"; exit 77; }
cross=$build/aarch64
probe=$cross/tests/determinism/replay_probe
objects=() options=()
compiler=aarch64-conda-linux-gnu-g++
mkdir -p "$(dirname "$probe")" "$cross/include/lockstep/detail"

# The probe links nothing from BUILD, so its libraries may have other versions.
: >"$cross/include/lockstep/detail/library_versions.hpp"

# unit NAME SOURCE...: compiles the sources as one translation unit, except tests and the code that needs libdw.
unit() {
  echo "compiling $1 for aarch64"
  printf '#include "%s"\n' "${@:2}" | grep -v -e _test.cpp -e /symbolizer.cpp |
    "$compiler" -x c++ -std=c++23 -O2 -ffp-contract=off -fsigned-char -ffunction-sections -fdata-sections \
      -Wno-psabi -Wno-subobject-linkage -DFMT_HEADER_ONLY -DFLATBUFFERS_LOCALE_INDEPENDENT=0 \
      -I"$cross/include" -I. -Ibase/include -Iactors -Iexamples/bank -I"$build/actors" -I"$build/schemas" -I"$build/examples/bank" \
      "${options[@]}" -idirafter /usr/include -c - -o "$cross/$1.o"
  objects+=("$cross/$1.o")
}

unit actors actors/src/*.cpp actors/src/!(links)/!(state_view|upgrade_plan).cpp
unit journal base/!(coverage).cpp journal/{disk,format,read}/*.cpp journal/{repair/skips,snapshot/snapshots}.cpp
# A flattened function inlines all that it can see, which takes very long if that includes the code of fmt's callers.
execution=(runtime/{apply,executor,queries}/**/*.cpp)
mapfile -t flattened < <(grep -l gnu::flatten "${execution[@]}")
mapfile -t others < <(grep -L gnu::flatten "${execution[@]}")
for source in "${flattened[@]}"; do unit "$(basename "$source" .cpp)" "$source"; done
unit runtime runtime/{core,crash,memory}/*.cpp "${others[@]}" \
  replay/core/replay.cpp tests/determinism/no_symbolizer.cpp

# link_probe PATH: builds the probe, and a script at PATH that runs it.
link_probe() {
  local objects=("${objects[@]}")
  unit "$(basename "$1")" tests/determinism/replay_probe.cpp
  # Unused functions refer to sources that were not compiled, so the linker must discard them.
  "$compiler" -static-libstdc++ -static-libgcc -pthread -Wl,--gc-sections "${objects[@]}" -o "$1.aarch64"
  printf '#!/bin/sh\nexec qemu-aarch64 -L %q "$0.aarch64" "$@"\n' "$("$compiler" -print-sysroot)" >"$1"
  chmod +x "$1"
}

link_probe "$probe"
options=(-DPROBE_PARTICLES -I"$build/tests/determinism" -fsanitize=float-cast-overflow -fno-sanitize-recover=float-cast-overflow)
link_probe "$cross/particles_probe"
tests/determinism/floats.sh "$build" "$cross/particles_probe"
exec tests/determinism/compilers.sh "$build" "$build" "$cross"
