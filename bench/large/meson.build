# SPDX-License-Identifier: Apache-2.0
# The benchmark measures the tools and the node, not the handlers, so these programs are compiled as cold code.
tatp_messages = custom_target('tatp_messages', input: 'tatp.fbs', kwargs: compile_schema)
tatp_options = {'dependencies': [tools_dep, cold_pch_dep], 'override_options': cold_code}
tatp_programs = [
  executable('tatp-1', 'tatp.cpp', tatp_messages, cpp_args: '-DTATP_RELEASE=1', kwargs: tatp_options),
  executable('tatp-2', 'tatp.cpp', tatp_messages, cpp_args: '-DTATP_RELEASE=2', kwargs: tatp_options),
  executable('tatp_client', 'tatp_client.cpp', tatp_messages, cpp_args: '-DTATP_RELEASE=1', kwargs: tatp_options),
]
fleet_messages = custom_target('fleet_messages', input: 'fleet.fbs', kwargs: compile_schema)
fleet_programs = [
  executable('fleet-1', 'fleet.cpp', fleet_messages, cpp_args: '-DFLEET_RELEASE=1', kwargs: tatp_options),
  executable('fleet-2', 'fleet.cpp', fleet_messages, cpp_args: '-DFLEET_RELEASE=2', kwargs: tatp_options),
]
test('large_benchmark', python, args: [pytest, files('../../tests/end_to_end/tools/large_benchmark_test.py')], env: pytest_env,
  depends: [tatp_programs, fleet_programs], suite: 'end_to_end_rest', timeout: 900)
