# SPDX-License-Identifier: Apache-2.0
chronicle_messages = custom_target('chronicle_messages', input: 'chronicle.fbs', kwargs: compile_schema)
chronicle = executable('chronicle', 'chronicle.cpp', chronicle_messages, dependencies: [tools_dep, actor_code_dep],
  override_options: 'optimization=0')
