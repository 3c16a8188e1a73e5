# SPDX-License-Identifier: Apache-2.0
cards_messages = custom_target('cards_messages', input: 'cards.fbs', kwargs: compile_schema)
# The tests require `replay bisect` to find source lines in optimised code.
cards = executable('cards', 'cards.cpp', cards_messages, dependencies: [tools_dep, actor_code_dep], cpp_args: '-DCARDS_RELEASE=1',
  override_options: ['optimization=2'])
cards_fixed = executable('cards-2', 'cards.cpp', cards_messages, dependencies: [tools_dep, actor_pch_dep],
  cpp_args: '-DCARDS_RELEASE=2')
hosted_roads = []
foreach name, release : {'hosted_road': '1', 'hosted_road-2': '2'}
  hosted_roads += executable(name, 'hosted_road.cpp', cards_messages, dependencies: [tools_dep, actor_code_dep],
    cpp_args: '-DCARDS_RELEASE=' + release, override_options: 'optimization=1')
endforeach
