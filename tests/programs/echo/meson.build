# SPDX-License-Identifier: Apache-2.0
echo_messages = custom_target('echo_messages', input: 'echo.fbs', kwargs: compile_schema)
echo = executable('echo', 'echo.cpp', echo_messages, dependencies: [drawing_dep, redis_dep, tools_dep, clients_dep, pch_dep])
