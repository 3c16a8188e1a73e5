# SPDX-License-Identifier: Apache-2.0
# The peers' headers are not held to our warnings: include_type keeps them out.
boost_dep = dependency('boost', include_type: 'system')
executable('bench_ring', 'bench_ring.cpp', 'verdicts.cpp', dependencies: [bench_dep, boost_dep],
  kwargs: no_unity)
