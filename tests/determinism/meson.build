# SPDX-License-Identifier: Apache-2.0
# `./dev test` builds this with each compiler and optimisation level. compilers.sh compares the resulting hashes.
executable('replay_probe', 'replay_probe.cpp', dependencies: [bank_dep, replay_dep, pch_dep])
