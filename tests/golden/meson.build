# SPDX-License-Identifier: Apache-2.0
depot_messages = custom_target('depot_messages', input: 'depot.fbs', kwargs: compile_schema)
depot = executable('depot', 'depot.cpp', depot_messages, dependencies: [tools_dep, cold_pch_dep],
  override_options: cold_code)
# libfaketime and the sanitizers both intercept clock_gettime.
if get_option('b_sanitize') == 'none'
  test('golden', python, suite: 'end_to_end', timeout: 300,
    args: [pytest, files('golden_test.py')], env: pytest_env, depends: [depot, lockstep])
endif
