# SPDX-License-Identifier: Apache-2.0
# `./dev test` builds this with each compiler and optimisation level. compilers.sh compares the resulting hashes.
# The probe needs one source of the replay library. Compiling only that source saves a minute in each build tree.
executable('replay_probe', 'replay_probe.cpp', '../../replay/replay.cpp', dependencies: [bank_dep, runtime_dep, pch_dep])
