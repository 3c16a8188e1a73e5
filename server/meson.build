# SPDX-License-Identifier: Apache-2.0
server_sources = files(
  'admin/admin_access.cpp',
  'admin/admin_api.cpp',
  'admin/admin_client.cpp',
  'admin/admin_server.cpp',
  'admin/admin_token.cpp',
  'admin/bundle_transfer.cpp',
  'admin/clock_endpoint.cpp',
  'admin/http_server.cpp',
  'admin/membership_endpoint.cpp',
  'admin/prometheus_text.cpp',
  'admin/skip_endpoint.cpp',
  'admin/upgrade_endpoint.cpp',
  'admin/workload_samples.cpp',
  'boot_record.cpp',
  'build_check.cpp',
  'bundle_saver.cpp',
  'client_ports.cpp',
  'cluster_services.cpp',
  'commit_log.cpp',
  'config.cpp',
  'file_saver.cpp',
  'health_monitor.cpp',
  'host/environment.cpp',
  'host/resources.cpp',
  'host/service.cpp',
  'host/service_notifier.cpp',
  'node.cpp',
  'node_recovery.cpp',
  'offline_upgrade.cpp',
  'release_switch.cpp',
  'repair_node.cpp',
  'serving_node.cpp',
  'state_machine.cpp',
  'thread_layout.cpp',
  'unfence.cpp',
  'upgrade/member_migration.cpp',
  'upgrade/next_release.cpp',
  'upgrade/process_handover.cpp',
  'upgrade/release_process.cpp',
  'upgrade/upgrade_agent.cpp',
  'upgrade/upgrade_coordinator.cpp',
)
server_lib = static_library('lockstep_server', server_sources, override_options: cold_code,
  dependencies: [replay_dep, prometheus_dep, httplib_dep, microhttpd_dep, openssl_dep, toml_dep, cold_pch_dep])
server_dep = declare_dependency(link_with: server_lib, dependencies: replay_dep)

server_tests = files(
  'admin/admin_server_test.cpp',
  'admin/membership_endpoint_test.cpp',
  'boot_record_test.cpp',
  'config_test.cpp',
  'host/resources_test.cpp',
  'offline_upgrade_test.cpp',
)
if get_option('cluster')
  server_tests += files('cluster_services_test.cpp')
endif
threads_tests += files('node_threads_test.cpp')
