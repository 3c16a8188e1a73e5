# SPDX-License-Identifier: Apache-2.0
kv_messages = custom_target('kv_messages', input: 'kv.fbs', kwargs: compile_schema)
kv_lib = static_library('kv', 'kv_resp.cpp', kv_messages, dependencies: [actors_dep, pch_dep])
kv_dep = declare_dependency(sources: kv_messages, include_directories: '.', link_with: kv_lib)
kv = executable('kv', 'kv.cpp', dependencies: [kv_dep, tools_dep, actor_pch_dep])
