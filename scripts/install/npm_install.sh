#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Installs the locked npm packages of the directory SOURCE in the directory TARGET, unless they are there already.
# usage: npm_install.sh SOURCE TARGET
set -eu
! cmp -s "$1/package-lock.json" "$2/installed.json" || exit 0
mkdir -p "$2"
rm -f "$2/installed.json"
cp "$1/package.json" "$1/package-lock.json" "$2"
cd "$2"
npm ci --include=dev --ignore-scripts --no-audit --no-fund --fetch-retries=1 >&2
cp package-lock.json installed.json
