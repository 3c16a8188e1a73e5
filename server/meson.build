# SPDX-License-Identifier: Apache-2.0
server_sources = files(
  'admin/admin_server.cpp',
  'admin/bounded_http_server.cpp',
  'admin/membership_endpoint.cpp',
  'admin/prometheus_text.cpp',
  'config.cpp',
  'cluster_services.cpp',
  'unfence.cpp',
  'node.cpp',
  'node_cluster.cpp',
  'node_history.cpp',
  'node_repair.cpp',
  'node_status.cpp',
  'node_log_only.cpp',
)
server_deps = [replay_dep]
server_lib = static_library('lockstep_server', server_sources, dependencies: [server_deps, prometheus_dep, httplib_dep, toml_dep, pch_dep])
server_dep = declare_dependency(link_with: server_lib, dependencies: server_deps)

server_tests = files(
  'admin/admin_server_test.cpp',
  'admin/membership_endpoint_test.cpp',
  'config_test.cpp',
)
if get_option('cluster')
  server_tests += files('cluster_services_test.cpp')
endif
threads_tests += files('node_threads_test.cpp')
