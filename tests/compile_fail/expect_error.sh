#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# usage: expect_error.sh FILE REGEX COMPILER [ARG...]
#
# Checks that FILE compiles normally, and that with -DFAIL it fails with an error matching REGEX (grep -E).
set -u
file=$1 regex=$2
shift 2

if ! output=$("$@" "$file" 2>&1); then
  printf '%s\nFAILED: without -DFAIL, %s must compile\n' "$output" "$file"
  exit 1
fi
if output=$("$@" -DFAIL "$file" 2>&1); then
  printf 'FAILED: with -DFAIL, %s must not compile\n' "$file"
  exit 1
fi
if ! printf '%s\n' "$output" | grep -Eq -- "$regex"; then
  printf '%s\nFAILED: the compiler output does not match: %s\n' "$output" "$regex"
  exit 1
fi
printf '%s\n' "$output" | grep -E -- "$regex"
