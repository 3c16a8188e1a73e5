# SPDX-License-Identifier: Apache-2.0
# The templates of Beast and the JSON library compile slowly, so their users are separate translation units.
http_sources = files(
  'http/authority.cpp',
  'http/browser_policy.cpp',
  'http/date_header.cpp',
  'http/http_codec.cpp',
  'http/json_payloads.cpp',
  'http/message_bodies.cpp',
  'http/problem.cpp',
  'http/request_parser.cpp',
  'http/router.cpp',
  'json/json_document.cpp',
  'json/json_encoder.cpp',
  'json/message_json.cpp',
)
http_sources += files(wslay_dep.found() ? 'http/websocket.cpp' : 'http/no_websocket.cpp')
openapi_sources = files(
  'http/openapi.cpp',
)
openapi_lib = static_library('lockstep_openapi', openapi_sources, dependencies: [runtime_deps, json_dep, tool_pch_dep],
  override_options: tool_code, build_by_default: false)
protocols_lib = static_library('lockstep_protocols', http_sources, dependencies: [runtime_dep, json_dep, wslay_dep, pch_dep],
  objects: openapi_lib.extract_all_objects(recursive: false))
protocols_dep = declare_dependency(link_with: protocols_lib, dependencies: runtime_dep)

protocols_tests = files(
  '../runtime/executor/sessions/idempotency_keys_test.cpp',
  'http/http_codec_test.cpp',
  'http/session_test.cpp',
  'json/message_json_test.cpp',
  'json/quotes_test.cpp',
)
quotes_messages = custom_target(input: 'json/testing/quotes.fbs', kwargs: compile_schema)

drawing_dep = declare_dependency(sources: [
  custom_target(input: 'json/testing/shapes.fbs', kwargs: compile_schema),
  custom_target(input: 'json/testing/drawing.fbs', depend_files: 'json/testing/shapes.fbs', kwargs: compile_schema),
])
