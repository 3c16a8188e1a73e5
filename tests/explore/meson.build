# SPDX-License-Identifier: Apache-2.0
planted_options = {'dependencies': [tools_dep, actor_code_dep], 'cpp_args': '-fsanitize-coverage=trace-pc,trace-cmp',
  'override_options': 'optimization=1'}
broker = executable('broker', 'broker.cpp', custom_target(input: 'broker.fbs', kwargs: compile_schema), kwargs: planted_options)

# These applications are compiled as one unit. Each program starts at the NAME_main() of one of them.
planted_names = ['agency', 'arena', 'courier', 'faulty', 'rooms', 'shop', 'tickets']
planted_sources = []
foreach name : planted_names
  planted_sources += [name + '.cpp', custom_target(input: name + '.fbs', kwargs: compile_schema)]
endforeach
planted_lib = static_library('planted', planted_sources, kwargs: planted_options)
planted_programs = [broker]
foreach name : planted_names
  planted_programs += executable(name, link_whole: planted_lib, dependencies: tools_dep,
    link_args: '-Wl,--defsym=main=@0@_main'.format(name))
endforeach

test('explore', python, args: [pytest, files('explore_test.py')], env: pytest_env, suite: 'end_to_end_rest', timeout: 900,
  depends: [planted_programs, bank, kv, matching_engine], priority: 10)

# The bugs of these larger applications need long searches.
deep_names = ['economy', 'lending', 'payments']
deep_sources = []
foreach name : deep_names
  deep_sources += [name + '.cpp', custom_target(input: name + '.fbs', kwargs: compile_schema)]
endforeach
deep_lib = static_library('deep', deep_sources, kwargs: planted_options, build_by_default: false)
deep_programs = []
foreach name : deep_names
  deep_programs += executable(name, link_whole: deep_lib, dependencies: tools_dep,
    link_args: '-Wl,--defsym=main=@0@_main'.format(name), build_by_default: false)
endforeach

test('explore_campaign', python, args: [pytest, files('explore_campaign_test.py')], env: pytest_env, suite: 'campaign',
  timeout: 3600, depends: deep_programs, priority: 20)
