# SPDX-License-Identifier: Apache-2.0
planted = {}
planted_programs = []
foreach name : ['arena', 'broker', 'faulty', 'shop', 'tickets']
  planted += {name: executable(name, name + '.cpp', custom_target(input: name + '.fbs', kwargs: compile_schema),
    dependencies: [tools_dep, actor_code_dep], cpp_args: '-fsanitize-coverage=trace-pc,trace-cmp',
    override_options: 'optimization=1')}
  planted_programs += planted[name]
endforeach
alias_target('explore_demo', planted['broker'])

test('explore', python, args: [pytest, files('explore_test.py')], env: pytest_env, suite: 'end_to_end', timeout: 900,
  depends: [planted_programs, bank, kv, matching_engine], priority: 10)
test('explore_demo', python, args: [files('../end_to_end/explore_demo.py'), meson.project_build_root()],
  depends: planted['broker'], suite: 'end_to_end', timeout: 300)
