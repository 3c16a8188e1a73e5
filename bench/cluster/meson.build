# SPDX-License-Identifier: Apache-2.0
executable('cluster_load', 'cluster_load.cpp', 'peer_run.cpp', 'peer_session.cpp', 'etcd_session.cpp', 'nats_session.cpp',
  dependencies: [kv_dep, bench_dep, tools_dep, actors_dep, fmt_dep, dependency('CLI11'), dependency('libnghttp2')],
  kwargs: no_unity)
executable('floor_probe', 'floor_probe.cpp', dependencies: [bench_dep, tools_dep],
  kwargs: no_unity)
executable('follower_lag', 'follower_lag.cpp', dependencies: [bank_dep, bench_dep, clients_dep, actors_dep, fmt_dep],
  kwargs: no_unity)
