# SPDX-License-Identifier: Apache-2.0
# Debian's Abseil includes <ciso646>, which has a #warning.
executable('tpcc_yardstick', 'yardstick.cpp', cpp_args: ['-DNDEBUG', '-Wno-cpp'],
  dependencies: [base_dep, json_dep, dependency('absl_btree', include_type: 'system')], kwargs: no_unity)
