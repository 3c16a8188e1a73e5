# SPDX-License-Identifier: Apache-2.0
poison_messages = custom_target('poison_messages', input: 'poison.fbs', kwargs: compile_schema)
poison = executable('poison', 'poison.cpp', poison_messages, dependencies: [redis_dep, tools_dep, clients_dep, actor_pch_dep])
