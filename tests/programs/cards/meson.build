# SPDX-License-Identifier: Apache-2.0
cards_messages = custom_target('cards_messages', input: 'cards.fbs', kwargs: compile_schema)
# The tests require `replay bisect` to find source lines in optimised code.
cards = executable('cards', 'cards.cpp', cards_messages, dependencies: [tools_dep, actor_code_dep], cpp_args: '-DCARDS_RELEASE=1',
  override_options: ['optimization=2'])
cards_fixed = executable('cards-2', 'cards.cpp', cards_messages, dependencies: [tools_dep, actor_pch_dep],
  cpp_args: '-DCARDS_RELEASE=2')
