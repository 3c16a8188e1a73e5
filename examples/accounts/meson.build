# SPDX-License-Identifier: Apache-2.0
accounts_messages = custom_target('accounts_messages', input: 'accounts.fbs', kwargs: compile_schema)
accounts = executable('accounts', 'accounts.cpp', accounts_messages, dependencies: [tools_dep, actor_pch_dep])
