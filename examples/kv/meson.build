# SPDX-License-Identifier: Apache-2.0
# The Redis protocol. Several test programs serve it too, because redis-cli is a convenient client.
redis_lib = static_library('redis', 'redis/resp_codec.cpp', 'redis/resp_commands.cpp', 'redis/resp_parser.cpp',
  'redis/resp_session.cpp', dependencies: [runtime_dep, pch_dep], cpp_args: runtime_args)
redis_dep = declare_dependency(link_with: redis_lib, dependencies: runtime_dep)
redis_tests = files('redis/resp_codec_test.cpp', 'redis/resp_parser_test.cpp')

kv_messages = custom_target('kv_messages', input: 'kv.fbs', kwargs: compile_schema)
kv_lib = static_library('kv', 'kv_resp.cpp', kv_messages, dependencies: [actors_dep, pch_dep])
kv_dep = declare_dependency(sources: kv_messages, include_directories: '.', link_with: kv_lib, dependencies: redis_dep)
kv = executable('kv', 'kv.cpp', dependencies: [kv_dep, tools_dep, actor_pch_dep])
