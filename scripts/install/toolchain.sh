#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
# usage: toolchain.sh DIRECTORY TOOL...
# Links the commands of each TOOL into DIRECTORY/bin. TOOL is g++, cmake, node or aarch64-g++.
# Debian 12 and 13 have only older versions. So it takes a tool from PATH if that is new enough, and otherwise installs it
# from conda-forge with micromamba. The installation is outside the checkout, because installed programs load its libraries.
set -euo pipefail
shopt -s inherit_errexit
directory=$(realpath --canonicalize-missing "$1")
installations=${XDG_DATA_HOME:-$HOME/.local/share}/lockstep
shift

die() { printf 'dev: %s\n' "$*" >&2; exit 1; }

# describe TOOL: sets its oldest version, its commands and its packages in conda-forge.
describe() {
  case $1 in
    g++)
      oldest=16 commands=(g++ gcc c++ cc gcov)
      packages=("gxx_impl_linux-$(uname -m | sed s/x86_//)>=$oldest") ;;
    cmake) oldest=4.4 commands=(cmake ctest) packages=("cmake>=$oldest") ;;
    node) oldest=26 commands=(node npm npx) packages=("nodejs>=$oldest") ;;
    aarch64-g++)
      oldest=15 commands=(aarch64-conda-linux-gnu-g++)
      packages=("gxx_impl_linux-aarch64>=$oldest" 'sysroot_linux-aarch64>=2.34') ;;
    *) die "unknown tool $1; pass g++, cmake, node or aarch64-g++" ;;
  esac
}

# version_of COMMAND: prints its version, or nothing if it does not exist.
version_of() {
  local option=--version
  [[ $1 != *g++ ]] || option=-dumpfullversion
  "$1" $option 2>/dev/null | grep -oE '[0-9]+(\.[0-9]+)+' | sed -n 1p || true
}

is_new_enough() { printf '%s\n' "$oldest" "$(version_of "$1")" | sort --version-sort --check=quiet; }

# link_commands SOURCE: links the commands that the directory SOURCE has.
link_commands() {
  local name
  mkdir -p "$directory/bin"
  for name in "${commands[@]}"; do
    [[ ! $1/$name -ef $directory/bin/$name ]] || continue
    rm -f "$directory/bin/$name"
    [[ ! -e $1/$name ]] || ln -s "$1/$name" "$directory/bin/$name"
  done
}

# wrap_gcc PREFIX: writes commands that compile for the host's libraries instead of those of conda-forge. The programs
# find GCC's own libraries in PREFIX.
wrap_gcc() {
  local name options=(--sysroot=/ "-Wl,-rpath,$1/lib") target
  target=$1/bin/$(uname -m)-conda-linux-gnu
  for name in g++ gcc c++ cc; do
    printf '#!/bin/sh\nexec %s %s "$@"\n' "${target@Q}-$name" "${options[*]@Q}" >"$1/bin/$name"
    chmod +x "$1/bin/$name"
  done
  ln -s "$target-gcov" "$1/bin/gcov"
}

# install_tool TOOL PREFIX
install_tool() {
  local found
  found=$(version_of "${commands[0]}")
  command -v micromamba >/dev/null || die "${commands[0]} is ${found:-not installed}, but lockstep needs $oldest or newer.
Put that version in PATH. Or install micromamba (https://mamba.readthedocs.io), with which ./dev gets it from conda-forge."

  echo "==> installing ${packages[*]} from conda-forge in $2, because ${commands[0]} is ${found:-not installed}" >&2
  rm -rf "$2"
  micromamba create --quiet --yes --prefix "$2" --override-channels --channel conda-forge "${packages[@]}" >&2 ||
    die "micromamba cannot install ${packages[*]}; see its output above"
  [[ $1 != g++ ]] || wrap_gcc "$2"
}

for tool; do
  describe "$tool"
  prefix=$installations/$tool
  if is_new_enough "${commands[0]}"; then
    link_commands "$(dirname "$(command -v "${commands[0]}")")"
  else
    is_new_enough "$prefix/bin/${commands[0]}" || install_tool "$tool" "$prefix"
    link_commands "$prefix/bin"
  fi
done
