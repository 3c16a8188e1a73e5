# SPDX-License-Identifier: Apache-2.0
venue_messages = custom_target('venue_messages', input: 'venue.fbs', kwargs: compile_schema)
venue_dep = declare_dependency(sources: venue_messages, include_directories: '.')
venue = executable('venue', 'venue.cpp', venue_messages, dependencies: [tools_dep, actor_pch_dep])
