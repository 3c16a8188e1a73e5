# SPDX-License-Identifier: Apache-2.0
subdir('bank')
subdir('kv')
subdir('matching_engine')
subdir('outbox')

# The standalone folder is a separate Meson project. The tests need its server for the OpenAPI document.
shelf_messages = custom_target('shelf_messages', input: 'standalone/shelf.fbs', kwargs: compile_schema)
shelf = executable('shelf', 'standalone/shelf.cpp', shelf_messages, dependencies: [tools_dep, cold_pch_dep],
  override_options: cold_code)
