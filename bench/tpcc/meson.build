# SPDX-License-Identifier: Apache-2.0
executable('tpcc_yardstick', 'yardstick.cpp', cpp_args: '-DNDEBUG',
  dependencies: [base_dep, json_dep, dependency('absl_btree', include_type: 'system')], kwargs: no_unity)
