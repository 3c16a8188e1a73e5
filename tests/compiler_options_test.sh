#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Checks that each compiler option that would change a handler's results fails the build or stops the program.
# usage: compiler_options_test.sh COMPILER [ARG...]
set -u
compiler=$* root=$(dirname "$0")/..
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
printf '#include <lockstep/detail/compiler_options.hpp>\nint main() {}\n' >"$work/main.cpp"

build_and_run() {
  $compiler -std=c++23 -O2 -ffp-contract=off -fsigned-char -I"$root/actors" "$@" "$work/main.cpp" -o "$work/main" 2>&1 &&
    "$work/main" 2>&1
}

# expect_error TEXT OPTION...
expect_error() {
  text=$1
  shift
  if output=$(build_and_run "$@") || ! printf '%s\n' "$output" | grep -Fq -- "$text"; then
    printf '%s\nFAILED: %s must cause the error: %s\n' "$output" "$*" "$text"
    exit 1
  fi
}

build_and_run || exit 1
expect_error 'add -fsigned-char' -funsigned-char
expect_error '-ffast-math lets the compiler' -ffast-math
expect_error 'each part of -ffast-math' -ffinite-math-only
expect_error 'each part of -ffast-math' -freciprocal-math
expect_error 'each part of -ffast-math' -fassociative-math -fno-signed-zeros -fno-trapping-math
case $(uname -m) in
  x86_64)
    # clang does not accept -mfpmath=387 on x86-64.
    if $compiler -mfpmath=387 -fsyntax-only -x c++ /dev/null 2>/dev/null; then
      expect_error 'excess precision' -mfpmath=387
    fi
    if grep -qw fma /proc/cpuinfo; then
      build_and_run -mfma || exit 1
      expect_error 'add -ffp-contract=off' -mfma -ffp-contract=fast
    fi
    ;;
  aarch64) expect_error 'add -ffp-contract=off' -ffp-contract=fast ;;
esac
