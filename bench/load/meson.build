# SPDX-License-Identifier: Apache-2.0
bench_load_lib = static_library('lockstep_bench_load', 'protocol.cpp', dependencies: [bench_dep, tools_dep])
bench_load_dep = declare_dependency(link_with: bench_load_lib, dependencies: [bench_dep, tools_dep])

executable('put_load', 'put_load.cpp', 'grpc_protocol.cpp', 'text_protocols.cpp',
  dependencies: [bench_load_dep, kv_dep, cli11_dep, dependency('libnghttp2')])
