# SPDX-License-Identifier: Apache-2.0
executable('floor_probe', 'floor_probe.cpp', dependencies: bench_dep, kwargs: no_unity)
