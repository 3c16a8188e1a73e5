# SPDX-License-Identifier: Apache-2.0
client_core_sources = files(
  'cpp/client_types.cpp',
  'cpp/core.cpp',
  'cpp/channel.cpp',
  'cpp/request_channel.cpp',
  'cpp/session.cpp',
  'cpp/socket.cpp',
  'cpp/subscriber.cpp',
  'cpp/token_cache.cpp',
  'cpp/transport.cpp',
)
clients_sources = client_core_sources + files('cpp/async_client.cpp', 'cpp/client.cpp', 'cpp/relay.cpp')
clients_deps = [actors_dep, openssl_dep, declare_dependency(include_directories: 'cpp/include')]
clients_lib = static_library('lockstep_clients', clients_sources, dependencies: [clients_deps, pch_dep])
clients_dep = declare_dependency(link_with: clients_lib, dependencies: clients_deps)

# The C API. The static libraries are not position-independent, so it compiles the few sources that it needs again.
if not meson.is_subproject()
  exports = meson.current_source_dir() / 'c/exports.map'
  c_client_include = include_directories('c/include')
  c_client_lib = shared_library('lockstep_client', 'c/c_client.cpp', client_core_sources,
    files('../base/error.cpp', '../base/host_resolver.cpp', '../base/ipc_channel.cpp', '../base/shared_memory.cpp'),
    include_directories: [c_client_include, '../actors', 'cpp/include'],
    dependencies: [base_deps, openssl_dep, flatbuffers_dep.partial_dependency(includes: true, compile_args: true)],
    # Without nodelete, dlclose() could remove the code of a thread that is resolving a name.
    # A program in another language may have loaded an older libstdc++.
    link_args: ['-Wl,--version-script=' + exports, '-Wl,-z,nodelete', '-static-libstdc++'], link_depends: 'c/exports.map',
    cpp_args: '-fno-semantic-interposition', soversion: '0', install: true)
  c_client_dep = declare_dependency(link_with: c_client_lib, include_directories: c_client_include)
  install_headers('c/include/lockstep/client.h', subdir: 'lockstep')
  import('pkgconfig').generate(name: 'lockstep-client', description: 'C client of lockstep',
    libraries: ['-L${libdir}', '-llockstep_client'])
endif

subdir('typescript')

clients_tests = files('cpp/core_test.cpp', 'cpp/relay_test.cpp', 'cpp/session_test.cpp', 'cpp/token_cache_test.cpp')
threads_tests += files('cpp/async_client_test.cpp', 'cpp/client_test.cpp')
