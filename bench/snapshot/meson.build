# SPDX-License-Identifier: Apache-2.0
executable('bench_snapshot', 'bench_snapshot.cpp', dependencies: [bank_dep, bench_dep, tools_dep], kwargs: no_unity)
