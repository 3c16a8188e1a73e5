# SPDX-License-Identifier: Apache-2.0
outbox_messages = custom_target('outbox_messages', input: 'outbox.fbs', kwargs: compile_schema)
outbox = executable('outbox', 'outbox.cpp', outbox_messages, dependencies: [tools_dep, actor_pch_dep])
outbox_dep = declare_dependency(sources: outbox_messages, include_directories: '.')
outbox_tests = files('outbox_test.cpp')
