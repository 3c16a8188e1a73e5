# SPDX-License-Identifier: Apache-2.0
# `./dev test --compilers` builds this in three build trees. compilers.sh compares the resulting hashes.
# The probe needs one source of the replay library. Compiling only that source saves a minute in a new build tree.
executable('replay_probe', 'replay_probe.cpp', '../../replay/core/replay.cpp', dependencies: [bank_dep, runtime_dep, pch_dep])
