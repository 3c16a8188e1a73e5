# SPDX-License-Identifier: Apache-2.0
executable('floor_probe', 'floor_probe.cpp', dependencies: [bench_dep, tools_dep], kwargs: no_unity)
executable('follower_lag', 'follower_lag.cpp', dependencies: [bank_dep, bench_dep, clients_dep], kwargs: no_unity)
executable('put_load', 'put_load.cpp', dependencies: [bench_dep, kv_dep, tools_dep, cli11_dep], kwargs: no_unity)
