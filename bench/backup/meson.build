# SPDX-License-Identifier: Apache-2.0
executable('first_release', 'first_release.cpp', dependencies: [ledger_dep, tools_dep])
