#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Copies clients/typescript to OUTPUT, and compiles it there if ./dev has installed the npm packages.
# usage: compile_typescript.sh OUTPUT
set -eu
root=$(readlink -f "$(dirname "$0")/../..")
rm -rf "$1"
mkdir "$1"
tar -C "$root/clients/typescript" --exclude=node_modules --exclude=dist -c . | tar -C "$1" -x
[ -d "$root/build/npm/node_modules" ] || exit 0
ln -s "$root/build/npm/node_modules" "$1/node_modules"
"$1/node_modules/.bin/tsc" --project "$1"
