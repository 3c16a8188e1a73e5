# SPDX-License-Identifier: Apache-2.0
clients_sources = files(
  'cpp/async_client.cpp',
  'cpp/client.cpp',
  'cpp/client_types.cpp',
  'cpp/link.cpp',
  'cpp/relay.cpp',
  'cpp/requester.cpp',
  'cpp/session.cpp',
  'cpp/socket.cpp',
  'cpp/subscriber.cpp',
  'cpp/transport.cpp',
)
clients_deps = [actors_dep, openssl_dep, declare_dependency(include_directories: 'cpp/include')]
clients_lib = static_library('lockstep_clients', clients_sources, dependencies: [clients_deps, pch_dep])
clients_dep = declare_dependency(link_with: clients_lib, dependencies: clients_deps)

clients_tests = files('cpp/session_test.cpp')
threads_tests += files('cpp/async_client_test.cpp', 'cpp/client_test.cpp')
