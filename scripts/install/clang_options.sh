#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Prints the option that makes clang use the libstdc++ of the g++ in PATH. By itself, clang finds only Debian's.
set -eu
echo "--gcc-install-dir=$(dirname "$(realpath "$(g++ -print-libgcc-file-name)")")"
