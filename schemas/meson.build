# SPDX-License-Identifier: Apache-2.0
control_messages = custom_target('control_messages', input: 'control.fbs', kwargs: compile_schema)
control_messages_dep = declare_dependency(sources: control_messages, include_directories: '.',
  dependencies: flatbuffers_dep)
