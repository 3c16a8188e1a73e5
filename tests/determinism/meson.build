# SPDX-License-Identifier: Apache-2.0
# `./dev test --compilers` builds this in three build trees. compilers.sh compares the resulting hashes.
# The probe needs one source of the replay library. Compiling only that source saves a minute in a new build tree.
replay_probe = executable('replay_probe', 'replay_probe.cpp', '../../replay/core/replay.cpp',
  dependencies: [bank_dep, runtime_dep, pch_dep])

# floats.sh records a journal with this program.
if not get_option('unit_only')
  particles = executable('particles', 'particles.cpp', custom_target(input: 'particles.fbs', kwargs: compile_schema),
    dependencies: [tools_dep, actor_pch_dep], build_by_default: false)
endif
