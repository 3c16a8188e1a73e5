# SPDX-License-Identifier: Apache-2.0
executable('peer_load', 'peer_load.cpp', 'peer_protocols.cpp', dependencies: [bench_dep, dependency('CLI11')],
  kwargs: no_unity)
