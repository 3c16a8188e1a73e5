# SPDX-License-Identifier: Apache-2.0
executable('bench_io_profiles', 'bench_io_profiles.cpp', 'connection.cpp',
  'measurement.cpp', 'server.cpp', 'service_epoll.cpp', 'service_own_rings.cpp',
  'service_shared_ring.cpp', dependencies: [bench_dep, tools_dep], kwargs: no_unity)
