# SPDX-License-Identifier: Apache-2.0
client_core_sources = files(
  'cpp/client_types.cpp',
  'cpp/core.cpp',
  'cpp/link.cpp',
  'cpp/requester.cpp',
  'cpp/session.cpp',
  'cpp/socket.cpp',
  'cpp/subscriber.cpp',
  'cpp/transport.cpp',
)
clients_sources = client_core_sources + files('cpp/async_client.cpp', 'cpp/client.cpp', 'cpp/relay.cpp')
clients_deps = [actors_dep, openssl_dep, declare_dependency(include_directories: 'cpp/include')]
clients_lib = static_library('lockstep_clients', clients_sources, dependencies: [clients_deps, pch_dep])
clients_dep = declare_dependency(link_with: clients_lib, dependencies: clients_deps)


clients_tests = files('cpp/core_test.cpp', 'cpp/relay_test.cpp', 'cpp/session_test.cpp')
threads_tests += files('cpp/async_client_test.cpp', 'cpp/client_test.cpp')
