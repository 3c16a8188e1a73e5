# SPDX-License-Identifier: Apache-2.0
till_messages = custom_target('till_messages', input: 'till.fbs', kwargs: compile_schema)
tills = []
foreach release : ['1', '2', '3']
  tills += executable('till-' + release, 'till.cpp', till_messages, cpp_args: '-DTILL_RELEASE=' + release,
    dependencies: [tools_dep, cold_pch_dep], override_options: cold_code, build_by_default: false)
endforeach

test('kubernetes', python, args: [pytest, files('kubernetes_test.py'), '-s'], env: pytest_env, suite: 'kubernetes',
  is_parallel: false, timeout: 1800, depends: [tills, lockstep])
