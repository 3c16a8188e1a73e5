# SPDX-License-Identifier: Apache-2.0
boost_dep = dependency('boost', include_type: 'system')
executable('bench_ring', 'bench_ring.cpp', dependencies: [bench_dep, boost_dep], kwargs: no_unity)
