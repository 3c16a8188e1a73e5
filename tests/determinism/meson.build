# SPDX-License-Identifier: Apache-2.0
# Built by ./dev test with each compiler and optimisation level, and run by compilers.sh beside it.
executable('replay_probe', 'replay_probe.cpp', dependencies: [bank_dep, replay_dep, pch_dep])
